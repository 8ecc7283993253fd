//! Applies the commands that bootstrap a datacenter, raise its feature level, halt or resume issuance, and replace
//! its recovery recipients.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    ApplyContext, Cluster, State, check,
    federation::{check_primary, check_server_roots_bytes},
    members::check_server,
    roots::check_root,
};
use crate::{
    ca_config::StoredCaConfig,
    command::Bootstrap,
    federation::{Cursor, Datacenter, ReplicationProgress, Table},
    id::{FeatureLevel, Revision},
    key::{CERTIFICATE_BYTES_MAX, REQUEST_BYTES_MAX},
    levels::{CLOCKS, EXPOSURE, RECOVERY_RECIPIENTS, UPGRADE_REVISIONS},
    member::{FIRST_NODE_MAX, RECIPIENT_BYTES_MAX},
    outcome::{Outcome, Rejection, WatchKey},
    root::{Ca, RECIPIENT_SEPARATOR, RECOVERY_RECIPIENTS_MAX, Root, RootPhase, recovery_recipients},
    time::Timestamp,
};

impl State {
    pub(super) fn bootstrap(
        &mut self,
        change: &mut ApplyContext,
        bootstrap: &Bootstrap,
        primary: Option<&Datacenter>,
    ) -> Result<Outcome, Rejection> {
        if let Some(cluster) = &self.cluster {
            let is_duplicate = cluster.id == bootstrap.cluster;
            return if is_duplicate { Ok(Outcome::Done) } else { Err(Rejection::AlreadyBootstrapped) };
        }
        check_bootstrap(change, bootstrap)?;
        if let Some(primary) = primary {
            check_primary(primary, &bootstrap.datacenter, &bootstrap.cluster)?;
        }
        let revision = change.revision();
        let mut member = bootstrap.member.clone();
        (member.created, member.modified, member.admitted_at) = (revision, revision, change.now);
        member.is_leaving = false;
        let root = Root { activation: 1, ..change.new_root(&bootstrap.server_root, RootPhase::Active) };
        self.cluster = Some(Arc::new(Cluster {
            id: bootstrap.cluster,
            datacenter: bootstrap.datacenter.clone(),
            trust_domain: bootstrap.trust_domain.clone(),
            recovery: bootstrap.recovery.clone(),
            feature_level: bootstrap.feature_level,
            is_halted: false,
        }));
        self.next_node = member.node.0 + 1;
        self.members.insert(member.node, Arc::new(member));
        self.server.activation = 1;
        self.server.roots.insert(root.made.id, Arc::new(root));
        self.config = StoredCaConfig { config: bootstrap.config, created: revision, modified: revision };
        if self.supports(CLOCKS) {
            Arc::make_mut(&mut self.clock).record_jump(Timestamp::EPOCH, change.now);
        }
        if let Some(primary) = primary {
            self.init_as_secondary(change, primary);
        }
        for key in [WatchKey::Cluster, WatchKey::Members, WatchKey::Roots(Ca::Server), WatchKey::CaConfig] {
            change.touch(key);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn raise_feature_level(
        &mut self,
        change: &mut ApplyContext,
        expected: FeatureLevel,
        level: FeatureLevel,
    ) -> Result<Outcome, Rejection> {
        let found = self.feature_level();
        if found == level {
            return Ok(Outcome::Done);
        }
        if level < found {
            return Err(check::invalid(
                format!("feature level {level}"),
                format!("the current feature level is {found}, and a feature level cannot be lowered"),
            ));
        }
        if found != expected {
            let (expected, found) = (Revision(expected.0.into()), Revision(found.0.into()));
            return Err(Rejection::Conflict { what: "feature level".into(), expected, found });
        }
        if let Some(member) = self.members.values().find(|member| member.supports < level) {
            let who = format!("server {}", member.name);
            return Err(Rejection::TooOld { who, supports: member.supports, level });
        }
        self.change_cluster(change, |cluster| cluster.feature_level = level);
        for reached in ((found.0 + 1).max(UPGRADE_REVISIONS.0)..=level.min(FeatureLevel::SUPPORTED).0).map(FeatureLevel)
        {
            change.touch(WatchKey::FeatureLevel(reached));
        }
        self.ban_tainted_roots(change);
        self.share_banned_keys(change);
        if found < EXPOSURE && level >= EXPOSURE {
            self.start_recording_exposure(change, found);
        }
        // Reset the replication cursors to force a full resync. The primary omitted the records that this datacenter
        // could not read at its old feature level.
        let anew = |(table, progress): (&Table, &ReplicationProgress)| {
            (*table, ReplicationProgress { cursor: Cursor::default(), ..*progress })
        };
        self.followed = self.followed.iter().map(anew).collect();
        Ok(Outcome::Done)
    }

    pub(super) fn set_halt(&mut self, change: &mut ApplyContext, halted: bool) -> Result<Outcome, Rejection> {
        if self.cluster.as_ref().is_some_and(|cluster| cluster.is_halted) != halted {
            self.change_cluster(change, |cluster| cluster.is_halted = halted);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn set_recovery_recipients(
        &mut self,
        change: &mut ApplyContext,
        recipients: &BTreeSet<String>,
    ) -> Result<Outcome, Rejection> {
        let list = Vec::from_iter(recipients.iter().map(String::as_str));
        check_recovery_recipients(&list)?;
        if let Some(member) = self.members().find(|member| recipients.contains(&member.sealing_recipient)) {
            let reason = format!("it is the key of server {}; generate a separate key with `age-keygen`", member.name);
            return Err(check::invalid("a recovery recipient", reason));
        }
        if !self.recovery_recipients().eq(list.iter().copied()) {
            self.change_cluster(change, |cluster| cluster.recovery = Some(list.join(RECIPIENT_SEPARATOR)));
            self.discard_succession_key(change);
        }
        Ok(Outcome::Done)
    }

    /// Returns the age recipients of the operator's recovery keys.
    pub fn recovery_recipients(&self) -> impl Iterator<Item = &str> {
        recovery_recipients(self.cluster.as_ref().and_then(|cluster| cluster.recovery.as_deref()))
    }

    /// Returns the age recipients that Kubernetes reviewer tokens must be sealed to.
    pub fn reviewer_token_recipients(&self) -> Vec<String> {
        let recovery = self.recovery_recipients().filter(|_| self.supports(RECOVERY_RECIPIENTS));
        self.members().map(|member| member.sealing_recipient.as_str()).chain(recovery).map(str::to_owned).collect()
    }

    /// Returns whether issuance is halted: in this datacenter, by the primary for all datacenters, or because another
    /// primary has superseded this one.
    pub fn is_halted(&self) -> bool {
        if self.superseded_by.is_some() {
            return true;
        }
        self.is_primary_halted || self.cluster.as_ref().is_some_and(|cluster| cluster.is_halted)
    }

    /// Returns whether the primary has halted issuance in all datacenters. Only set in a secondary.
    pub const fn is_primary_halted(&self) -> bool {
        self.is_primary_halted
    }

    fn change_cluster(&mut self, change: &mut ApplyContext, edit: impl FnOnce(&mut Cluster)) {
        if let Some(cluster) = &mut self.cluster {
            edit(Arc::make_mut(cluster));
            change.touch(WatchKey::Cluster);
        }
    }
}

fn check_recovery_recipients(recipients: &[&str]) -> Result<(), Rejection> {
    if recipients.is_empty() || recipients.iter().any(|it| it.is_empty() || it.contains(RECIPIENT_SEPARATOR)) {
        return Err(check::invalid("the list of recovery recipients", "it must contain one or more age public keys"));
    }
    check::at_most("recovery recipients", recipients.len(), RECOVERY_RECIPIENTS_MAX)?;
    recipients.iter().try_for_each(|recipient| check::text("recovery recipient", recipient, RECIPIENT_BYTES_MAX))
}

/// Validates the bootstrap command. All later commands rely on these invariants.
fn check_bootstrap(change: &ApplyContext, bootstrap: &Bootstrap) -> Result<(), Rejection> {
    let Bootstrap { member, feature_level: level, server_root, .. } = bootstrap;
    bootstrap.config.validate().map_err(Rejection::BadCaConfig)?;
    if !(1..=FIRST_NODE_MAX).contains(&member.node.0) {
        let reason = format!("the server ID must be between 1 and {FIRST_NODE_MAX}");
        return Err(check::invalid(format!("the first server's ID {}", member.node), reason));
    }
    if *level < FeatureLevel(1) || member.supports < *level {
        let who = format!("server {}", member.name);
        return Err(Rejection::TooOld { who, supports: member.supports, level: *level });
    }
    check_server(&member.addresses, &member.sealing_recipient)?;
    match bootstrap.recovery.as_deref() {
        Some(list) if *level >= RECOVERY_RECIPIENTS => {
            check_recovery_recipients(&recovery_recipients(Some(list)).collect::<Vec<_>>())?;
        }
        recipient => check::text("recovery recipient", recipient.unwrap_or_default(), RECIPIENT_BYTES_MAX)?,
    }
    if let Some(certificate) = &member.certificate {
        check::der("the server certificate", &certificate.certificate, CERTIFICATE_BYTES_MAX)?;
    }
    if let Some(request) = &member.request {
        check::der("the CSR for a server certificate", &request.csr, REQUEST_BYTES_MAX)?;
    }
    check_root(change, server_root)?;
    check_server_roots_bytes([&server_root.certificate])?;
    let slots = [(member.node, member.sealing_recipient.clone())];
    match &server_root.sealed_key {
        Some(sealed) if sealed.slots != slots || sealed.recovery != bootstrap.recovery => {
            Err(Rejection::WrongRecipients)
        }
        _ => Ok(()),
    }
}

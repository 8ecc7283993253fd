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
    federation::{Cursor, Datacenter, ReplicationProgress},
    id::{FeatureLevel, Revision},
    key::{CERTIFICATE_BYTES_MAX, REQUEST_BYTES_MAX},
    levels::{CLOCKS, EXPOSURE, RECOVERY_RECIPIENTS, UPGRADE_REVISIONS},
    member::{FIRST_NODE_MAX, Member, RECIPIENT_BYTES_MAX},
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
        if let Some(cluster) = self.cluster() {
            let is_duplicate = cluster.id == bootstrap.cluster;
            return if is_duplicate { Ok(Outcome::Done) } else { Err(Rejection::AlreadyBootstrapped) };
        }

        check_bootstrap(change, bootstrap)?;
        if let Some(primary) = primary {
            check_primary(primary, &bootstrap.datacenter, &bootstrap.cluster)?;
        }

        self.create_identity(change, bootstrap, primary);
        self.create_server_ca(change, bootstrap);
        if let Some(primary) = primary {
            self.add_primary(change, primary);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn raise_feature_level(
        &mut self,
        change: &mut ApplyContext,
        expected: FeatureLevel,
        level: FeatureLevel,
    ) -> Result<Outcome, Rejection> {
        let former = self.feature_level();
        if former == level {
            return Ok(Outcome::Done);
        }

        self.set_feature_level(change, expected, level)?;

        self.ban_tainted_roots(change);
        self.share_banned_keys(change);
        if former < EXPOSURE && level >= EXPOSURE {
            self.start_recording_exposure(former);
            let removals = self.unrecorded_removals();
            self.start_recording_removals(change, removals);
        }

        // The primary omitted the records that this datacenter could not read at its old feature level.
        self.restart_replication();
        Ok(Outcome::Done)
    }

    pub(super) fn set_halt(&mut self, change: &mut ApplyContext, halted: bool) -> Outcome {
        if self.cluster.as_ref().is_some_and(|cluster| cluster.is_halted) != halted {
            self.change_cluster(change, |cluster| cluster.is_halted = halted);
        }
        Outcome::Done
    }

    pub(super) fn set_recovery_recipients(
        &mut self,
        change: &mut ApplyContext,
        recipients: &BTreeSet<String>,
    ) -> Result<Outcome, Rejection> {
        if self.replace_recovery_recipients(change, recipients)? {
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

    /// Creates the datacenter with its first server. `primary` is set if the datacenter is a secondary.
    fn create_identity(&mut self, change: &mut ApplyContext, bootstrap: &Bootstrap, primary: Option<&Datacenter>) {
        self.cluster = Some(Arc::new(Cluster {
            id: bootstrap.cluster,
            datacenter: bootstrap.datacenter.clone(),
            trust_domain: bootstrap.trust_domain.clone(),
            recovery: bootstrap.recovery.clone(),
            feature_level: bootstrap.feature_level,
            is_halted: false,
        }));
        self.primary = primary.map(|primary| primary.name.clone());
        change.touch(WatchKey::Cluster);

        let revision = change.revision();
        let member = Member {
            created: revision,
            modified: revision,
            admitted_at: change.now,
            is_leaving: false,
            ..bootstrap.member.clone()
        };
        self.next_node = member.node.0 + 1;
        self.members.insert(member.node, Arc::new(member));
        change.touch(WatchKey::Members);

        if self.supports(CLOCKS) {
            Arc::make_mut(&mut self.clock).record_jump(Timestamp::EPOCH, change.now);
        }
    }

    /// Stores the first server CA root and the CA configuration of a new datacenter.
    fn create_server_ca(&mut self, change: &mut ApplyContext, bootstrap: &Bootstrap) {
        let root = Root { activation: 1, ..change.new_root(&bootstrap.server_root, RootPhase::Active) };
        self.server.activation = 1;
        self.server.roots.insert(root.made.id, Arc::new(root));
        change.touch(WatchKey::Roots(Ca::Server));

        let revision = change.revision();
        self.config = StoredCaConfig { config: bootstrap.config, created: revision, modified: revision };
        change.touch(WatchKey::CaConfig);
    }

    /// Raises the feature level from `expected` to `level`, which every server must support.
    fn set_feature_level(
        &mut self,
        change: &mut ApplyContext,
        expected: FeatureLevel,
        level: FeatureLevel,
    ) -> Result<(), Rejection> {
        let found = self.feature_level();
        if level < found {
            return Err(check::invalid(
                format!("feature level {level}"),
                format!("the current feature level is {found}, and a feature level cannot be lowered"),
            ));
        }
        check::unchanged("feature level", Revision(expected.0.into()), Revision(found.0.into()))?;
        if let Some(member) = self.members.values().find(|member| member.supports < level) {
            let who = format!("server {}", member.name);
            return Err(Rejection::TooOld { who, supports: member.supports, level });
        }

        self.change_cluster(change, |cluster| cluster.feature_level = level);

        let first_recorded = (found.0 + 1).max(UPGRADE_REVISIONS.0);
        for reached in first_recorded..=level.min(FeatureLevel::SUPPORTED).0 {
            change.touch(WatchKey::FeatureLevel(FeatureLevel(reached)));
        }
        Ok(())
    }

    /// Resets the replication cursors, which forces a full resync.
    fn restart_replication(&mut self) {
        for (table, progress) in self.followed.clone() {
            self.followed.insert(table, ReplicationProgress { cursor: Cursor::default(), ..progress });
        }
    }

    /// Returns whether the recipients have changed.
    fn replace_recovery_recipients(
        &mut self,
        change: &mut ApplyContext,
        recipients: &BTreeSet<String>,
    ) -> Result<bool, Rejection> {
        let list = Vec::from_iter(recipients.iter().map(String::as_str));
        check_recovery_recipients(&list)?;
        if let Some(member) = self.members().find(|member| recipients.contains(&member.sealing_recipient)) {
            let reason = format!("it is the key of server {}; generate a separate key with `age-keygen`", member.name);
            return Err(check::invalid("a recovery recipient", reason));
        }

        let has_changed = !self.recovery_recipients().eq(list.iter().copied());
        if has_changed {
            self.change_cluster(change, |cluster| cluster.recovery = Some(list.join(RECIPIENT_SEPARATOR)));
        }
        Ok(has_changed)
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

//! Bootstraps a datacenter, raises its feature level, replaces its recovery recipients and sets its time back.

use std::collections::BTreeSet;

use crate::{
    cluster::member::{FIRST_NODE_MAX, RECIPIENT_BYTES_MAX},
    command::Bootstrap,
    federation::Datacenter,
    id::FeatureLevel,
    key::{CERTIFICATE_BYTES_MAX, REQUEST_BYTES_MAX},
    levels::FORCED_LEVEL,
    outcome::{Outcome, Rejection},
    roots::root::recovery_recipients,
    state::{
        ApplyContext, State, check,
        cluster::{members::check_server, recipients::check_recovery_recipients},
        federation::datacenters::{check_primary, check_server_roots_bytes},
        replay::RECOVERY_RECIPIENTS,
        roots::root_sets::check_root,
    },
    time::Timestamp,
};

impl State {
    /// Sets cluster time back after an erroneous forward jump. `clocks` is the time on the clocks of a majority of all
    /// voters.
    pub(super) fn set_time_back(&mut self, change: &mut ApplyContext, clocks: Timestamp) -> Result<Outcome, Rejection> {
        let target = self.cluster.set_back_target(clocks)?;

        if let Some(jump) = self.cluster.clock().jump_past(clocks) {
            let gap = self.now().since(target);
            self.cluster.shift_token_expiries(change, jump.to, gap);
            self.federation.shift_federation_token_expiries(change, jump.to, gap);
        }

        self.cluster.rewind_clock(change, target);

        // A timestamp in the future would make a report look fresh until cluster time reached it.
        self.federation.clamp_sync_times(target);
        self.roots.clamp_report_times(target);
        self.roots.clamp_party_times(target);
        self.catalog.clamp_disconnection_times(change, target);
        self.roots.restart_partner_wait(change);
        Ok(Outcome::Done)
    }

    pub(super) fn bootstrap(
        &mut self,
        change: &mut ApplyContext,
        bootstrap: &Bootstrap,
        primary: Option<&Datacenter>,
    ) -> Result<Outcome, Rejection> {
        if let Some(cluster) = self.cluster.identity() {
            let is_duplicate = cluster.id == bootstrap.cluster;
            return if is_duplicate { Ok(Outcome::Done) } else { Err(Rejection::AlreadyBootstrapped) };
        }

        check_bootstrap(change, bootstrap)?;
        if let Some(primary) = primary {
            check_primary(primary, &bootstrap.datacenter, &bootstrap.cluster)?;
        }

        self.cluster.create_identity(change, bootstrap, primary);
        self.roots.create_server_ca(change, bootstrap);
        if let Some(primary) = primary {
            self.federation.add_primary(change, primary);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn raise_feature_level(
        &mut self,
        change: &mut ApplyContext,
        expected: FeatureLevel,
        level: FeatureLevel,
    ) -> Result<Outcome, Rejection> {
        if self.cluster.feature_level() == level {
            return Ok(Outcome::Done);
        }

        self.cluster.check_raise(expected, level)?;
        self.enter_feature_level(change, level);
        Ok(Outcome::Done)
    }

    pub(super) fn force_feature_level(&mut self, change: &mut ApplyContext) -> Outcome {
        if !self.cluster.supports(FORCED_LEVEL) {
            self.enter_feature_level(change, FORCED_LEVEL);
        }
        Outcome::Done
    }

    /// Sets a higher feature level, and creates the records that the new level derives from existing ones.
    fn enter_feature_level(&mut self, change: &mut ApplyContext, level: FeatureLevel) {
        let former = self.cluster.feature_level();
        self.cluster.set_feature_level(change, level);
        self.convert_old_records(change, former);
    }

    pub(super) fn set_recovery_recipients(
        &mut self,
        change: &mut ApplyContext,
        recipients: &BTreeSet<String>,
    ) -> Result<Outcome, Rejection> {
        if self.cluster.replace_recovery_recipients(change, recipients)? {
            self.roots.discard_succession_key(change);
        }
        Ok(Outcome::Done)
    }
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
        let server = format!("server {}", member.name);
        return Err(Rejection::TooOld { server, supports: member.supports, level: *level });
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

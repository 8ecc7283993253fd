//! Applies the steps of a switchover. Repeating a committed step has no effect.

use std::collections::BTreeMap;

use crate::{
    federation::{Cursor, Datacenter, Table},
    id::{KeyId, Revision},
    levels::readers::Reader,
    outcome::{Outcome, Rejection},
    recovery::{
        history::{EpochCause, LogPosition},
        switchover::{Switchover, SwitchoverCommand, SwitchoverId, SwitchoverPhase, SwitchoverReport},
        takeover::{LostServers, ReplicaPosition, RootKeyLocation},
    },
    roots::{
        external_ca::ProviderWrite,
        root::{ROOTS_MAX, SealedKey},
    },
    spiffe::Name,
    state::{
        ApplyContext, State, check,
        replay::{PORT_INTENTIONS, SWITCHOVER},
    },
    text::redacted::Redacted,
};

/// The target has every write of the old primary, so no secondary's copy may replace its roots or delete its tokens.
const END_OF_LOG: ReplicaPosition = ReplicaPosition { ca: Revision(u64::MAX), tokens: Revision(u64::MAX) };

impl State {
    pub fn switchover_report(&self) -> SwitchoverReport {
        let primary = self.cluster.primary().and_then(|name| self.federation.datacenter(name));

        SwitchoverReport {
            switchover: self.recovery.switchover().cloned(),
            primary: primary.map(|primary| Datacenter::clone(primary)),
            active_root: self.roots.mesh().active().map(|root| root.material.id),
            cursors: Table::ALL.map(|table| (table, self.federation.replication_progress(table).cursor)).into(),
        }
    }

    /// Returns a table whose latest change a secondary with these cursors has not replicated.
    pub fn unreplicated_table(&self, cursors: &BTreeMap<Table, Cursor>) -> Option<Table> {
        Table::ALL.into_iter().find(|table| {
            let cursor = cursors.get(table).copied().unwrap_or_default();
            let is_partial = cursor.reading.is_some() || cursor.after.is_some();

            is_partial || cursor.revision < self.revisions.table_revision(*table)
        })
    }

    /// Checks that this primary can transfer its role to the datacenter `to`, and returns that datacenter.
    pub fn check_may_switch_over(&self, to: &Name) -> Result<&Datacenter, Rejection> {
        self.cluster.require_primary("the primary role")?;
        self.cluster.require(SWITCHOVER)?;

        let Some(target) = self.federation.datacenter(to) else {
            return Err(check::not_found(format!("the secondary `{}`", Redacted::new(to.as_str()))));
        };
        if let Some(obstacle) = self.switchover_obstacle(to) {
            return Err(refusal(obstacle));
        }

        self.cluster.require_datacenters(&self.federation, SWITCHOVER)?;

        // An older primary would replace the intentions of every datacenter with its own, which have no ports.
        let target_level = self.cluster.level_of(&Reader::Datacenter(target.name.clone(), target.cluster));
        if self.access.intentions().has_ports() && target_level < PORT_INTENTIONS {
            return Err(refusal(format!(
                "`{to}` would lose the intentions for ports, which need feature level {PORT_INTENTIONS}; upgrade it, \
                 and run `carrack upgrade finish` there"
            )));
        }
        Ok(target)
    }

    fn switchover_obstacle(&self, to: &Name) -> Option<String> {
        if let Some(other) = self.recovery.frozen_by().filter(|other| other.to != *to) {
            return Some(format!("a switchover to `{}` is in progress; complete or abandon it first", other.to));
        }
        if let Some(promoted) = self.cluster.superseded_by() {
            return Some(format!("`{promoted}` has already replaced this primary"));
        }

        if let Some(reason) = self.claim_refusal(to) {
            return Some(format!("`{to}` cannot be the primary, because {reason}"));
        }
        if let Some(name) = self.recovery.awaited_handbacks().next() {
            return Some(format!("`{name}` has not reattached to the primary; reattach or remove it first"));
        }

        if let Some(rotation) = self.roots.rotation() {
            return Some(format!("rotation {} is in progress; wait for it, or roll it back", rotation.id));
        }
        if self.revocation.compromised_servers().next().is_some() || self.is_active_root_unusable() {
            return Some("the primary must first replace a compromised or lost key; see `carrack ca status`".into());
        }

        self.cluster.is_halted().then(|| "issuance is halted; run `carrack ca unhalt` in the primary first".into())
    }

    pub(super) fn switch_over(
        &mut self,
        change: &mut ApplyContext,
        step: &SwitchoverCommand,
    ) -> Result<Outcome, Rejection> {
        let (id, phase) = match step {
            SwitchoverCommand::Freeze { to } => return self.freeze(change, to),
            SwitchoverCommand::Abandon => return self.abandon_switchover(change),
            SwitchoverCommand::Verify(id) => (id, SwitchoverPhase::Verified),
            SwitchoverCommand::Fence { id, .. } => (id, SwitchoverPhase::Fenced),
            SwitchoverCommand::Promote { id, .. } => (id, SwitchoverPhase::Promoted),
            SwitchoverCommand::Confirm(id) => (id, SwitchoverPhase::Confirmed),
            SwitchoverCommand::Reattach { id, .. } => (id, SwitchoverPhase::Reattached),
        };
        if self.has_reached(id, phase) {
            return Ok(Outcome::Done);
        }

        match step {
            SwitchoverCommand::Freeze { .. } | SwitchoverCommand::Abandon => {
                unreachable!("these steps are applied above")
            }
            SwitchoverCommand::Verify(_) => self.check_is_target(id)?,
            SwitchoverCommand::Fence { cursors, .. } => self.fence(change, id, cursors)?,
            SwitchoverCommand::Promote { root_key, .. } => self.promote_target(change, id, root_key.as_ref())?,
            SwitchoverCommand::Confirm(_) => self.require_phase(id, SwitchoverPhase::Promoted)?,
            SwitchoverCommand::Reattach { primary, .. } => self.reattach_to_target(change, id, primary)?,
        }

        self.recovery.enter_switchover_phase(change, id, phase);
        Ok(Outcome::Done)
    }

    fn freeze(&mut self, change: &mut ApplyContext, to: &Name) -> Result<Outcome, Rejection> {
        if self.recovery.frozen_by().is_some_and(|current| current.to == *to) {
            return Ok(Outcome::Done);
        }
        self.check_may_switch_over(to)?;

        let from = self.cluster.identity().ok_or(Rejection::NotBootstrapped)?.datacenter.clone();
        let id = SwitchoverId { from, to: to.clone(), revision: change.revision() };
        self.recovery.enter_switchover_phase(change, &id, SwitchoverPhase::Frozen);
        Ok(Outcome::Done)
    }

    fn abandon_switchover(&mut self, change: &mut ApplyContext) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("the primary role")?;

        if let Some(Switchover { id, phase: SwitchoverPhase::Fenced | SwitchoverPhase::Promoted, .. }) =
            self.recovery.switchover()
        {
            let SwitchoverId { from, to, .. } = id;
            let reason = format!("`{from}` is already fenced; complete the switchover in `{to}`, and then switch back");
            return Err(check::invalid("abandoning the switchover", reason));
        }

        self.recovery.lift_freeze(change);
        Ok(Outcome::Done)
    }

    fn check_is_target(&self, id: &SwitchoverId) -> Result<(), Rejection> {
        if self.cluster.primary() != Some(&id.from) || !self.cluster.is_own_datacenter(&id.to) {
            return Err(refusal("this datacenter is not its target"));
        }

        if self.recovery.declined_switchover() == Some(id) {
            return Err(refusal("this datacenter has declined it"));
        }

        // A delayed request of an abandoned attempt must not replace the record of a later one.
        let current = self.recovery.switchover_in(SwitchoverPhase::Verified);
        if current.is_some_and(|current| current.revision > id.revision) {
            return Err(refusal("a later attempt has replaced it"));
        }
        Ok(())
    }

    fn fence(
        &mut self,
        change: &mut ApplyContext,
        id: &SwitchoverId,
        cursors: &BTreeMap<Table, Cursor>,
    ) -> Result<(), Rejection> {
        self.require_phase(id, SwitchoverPhase::Frozen)?;
        let target = self.check_may_switch_over(&id.to)?.cluster;

        if let Some(table) = self.unreplicated_table(cursors) {
            return Err(Rejection::Conflict {
                what: format!("the table `{table}`"),
                expected: cursors.get(&table).copied().unwrap_or_default().revision,
                found: self.revisions.table_revision(table),
            });
        }

        self.cluster.supersede(change, &self.federation, &id.to, &target).map(drop)
    }

    /// Unlike the promotion after a disaster, this one keeps the old primary as a member.
    fn promote_target(
        &mut self,
        change: &mut ApplyContext,
        id: &SwitchoverId,
        root_key: Option<&(KeyId, SealedKey)>,
    ) -> Result<(), Rejection> {
        self.require_phase(id, SwitchoverPhase::Verified)?;
        let (_, former) = self.prepare_promotion(change, root_key)?;

        let branch = self.recovery.branch_of(former.cluster);
        let inherited = LogPosition { branch, ..LogPosition::at_end(former.cluster) };
        self.promote_parts(change, root_key, EpochCause::Switchover, Some(inherited));
        self.federation.put_secondary(change, &former);

        let lost = LostServers::Primary(former.name.clone(), former.cluster);
        self.begin_takeover(change, lost, former.wan_addresses.clone(), END_OF_LOG);
        self.recovery.dismiss_current_takeover();
        self.roots.share_banned_keys(change, &self.cluster);

        // A secondary of unknown level would receive token secrets. The old primary needs those until it reattaches.
        for secondary in self.federation.datacenters().filter(|other| other.name != former.name) {
            let reader = Reader::Datacenter(secondary.name.clone(), secondary.cluster);
            self.cluster.announce_reader(change, &self.federation, &reader, SWITCHOVER)?;
        }
        Ok(())
    }

    fn reattach_to_target(
        &mut self,
        change: &mut ApplyContext,
        id: &SwitchoverId,
        primary: &Datacenter,
    ) -> Result<(), Rejection> {
        if primary.name != id.to {
            return Err(refusal(format!("`{}` is not its target", primary.name)));
        }
        if self.cluster.primary() != Some(&id.from) {
            self.require_phase(id, SwitchoverPhase::Fenced)?;
        }

        let fenced_at = self
            .recovery
            .switchover()
            .filter(|current| current.phase == SwitchoverPhase::Fenced)
            .map(|current| current.since);

        self.attach_keeping_members(change, primary, true)?;
        self.mark_former_copy_unverified(primary.cluster);
        if let Some(fenced_at) = fenced_at {
            self.federation.start_staleness_limits(fenced_at);
        }
        Ok(())
    }

    /// Promotes the target together with all of its keys, so that its leader can confirm without the operator.
    pub(super) fn promote_target_with_keys(
        &mut self,
        change: &mut ApplyContext,
        id: &SwitchoverId,
        providers: &[ProviderWrite],
        keys: &[(KeyId, RootKeyLocation)],
    ) -> Result<Outcome, Rejection> {
        if self.has_reached(id, SwitchoverPhase::Promoted) {
            return Ok(Outcome::Done);
        }
        check::at_most("root keys", keys.len().max(providers.len()), ROOTS_MAX)?;

        // The changes are applied to copies, so that a rejected key discards the promotion.
        let mut promoted = self.clone();
        let mut effects = change.clone();
        promoted.promote_target(&mut effects, id, None)?;
        for write in providers {
            promoted.roots.write_provider(&mut effects, &promoted.cluster, write)?;
        }
        for (root, key) in keys {
            promoted.restore_root_key(&mut effects, root, key)?;
        }

        if promoted.roots.mesh().active().is_none_or(|active| active.material.is_key_lost()) {
            return Err(refusal("the key of the active root is missing"));
        }
        promoted.recovery.enter_switchover_phase(&mut effects, id, SwitchoverPhase::Promoted);

        *self = promoted;
        *change = effects;
        Ok(Outcome::Done)
    }

    /// Excludes the promotion of this secondary in one switchover. The log of the target orders that decision and the
    /// promotion, so exactly one of the two datacenters continues as the primary.
    pub(super) fn decline_switchover(
        &mut self,
        change: &mut ApplyContext,
        id: &SwitchoverId,
    ) -> Result<Outcome, Rejection> {
        if self.cluster.primary() != Some(&id.from) || !self.cluster.is_own_datacenter(&id.to) {
            return Err(refusal(format!("`{}` is no longer a secondary of `{}`", id.to, id.from)));
        }

        self.recovery.decline_switchover(change, id);
        Ok(Outcome::Done)
    }

    /// Restores the role of a fenced primary. The proposer has read that the target has declined.
    pub(super) fn cancel_switchover(
        &mut self,
        change: &mut ApplyContext,
        id: &SwitchoverId,
    ) -> Result<Outcome, Rejection> {
        if self.recovery.switchover_in(SwitchoverPhase::Fenced) != Some(id) {
            return Ok(Outcome::Done);
        }

        self.recovery.forget_switchover(change, id);
        if self.cluster.superseded_by() == Some(&id.to) {
            self.cluster.lift_fence(change);
        }

        // A fenced primary accepts no handback, so the hold of its rollback may have expired without one.
        if self.recovery.awaited_handbacks().next().is_some() {
            self.recovery.start_handback_hold(change);
        }
        Ok(Outcome::Done)
    }

    fn has_reached(&self, id: &SwitchoverId, phase: SwitchoverPhase) -> bool {
        self.recovery.switchover().is_some_and(|current| current.id == *id && current.phase >= phase)
    }

    fn require_phase(&self, id: &SwitchoverId, phase: SwitchoverPhase) -> Result<(), Rejection> {
        if self.recovery.switchover_in(phase) == Some(id) {
            return Ok(());
        }
        Err(refusal(format!(
            "this step requires the phase `{}`; the switchover may have been abandoned",
            phase.as_str()
        )))
    }
}

fn refusal(reason: impl Into<String>) -> Rejection {
    check::invalid("the switchover", reason.into())
}

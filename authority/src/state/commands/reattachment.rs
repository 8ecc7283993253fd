//! Attaches an existing datacenter to a primary that was promoted, recovered or rebuilt. The datacenter keeps its
//! servers, agents, issuers and local records.

use uuid::Uuid;

use crate::{
    federation::Datacenter,
    outcome::{Outcome, Rejection},
    recovery::{
        history::{LogPosition, PrimaryHistory},
        takeover::LostServers,
    },
    roots::party::PartyId,
    state::{
        ApplyContext, State, check, federation::datacenters::check_primary, recovery::history::check_history,
        replay::PRIMARY_HISTORY,
    },
};

/// A switch to another primary.
pub(in crate::state) struct Reattachment<'a> {
    pub(in crate::state) primary: &'a Datacenter,
    /// Whether this datacenter was a primary until now.
    pub(in crate::state) was_primary: bool,
    /// Whether the new primary continues the history of this datacenter's former primary.
    pub(in crate::state) is_successor: bool,
    /// The position of this datacenter's tables, from feature level 6.
    pub(in crate::state) copy: Option<LogPosition>,
}

impl State {
    /// Rejects a reattachment of a primary, unless it was promoted or superseded.
    pub fn check_may_reattach(&self) -> Result<(), Rejection> {
        let was_promoted = self.recovery.takeovers().any(|takeover| matches!(takeover.lost, LostServers::Primary(..)));
        if self.cluster.primary().is_some() || was_promoted || self.cluster.superseded_by().is_some() {
            return Ok(());
        }
        Err(check::invalid("the reattachment", "this datacenter is a primary that was neither promoted nor superseded"))
    }

    pub(super) fn reattach(
        &mut self,
        change: &mut ApplyContext,
        primary: &Datacenter,
        is_successor: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_may_reattach()?;
        self.attach_with_token(change, primary, is_successor)
    }

    /// Like [`Self::attach`], before the primary has received the token.
    pub(super) fn attach_with_token(
        &mut self,
        change: &mut ApplyContext,
        primary: &Datacenter,
        is_successor: bool,
    ) -> Result<Outcome, Rejection> {
        let current = self.cluster.primary().and_then(|name| self.federation.datacenter(name));
        let changes_primary = current.is_none_or(|current| current.cluster != primary.cluster);
        self.attach(change, primary, is_successor)?;

        // A primary that still lists this datacenter replicates to it until the token arrives. That would overwrite
        // the changes that only this datacenter has, before they are handed back or listed as lost.
        if changes_primary && self.cluster.supports(PRIMARY_HISTORY) {
            self.recovery.start_replication_hold();
        }
        Ok(Outcome::Done)
    }

    /// Switches this secondary from the cluster `former` to a primary that has succeeded it.
    pub(super) fn follow_successor(
        &mut self,
        change: &mut ApplyContext,
        former: &Uuid,
        (primary, history): (&Datacenter, &PrimaryHistory),
        is_former_member: bool,
    ) -> Result<Outcome, Rejection> {
        self.federation.check_primary_cluster(&self.cluster, former)?;
        check_history(history)?;

        // The position in the former primary's log means nothing to a primary that has inherited another log.
        let is_successor = history.last_handover().is_some_and(|(previous, _)| previous.cluster == *former);
        if is_former_member {
            self.attach_keeping_members(change, primary, is_successor)?;
        } else {
            self.attach(change, primary, is_successor)?;
        }

        self.recovery.set_history(change, history);
        self.expect_losses_after_following(primary.cluster);
        self.mark_former_copy_unverified(primary.cluster);
        Ok(Outcome::Done)
    }

    /// Like [`Self::attach`], if the former primary stays in the federation.
    pub(super) fn attach_keeping_members(
        &mut self,
        change: &mut ApplyContext,
        primary: &Datacenter,
        is_successor: bool,
    ) -> Result<(), Rejection> {
        let members = self.federation.clone();
        let history = self.recovery.history().clone();
        let former = self.cluster.primary().or(self.cluster.identity().map(|own| &own.datacenter)).cloned();

        self.attach(change, primary, is_successor)?;
        self.federation.restore_members(change, &members);
        self.recovery.set_history(change, &history);

        // The former primary's workloads keep receiving the trust bundle.
        if let Some(former) = former {
            self.roots.remove_party(change, &PartyId::Datacenter(former));
        }
        Ok(())
    }

    /// Switches this datacenter to another primary. `is_successor` is true if that primary continues the former one's
    /// log, so that root activations and revisions are comparable.
    pub(super) fn attach(
        &mut self,
        change: &mut ApplyContext,
        primary: &Datacenter,
        is_successor: bool,
    ) -> Result<Outcome, Rejection> {
        if let Some(own) = self.cluster.identity() {
            check_primary(primary, &own.datacenter, &own.id)?;
        }

        let mut copy = self.position_of_tables(&primary.name).filter(|_| self.cluster.supports(PRIMARY_HISTORY));
        if let Some(copy) = copy.as_mut().filter(|copy| copy.cluster == primary.cluster) {
            // The primary may need to admit this datacenter again because of a rollback that it does not know about.
            *copy = LogPosition::at_end(primary.cluster);
        }

        let was_primary = self.cluster.primary().is_none();
        if was_primary {
            for name in Vec::from_iter(self.federation.datacenter_names().cloned()) {
                self.remove_datacenter(change, &name)?;
            }
            self.roots.cancel_rotation(change, &self.cluster, &self.issuance);
        }

        // This datacenter must report the former primary's workloads if it is promoted later.
        if let Some(former) = self.cluster.primary().filter(|former| **former != primary.name) {
            self.roots.add_former_primary(change, &self.cluster, former);
        }

        let is_successor = is_successor && !was_primary;
        self.reattach_parts(change, &Reattachment { primary, was_primary, is_successor, copy });

        // A token overrides the history. Without one, no earlier promotion certificate can undo the operator's choice.
        self.recovery.set_history(change, &PrimaryHistory::default());
        Ok(Outcome::Done)
    }

    fn reattach_parts(&mut self, change: &mut ApplyContext, reattachment: &Reattachment) {
        let Self {
            cluster,
            federation,
            roots,
            issuance,
            access,
            revocation,
            recovery,
            catalog,
            revisions: _,
            index: _,
        } = self;

        // This part comes first, because it reads the former primary's record.
        recovery.on_reattach(change, cluster, federation, reattachment);

        cluster.on_reattach(change, reattachment);
        federation.on_reattach(change, reattachment);
        roots.on_reattach(change, cluster, reattachment);
        issuance.on_reattach(reattachment);
        access.on_reattach();
        revocation.on_reattach(reattachment);
        catalog.on_federation_change();
    }
}

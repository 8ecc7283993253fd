//! Attaches an existing datacenter to a primary that was promoted, recovered or rebuilt. The datacenter keeps its
//! servers, agents, issuers and local records.

use crate::{
    federation::Datacenter,
    outcome::{Outcome, Rejection},
    recovery::takeover::LostServers,
    state::{ApplyContext, State, check, federation::datacenters::check_primary},
};

/// A switch to another primary.
pub(in crate::state) struct Reattachment<'a> {
    pub(in crate::state) primary: &'a Datacenter,
    /// Whether this datacenter was a primary until now.
    pub(in crate::state) was_primary: bool,
    /// Whether the new primary continues the history of this datacenter's former primary.
    pub(in crate::state) is_successor: bool,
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

    /// Switches this datacenter to another primary. `is_successor` is true if that primary continues the former one's
    /// history, so that root activations and revisions are comparable.
    pub(super) fn reattach(
        &mut self,
        change: &mut ApplyContext,
        primary: &Datacenter,
        is_successor: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_may_reattach()?;
        if let Some(own) = self.cluster.identity() {
            check_primary(primary, &own.datacenter, &own.id)?;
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

        self.reattach_parts(change, &Reattachment { primary, was_primary, is_successor: is_successor && !was_primary });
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

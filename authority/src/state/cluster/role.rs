//! Whether this datacenter is the primary or a secondary, and whether its issuance is halted.

use uuid::Uuid;

use super::ClusterState;
use crate::{
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{ApplyContext, FederationState},
};

impl ClusterState {
    /// Returns whether issuance is halted: in this datacenter, by the primary for all datacenters, or because another
    /// primary has superseded this one.
    pub fn is_halted(&self) -> bool {
        if self.superseded_by.is_some() {
            return true;
        }
        self.is_primary_halted || self.identity.as_ref().is_some_and(|cluster| cluster.is_halted)
    }

    /// Returns whether the primary has halted issuance in all datacenters. Only set in a secondary.
    pub const fn is_primary_halted(&self) -> bool {
        self.is_primary_halted
    }

    /// Returns the name of the primary datacenter, or `None` if this datacenter is the primary.
    pub const fn primary(&self) -> Option<&Name> {
        self.primary.as_ref()
    }

    /// Returns whether this datacenter is a primary that is not fenced.
    pub const fn acts_as_primary(&self) -> bool {
        self.primary.is_none() && self.superseded_by.is_none()
    }

    /// Rejects a write to global data if this datacenter is a secondary.
    pub fn require_primary(&self, what: &str) -> Result<(), Rejection> {
        match self.primary() {
            Some(primary) => Err(Rejection::InSecondary { what: what.into(), primary: primary.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the promoted datacenter that has replaced this one as the primary.
    pub const fn superseded_by(&self) -> Option<&Name> {
        self.superseded_by.as_ref()
    }

    pub(in crate::state) fn set_halt(&mut self, change: &mut ApplyContext, halted: bool) -> Outcome {
        if self.identity.as_ref().is_some_and(|cluster| cluster.is_halted) != halted {
            self.change_cluster(change, |cluster| cluster.is_halted = halted);
        }
        Outcome::Done
    }

    pub(in crate::state) fn supersede(
        &mut self,
        change: &mut ApplyContext,
        federation: &FederationState,
        datacenter: &Name,
        cluster: &Uuid,
    ) -> Result<Outcome, Rejection> {
        federation.announcing_datacenter(self, datacenter, cluster)?;
        if self.superseded_by.is_none() {
            self.superseded_by = Some(datacenter.clone());
            change.touch(WatchKey::Cluster);
        }
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn lift_fence(&mut self, change: &mut ApplyContext) {
        self.superseded_by = None;
        change.touch(WatchKey::Cluster);
    }

    pub(in crate::state) fn replicate_halt(&mut self, change: &mut ApplyContext, is_halted: bool) {
        if self.is_primary_halted != is_halted {
            self.is_primary_halted = is_halted;
            change.touch(WatchKey::Cluster);
        }
    }
}

//! The exchanges between a secondary and a primary in the takeover simulation.

use carrack_authority::{
    Command, Rejection,
    federation::{AdmitDatacenter, Change, Cursor, FederationToken, ReplicationUpdate, Table, next_update},
    id::{Digest, FeatureLevel, Revision},
    levels::readers::Reader,
    time::Timestamp,
};
use carrack_federation::primary::check_may_replicate;
use rand::RngExt;

use super::datacenter::{DAY, Datacenter};
use crate::random::Stream;

/// A working connection between a secondary and the current primary.
pub(super) struct Link<'a> {
    pub(super) primary: &'a mut Datacenter,
    pub(super) secondary: &'a mut Datacenter,
    pub(super) now: Timestamp,
}

impl Link<'_> {
    pub(super) fn is_attached(&self) -> bool {
        let state = &self.secondary.state;
        state.primary().and_then(|name| state.datacenter(name)).map(|it| it.cluster) == Some(self.primary.cluster().id)
    }

    /// Admits the secondary with a new federation token. An existing secondary first switches to this primary.
    pub(super) fn attach(&mut self, random: &mut Stream) -> Result<(), Rejection> {
        let (secret, own) = (Digest(random.random()), self.secondary.record());
        let (datacenter, expires_at) = (own.name.clone(), self.now.plus(DAY));
        let token = FederationToken { secret, datacenter, expires_at, consumed: None, created: Revision::default() };
        self.primary.apply(self.now, Command::CreateFederationToken(token))?;
        let admit = Box::new(AdmitDatacenter { secret, facts: own.into() });
        if self.is_attached() {
            self.primary.apply(self.now, Command::AdmitDatacenter(admit))?;
        } else {
            let primary = Box::new(self.primary.record());
            self.secondary.apply(self.now, Command::Reattach { primary, is_successor: true })?;
            self.primary.apply(self.now, Command::ReattachDatacenter(admit))?;
        }
        self.announce()
    }

    /// Reports the secondary's servers, feature level and rotation progress.
    pub(super) fn announce(&mut self) -> Result<(), Rejection> {
        let (state, own) = (&self.secondary.state, self.secondary.cluster());
        let (datacenter, cluster, servers) = (own.datacenter.clone(), own.id, state.own_servers());
        let reader = Reader::Datacenter(datacenter.clone(), cluster);
        self.primary.apply(self.now, Command::AnnounceReader { reader, reads: FeatureLevel::SUPPORTED })?;
        self.primary
            .apply(self.now, Command::AnnounceServersOf { datacenter: datacenter.clone(), cluster, servers })?;
        let standing = Box::new(state.own_standing(|_| false));
        match self.primary.apply(self.now, Command::AnnounceStanding { datacenter, cluster, standing }) {
            // A recovered secondary reports an outdated activation until it has replicated the roots.
            Ok(_) | Err(Rejection::Conflict { .. }) => Ok(()),
            Err(rejection) => Err(rejection),
        }
    }

    /// Sends the first `parts` parts of the handback, if the primary awaits it.
    pub(super) fn hand_back(&mut self, parts: usize) -> Result<(), Rejection> {
        let (datacenter, cluster) = (self.secondary.cluster().datacenter.clone(), self.secondary.cluster().id);
        if self.primary.state.awaits_handback(&datacenter) {
            for part in self.secondary.state.handback().into_iter().take(parts) {
                self.primary
                    .apply(self.now, Command::MergeHandback { datacenter: datacenter.clone(), cluster, part })?;
            }
        }
        Ok(())
    }

    /// Brings one table up to date, if the primary allows it.
    pub(super) fn replicate(&mut self, table: Table) -> Result<(), Rejection> {
        if check_may_replicate(&self.primary.state, &self.secondary.cluster().datacenter).is_err() {
            return Ok(());
        }
        let is_sent_whole = matches!(table, Table::Ca | Table::Datacenters | Table::RevokedIssuers);
        loop {
            let from = self.secondary.state.replication_progress(table).cursor;
            let start = if is_sent_whole { Cursor::default() } else { from };
            let Some(update) = next_update(&self.primary.state, table, &start) else { return Ok(()) };
            let change = match update.change {
                Change::CaAndSwitches(ca, switches) if self.secondary.state.root_refusal(&ca).is_some() => {
                    self.secondary.state.switches_only_change(&ca, &switches)
                }
                change => change,
            };
            let (primary, to, is_all) = (self.primary.cluster().id, update.to, update.is_all);
            let update = ReplicationUpdate { primary, table, from, to, change, is_all };
            self.secondary.apply(self.now, Command::ReplicateFromPrimary(Box::new(update)))?;
            if is_all {
                return Ok(());
            }
        }
    }

    pub(super) fn follow_activation(&mut self) -> Result<(), Rejection> {
        let Some(activation) = self.secondary.state.pending_activation().map(|it| it.activation) else { return Ok(()) };
        self.secondary.apply(self.now, Command::FollowActivation { activation }).map(drop)
    }
}

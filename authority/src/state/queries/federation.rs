//! Describes this datacenter to the others, and determines whether a secondary's replicated data is stale.

use std::time::Duration;

use crate::{
    access::acl::Token,
    command::Command,
    federation::{Datacenter, Table},
    id::Revision,
    revocation::{RevokedIssuer, exposure::Withdrawals},
    roots::partners::BundleHost,
    state::State,
    time::Timestamp,
};

impl State {
    /// Returns the record that describes this datacenter to the others, or `None` before bootstrap.
    pub fn own_datacenter(&self) -> Option<Datacenter> {
        let cluster = self.cluster.identity()?;
        let wan = self.cluster.members().filter_map(|member| member.addresses.wan.clone());
        let mut own = Datacenter {
            name: cluster.datacenter.clone(),
            cluster: cluster.id,
            server_roots: self.roots.server_trust_anchors(),
            wan_addresses: wan.collect(),
            is_primary: self.cluster.primary().is_none(),
            joined_at: self.cluster.members().map(|member| member.admitted_at).min().unwrap_or_default(),
            created: Revision::default(),
            modified: Revision::default(),
        };
        own.wan_addresses.sort();
        Some(own)
    }

    /// Returns whether this datacenter is a new secondary that has never replicated from a primary.
    pub fn is_joining_primary(&self) -> bool {
        let has_synced = |table: &Table| self.federation.replication_progress(*table).last_contact != Timestamp::EPOCH;

        // A recovered or demoted datacenter may have no replication progress, but it has roots.
        self.cluster.primary().is_some() && self.roots.mesh().bundle().is_empty() && !Table::ALL.iter().any(has_synced)
    }

    /// Returns whether a secondary must reject a global token because its token table was last in sync with the primary
    /// more than `staleness_max` ago. With `None`, tokens never become stale.
    pub fn is_stale(&self, token: &Token, now: Timestamp, staleness_max: Option<Duration>) -> bool {
        let is_replicated = self.cluster.primary().is_some() && !token.is_local;
        is_replicated && staleness_max.is_some_and(|limit| self.staleness(Table::Tokens, now) > limit)
    }

    /// Returns whether a secondary cannot tell if the primary has halted issuance everywhere, because its CA table was
    /// last in sync more than `staleness_max` ago, or never. With `None`, the secondary keeps issuing indefinitely.
    pub fn is_halt_unknown(&self, now: Timestamp, staleness_max: Option<Duration>) -> bool {
        let is_secondary = self.cluster.primary().is_some();
        is_secondary && staleness_max.is_some_and(|limit| self.staleness(Table::Ca, now) > limit)
    }

    /// Returns the time since a replicated table was last in sync with the primary.
    fn staleness(&self, table: Table, now: Timestamp) -> Duration {
        now.since(self.federation.replication_progress(table).last_contact)
    }

    /// Returns the command that records the SPIFFE bundle refresh hint of a server or datacenter, or `None` if the hint
    /// is up to date.
    pub fn refresh_hint_update(&self, host: BundleHost, refresh_hint: Option<Duration>) -> Option<Command> {
        let is_changed = self.roots.partner_polling().refresh_hints.get(&host).copied() != refresh_hint;
        is_changed.then_some(Command::AnnounceRefreshHint { host, refresh_hint })
    }

    pub(crate) fn withdrawals(&self) -> Withdrawals {
        Withdrawals {
            issuers: self.revocation.revoked_issuers().all().map(|revoked| RevokedIssuer::clone(revoked)).collect(),
            cross_signatures: self.roots.shared_cross_signatures(),
            servers: self.revocation.revoked_servers().to_vec(),
            datacenters: self.revocation.shared_removals(),
            issuer_certificates: self.shared_issuer_certificates(),
        }
    }
}

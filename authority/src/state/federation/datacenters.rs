//! Stores the other datacenters, with the addresses, server CA roots and servers that they report.

use std::sync::Arc;

use uuid::Uuid;

use super::FederationState;
use crate::{
    cluster::member::ADDRESS_BYTES_MAX,
    federation::{
        Datacenter, DatacenterInfo, KnownServers, NEW_SERVERS_PER_REPORT_MAX, SERVER_ROOTS_BYTES_MAX, WAN_ADDRESSES_MAX,
    },
    id::NodeId,
    key::{CERTIFICATE_BYTES_MAX, Der},
    outcome::{Outcome, Rejection, WatchKey},
    recovery::takeover::LostServers,
    roots::root::ROOTS_MAX,
    spiffe::Name,
    state::{ApplyContext, ClusterState, RootsState, check, replay::TAKEOVER},
    text::redacted::Redacted,
    time::Timestamp,
};

impl FederationState {
    /// Returns the other datacenters, ordered by name.
    pub fn datacenters(&self) -> impl Iterator<Item = &Arc<Datacenter>> {
        self.datacenters.values()
    }

    /// Returns another datacenter by name.
    pub fn datacenter(&self, name: &Name) -> Option<&Arc<Datacenter>> {
        self.datacenters.get(name)
    }

    /// Returns another datacenter's server list, or `None` if it has not reported one.
    pub fn servers_of(&self, datacenter: &Name) -> Option<&KnownServers> {
        self.servers_of.get(datacenter)
    }

    /// Returns whether another datacenter has reported this server as a member. The primary signs no issuer for an
    /// unknown or removed server.
    pub fn has_reported_server(&self, datacenter: &Name, node: NodeId) -> bool {
        self.servers_of(datacenter).is_some_and(|servers| servers.present.contains(&node))
    }

    /// Returns whether the lost servers are a former primary that is a member of the federation again.
    pub fn has_rejoined(&self, lost: &LostServers) -> bool {
        let LostServers::Primary(name, cluster) = lost else { return false };
        self.datacenter(name).is_some_and(|member| member.cluster == *cluster)
    }

    pub(in crate::state) fn add_primary(&mut self, change: &mut ApplyContext, primary: &Datacenter) {
        let revision = change.revision();
        let primary = Datacenter { created: revision, modified: revision, joined_at: change.now, ..primary.clone() };
        self.datacenters.insert(primary.name.clone(), Arc::new(primary));
        change.touch(WatchKey::Datacenters);
    }

    pub(in crate::state) fn announce_datacenter(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        facts: &DatacenterInfo,
    ) -> Result<Outcome, Rejection> {
        let found = self.announcing_datacenter(cluster, &facts.name, &facts.cluster)?;
        check_facts(facts)?;
        if found.server_roots == facts.server_roots && found.wan_addresses == facts.wan_addresses {
            return Ok(Outcome::Done);
        }

        let mut datacenter = Datacenter::clone(&found);
        datacenter.server_roots = facts.server_roots.clone();
        datacenter.wan_addresses = facts.wan_addresses.clone();
        datacenter.modified = change.revision();
        self.datacenters.insert(facts.name.clone(), Arc::new(datacenter));
        change.touch(WatchKey::Datacenters);
        Ok(Outcome::Done)
    }

    /// Returns the record of a datacenter that sends a report about itself. Fails unless its name and cluster ID match
    /// the record.
    pub(in crate::state) fn announcing_datacenter(
        &self,
        cluster: &ClusterState,
        name: &Name,
        cluster_id: &Uuid,
    ) -> Result<Arc<Datacenter>, Rejection> {
        cluster.require_primary("a datacenter")?;

        let found = self.datacenters.get(name).cloned();
        let found =
            found.ok_or_else(|| check::not_found(format!("the datacenter `{}`", Redacted::new(name.as_str()))))?;
        if found.cluster == *cluster_id {
            return Ok(found);
        }

        let what = format!("the datacenter `{name}` with cluster ID {cluster_id}");
        Err(check::invalid(what, "the datacenter name is registered with a different cluster ID"))
    }

    /// Merges a datacenter's report into its server list. Returns the list if it has changed.
    pub(in crate::state) fn record_servers_of(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        name: &Name,
        cluster_id: &Uuid,
        servers: &KnownServers,
    ) -> Result<Option<KnownServers>, Rejection> {
        self.announcing_datacenter(cluster, name, cluster_id)?;
        check_servers(name, servers)?;

        let found = self.servers_of.get(name);
        let is_recovered =
            cluster.supports(TAKEOVER) && found.is_some_and(|found| servers.is_recovery_of(found, change.now));
        if let Some(found) = found
            && servers.next.0 > found.next.0.saturating_add(NEW_SERVERS_PER_REPORT_MAX)
            && !is_recovered
        {
            let known = found.next;
            let next = servers.next;
            let reason = format!(
                "the next server ID to assign, {next}, is too far above the previously reported {known}; at most \
                 {NEW_SERVERS_PER_REPORT_MAX} servers can join between two reports"
            );
            return Err(check::invalid(format!("the server list reported by datacenter `{name}`"), reason));
        }

        let servers = found.map_or_else(|| servers.clone(), |found| found.merged_with(servers));
        if found == Some(&servers) {
            return Ok(None);
        }

        self.servers_of.insert(name.clone(), servers.clone());
        change.touch(WatchKey::Datacenters);
        Ok(Some(servers))
    }

    /// Deletes a datacenter's record and server list, so that it can be admitted again.
    pub(in crate::state) fn forget_datacenter(&mut self, name: &Name) {
        self.datacenters.remove(name);
        self.servers_of.remove(name);
    }

    pub(in crate::state) fn datacenter_names(&self) -> impl Iterator<Item = &Name> {
        self.datacenters.keys()
    }

    /// Returns the latest expiry of a leaf that another datacenter has issued. Those leaves are unknown here, so this
    /// assumes a full `LeafCertTTL`.
    pub(in crate::state) fn remote_leaf_expiry(&self, cluster: &ClusterState, roots: &RootsState) -> Timestamp {
        if self.datacenters.is_empty() { Timestamp::EPOCH } else { roots.latest_leaf_expiry(cluster.now()) }
    }
}

/// Validates the record of the primary that a secondary stores at bootstrap.
pub(in crate::state) fn check_primary(primary: &Datacenter, own: &Name, own_cluster: &Uuid) -> Result<(), Rejection> {
    let what = || format!("the primary datacenter `{}`", primary.name);
    if primary.name == *own || primary.cluster == *own_cluster {
        return Err(check::invalid(what(), "the primary has the same name or cluster ID as the local datacenter"));
    }
    if !primary.is_primary {
        return Err(check::invalid(what(), "the datacenter is a secondary, not a primary"));
    }
    check_roots_and_addresses(&primary.server_roots, &primary.wan_addresses)
}

pub(in crate::state) fn check_facts(facts: &DatacenterInfo) -> Result<(), Rejection> {
    check_roots_and_addresses(&facts.server_roots, &facts.wan_addresses)
}

/// Validates the server list that a datacenter reports.
pub(in crate::state) fn check_servers(datacenter: &Name, servers: &KnownServers) -> Result<(), Rejection> {
    let what = || format!("the server list reported by datacenter `{datacenter}`");
    servers.validation_error().map_or(Ok(()), |error| Err(check::invalid(what(), error)))
}

/// Validates the server CA roots that authenticate a datacenter's servers, and the WAN addresses of those servers.
pub(super) fn check_roots_and_addresses(server_roots: &[Der], wan_addresses: &[String]) -> Result<(), Rejection> {
    if server_roots.is_empty() {
        return Err(check::invalid("the datacenter's server CA", "the CA has no root certificate"));
    }
    check::at_most("roots of a server CA", server_roots.len(), ROOTS_MAX)?;
    for root in server_roots {
        check::der("a server CA root", root, CERTIFICATE_BYTES_MAX)?;
    }
    check_server_roots_bytes(server_roots)?;

    check::at_most("WAN addresses of a datacenter", wan_addresses.len(), WAN_ADDRESSES_MAX)?;
    wan_addresses.iter().try_for_each(|address| check::text("WAN address", address, ADDRESS_BYTES_MAX))
}

/// Checks the total size of a server CA's roots. Other datacenters would permanently reject roots that exceed the
/// limit.
pub(in crate::state) fn check_server_roots_bytes<'a>(
    roots: impl IntoIterator<Item = &'a Der>,
) -> Result<(), Rejection> {
    let bytes = roots.into_iter().map(|root| root.as_bytes().len()).sum();
    check::at_most("bytes in a datacenter's server CA roots", bytes, SERVER_ROOTS_BYTES_MAX)
}

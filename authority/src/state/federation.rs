//! The other datacenters and trust domains, and a secondary's progress in replicating the primary.
//!
//! # Invariants
//!
//! - Names and cluster IDs are unique among the datacenters, including this one.
//! - A federation token admits one cluster. A report is accepted only with the cluster ID that was admitted.
//! - A server list exists only for a known datacenter.
//! - An update is applied only if it comes from the primary and continues at the cursor of its table.
//! - From feature level 4, the primary's deletion of a federated bundle leaves a tombstone.
//! - Only the primary forbids or allows a promotion. A datacenter's removal or admission changes neither.

mod admission;
pub(super) mod bundles;
pub(super) mod datacenters;
mod lifecycle;
mod progress;
mod promotion_limits;
mod records;
mod replication;
mod switchover;

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;
use uuid::Uuid;

use crate::{
    federation::{Datacenter, FederationToken, KnownServers, ReplicationProgress, Table},
    id::Digest,
    issuance::trust::FederatedBundle,
    revocation::exposure::RevokedServer,
    spiffe::Name,
};

/// The other datacenters and trust domains.
#[derive(Clone, Debug, Default)]
pub struct FederationState {
    datacenters: OrdMap<Name, Arc<Datacenter>>,
    /// The servers of each other datacenter that has reported them.
    servers_of: OrdMap<Name, KnownServers>,
    federation_tokens: OrdMap<Digest, FederationToken>,
    /// In a secondary, the replication progress of each of the primary's tables.
    replication_progress: OrdMap<Table, ReplicationProgress>,
    /// The bundles of federated trust domains, by record key.
    federated_bundles: OrdMap<Uuid, Arc<FederatedBundle>>,
    /// The names of the datacenters whose claim to be the primary is refused. It can include this datacenter.
    forbidden_promotions: Arc<BTreeSet<Name>>,
    /// In the primary, the revoked servers of secondaries that have since replaced their server CA.
    replaced_server_cas: Arc<Vec<RevokedServer>>,
}

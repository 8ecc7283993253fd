//! Withdrawals of trust: revoked leaves, issuers, servers and datacenters, the tombstones of deleted credentials, and
//! the CRLs that publish revocations.
//!
//! # Invariants
//!
//! - No command undoes a revocation. A leaf or issuer stays revoked until it has expired or no longer verifies. The
//!   tables of revoked servers, removed datacenters and tombstones evict records when they are full.
//! - A secondary tracks the revocations of its own leaves until the primary has replicated them back.
//! - A CRL is replaced only by a newer version, and is withdrawn when its signer is no longer trusted.
//! - A new issuer is pending while CRL subscribers may lack its CRL.
//! - A compromised server stays recorded until the response is complete, or this primary becomes a secondary.

mod compromised;
pub(super) mod crl_subscribers;
mod crls;
mod issuers;
mod leaves;
mod lifecycle;
mod records;
pub(super) mod removed_datacenters;
mod reserve;
mod tombstones;

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;

use crate::{
    id::{KeyId, NodeId, Serial},
    key::Der,
    revocation::{
        Revocations, RevokedIssuers,
        compromise::CompromisedServer,
        crl::Crls,
        exposure::{RemovedDatacenter, RevokedServer},
        tombstone::Tombstones,
    },
    spiffe::Name,
};

/// Revocations, tombstones and CRLs.
#[derive(Clone, Debug, Default)]
pub struct RevocationState {
    revocations: Revocations,
    /// In a secondary, the revocations of its own leaves that the primary does not have yet.
    unforwarded_revocations: Arc<BTreeSet<Serial>>,
    /// The forwarded and ACME revocations in the table's reserve, each with the datacenter whose share it uses.
    charged_revocations: OrdMap<Serial, Name>,
    revoked_issuers: RevokedIssuers,
    /// In a secondary, the issuer certificates of all datacenters while an issuer is revoked.
    replicated_issuers: Arc<Vec<(KeyId, Der)>>,
    crls: Crls,
    /// The most recently revoked servers, newest first.
    revoked_servers: Arc<Vec<RevokedServer>>,
    /// A secondary keeps its copies only for a takeover.
    removed_datacenters: Arc<Vec<RemovedDatacenter>>,
    /// Compromised servers, by datacenter and node ID. A secondary has only its own.
    compromised: OrdMap<(Name, NodeId), Arc<CompromisedServer>>,
    tombstones: Tombstones,
}

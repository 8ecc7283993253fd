//! Issuers, JWT-SVID signing keys, the DNS names of services and the issuance log.
//!
//! # Invariants
//!
//! - Each serial number has one record, and the records form a hash chain.
//! - A leaf is recorded only under a live issuer of the active root, within the validity periods of both, and never
//!   while issuance is halted.
//! - An issuer of this datacenter is recorded only under a prepared or active root. A retired issuer never becomes live
//!   again.
//! - A DNS name belongs to one service. It stays reserved while a certificate may contain it, unless an operator moves
//!   it.
//! - From feature level 4, the primary's deletion of an unexpired JWT-SVID signing key leaves a tombstone.

mod delegation;
mod issuers;
pub(super) mod jwt_keys;
pub(super) mod leaves;
mod lifecycle;
pub(super) mod records;
mod remote_issuers;
mod service_names;
mod usage;

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use crate::{
    federation::RemoteIssuer,
    id::{KeyId, NodeId},
    issuance::{
        IssuanceLog,
        issuer::{Issuer, IssuerRequest},
        service_names::NamedServices,
        trust::JwtKey,
    },
};

/// Issuers, JWT-SVID signing keys, DNS names and the issuance log.
#[derive(Clone, Debug, Default)]
pub struct IssuanceState {
    issuers: OrdMap<KeyId, Arc<Issuer>>,
    issuer_requests: OrdMap<NodeId, Arc<IssuerRequest>>,
    remote_issuers: OrdMap<KeyId, Arc<RemoteIssuer>>,
    issuances: IssuanceLog,
    named_services: NamedServices,
    /// The published JWT-SVID signing keys, by record key.
    jwt_keys: OrdMap<Uuid, Arc<JwtKey>>,
}

//! Issues certificates and JWT-SVIDs, and maintains this server's signing keys.

pub mod halt_timer;
pub mod held_leaves;
pub mod issuer_renewal;
pub mod jwt_key_task;
pub mod jwt_keys;
pub mod linkerd_identity;
pub mod listener_leaf;
pub mod local_leaf_source;
pub mod renewal_loops;
pub mod service;

use std::sync::Arc;

use carrack_base::keys::secret::KeyFactory;

use self::{
    halt_timer::HaltTimer,
    linkerd_identity::LinkerdListener,
    service::{IssuanceService, jwt_svid::JwtSvidIssuer},
};

/// The components with which this server issues certificates and JWT-SVIDs.
pub struct IssuanceContext {
    /// The service that issues leaf certificates.
    pub service: Arc<IssuanceService>,
    /// The keys and the issuer URL for signing JWT-SVIDs.
    pub jwt_svids: JwtSvidIssuer,
    /// Generates the private keys of the leaves that this server caches for local clients.
    pub key_factory: Arc<dyn KeyFactory>,
    /// The settings and certificate of the Linkerd identity listener. `None` if that listener is disabled.
    pub linkerd: Option<Arc<LinkerdListener>>,
    /// Tracks when this server first observed that certificate issuance is halted.
    pub halt_timer: HaltTimer,
}

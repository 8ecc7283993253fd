//! Handlers for roots, rotation, signing, revocation and trust bundles.

pub(crate) mod compromise;
pub(crate) mod configuration;
pub(crate) mod dns_names;
pub(crate) mod exposure;
pub(crate) mod issuance_log;
pub(crate) mod jwt_svids;
pub(crate) mod leaf_revocations;
pub(crate) mod leaves;
pub(crate) mod lost_keys;
pub(crate) mod meshes;
mod post_quantum;
pub(crate) mod recovery_key;
pub(crate) mod revoked_issuers;
pub(crate) mod root_csr;
pub(crate) mod root_export;
pub(crate) mod roots;
pub mod rotation;
pub(crate) mod server_ca;
pub(crate) mod sign;
pub(crate) mod status;
pub(crate) mod trust_bundles;

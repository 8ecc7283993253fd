//! Handlers for roots, rotation, signing, revocation and trust bundles.

pub(crate) mod acme_credentials;
pub(crate) mod configuration;
pub(crate) mod crls;
pub(crate) mod dns_names;
pub(crate) mod issuance_log;
pub(crate) mod jwt_svids;
pub(crate) mod leaf_revocations;
pub(crate) mod leaves;
pub(crate) mod parties;
pub(crate) mod recovery_key;
pub(crate) mod revoked_issuers;
pub(crate) mod root_export;
pub(crate) mod roots;
pub(crate) mod rotation;
pub(crate) mod sign;
pub(crate) mod trust_bundles;

//! Invariants of revocation and of the response to a compromise.

pub(crate) mod agents_list_revoked_leaves;
pub(crate) mod compromised_keys_retired;
pub(crate) mod crl_precedes_leaf;
pub(crate) mod crls_converge;
pub(crate) mod deltas_are_verified;
pub(crate) mod programs_drop_revoked_roots;
pub(crate) mod revocation_outlasts_leaf;
pub(crate) mod revoked_root_is_denied;
pub(crate) mod revoked_root_stays_revoked;
pub(crate) mod revoked_server_cannot_fence;
pub(crate) mod revoked_stays_rejected;
pub(crate) mod status_reports_revoked_trust;

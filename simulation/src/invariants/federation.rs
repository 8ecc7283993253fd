//! Invariants of replication between datacenters, and of changes of the primary.

pub(crate) mod advice_converges;
pub(crate) mod change_model;
pub(crate) mod claims_gain_nothing;
pub(crate) mod one_primary_or_reported;
pub(crate) mod outdated_peer_is_refused;
pub(crate) mod role_model;
pub(crate) mod secondary_mirrors_primary;
pub(crate) mod switchover_is_safe;
pub(crate) mod withdrawal_survives;
pub(crate) mod write_survives_or_is_reported;

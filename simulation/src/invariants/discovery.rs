//! Invariants of service discovery. They compare the catalog and the proxies' connections with the programs that run.

pub(crate) mod address_is_only_a_hint;
pub(crate) mod catalog_converges;
pub(crate) mod catalog_model;
pub(crate) mod catalog_writes_bounded;
pub(crate) mod clone_changes_nothing;
pub(crate) mod dead_hosts_are_bypassed;
pub(crate) mod outage_keeps_endpoints;
pub(crate) mod registration_is_authorized;
pub(crate) mod removal_withdraws_addresses;

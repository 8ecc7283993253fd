//! Handlers for intentions, connection authorization and observed traffic.

pub(crate) mod authorize;
pub(crate) mod config_entries;
pub(crate) mod diagnosis;
pub(crate) mod mtls;
pub(crate) mod parties;
pub(crate) mod reads;
pub(crate) mod traffic;
pub(crate) mod writes;

//! Connects this server to other datacenters and to federated trust domains.

pub(crate) mod bundle_fetch_status;
pub mod forwarding;
pub mod handback;
pub mod leaf_revocations;
pub mod refresh_hint;
pub mod secondary;
pub mod switchover;
pub mod wan;

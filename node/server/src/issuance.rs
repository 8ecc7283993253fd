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

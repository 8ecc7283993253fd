//! The leader's decisions, written as pure functions from the observed state to the next action. The functions keep no
//! state and read no clock.

pub mod acknowledge;
pub mod compromise;
pub mod crl;
pub mod initialize;
pub mod jwt_key;
pub mod level_migration;
pub mod members;
pub mod merge_intentions;
pub mod namespaces;
pub mod nearest;
pub mod offboarding;
pub mod partner_wait;
pub mod reissue;
pub mod renew;
pub mod replaced_leaves;
pub mod restore;
pub mod revoked_programs;
pub mod root_crl;
pub mod rotate;
pub mod seal;
pub mod server_ca;
pub mod sign;
pub mod sign_crl;
pub mod upgrade;
pub mod waits;

//! The records of root certificates: their configuration and rotation, and the parties that trust them. `state/roots`
//! stores them.

pub mod ca_config;
pub mod external_ca;
pub mod mesh;
pub mod partners;
pub mod party;
pub mod root;
pub mod rotation;

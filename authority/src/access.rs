//! The records of access control: ACL objects, logins, ACME credentials and intentions, with the observed traffic and
//! the record of an import from Consul. `state/access` stores them.

pub mod acl;
pub mod acme;
pub mod dropped_traffic;
pub mod import;
pub mod intention;
pub mod login;
pub mod people;
pub mod traffic;

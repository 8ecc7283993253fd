//! The commands for access control: ACLs, logins, namespaces, the audit log and signing in to the web UI.

pub mod acl;
pub(crate) mod audit;
pub mod login;
pub(crate) mod logout;
pub mod namespace;
pub(crate) mod ui;

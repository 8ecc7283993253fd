//! Validates requests for ACL objects, and renders the stored objects in Consul's format.

pub mod entries;
pub mod links;
pub mod namespaces;
pub mod policies;
pub mod roles;
pub mod tokens;
pub mod written_form;

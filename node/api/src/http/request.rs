//! Parsing, authentication and authorization that all HTTP requests share.

pub mod authorization;
pub mod body;
pub(crate) mod context;
pub(crate) mod dns_rebinding;
mod hold;
pub mod parameters;
mod session;
pub(crate) mod write_authorization;

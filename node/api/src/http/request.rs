//! Parsing, authentication and authorization that all HTTP requests share.

pub mod authorization;
pub(crate) mod context;
mod hold;
pub(crate) mod session;
pub(crate) mod write_authorization;

//! Parses and checks the parts of an HTTP request.

pub mod body;
pub mod dns_rebinding;
pub mod parameters;
pub mod path;
pub mod permission;
pub mod source;
pub mod vault;

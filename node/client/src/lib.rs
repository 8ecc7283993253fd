//! The response bodies and error reasons of carrack's HTTP API. The server writes them and the CLI reads them, so this
//! crate does not depend on the server. Fields that a client does not require have defaults,
//! so that it can also read the responses of older and newer servers.

pub mod acl;
pub mod audit;
pub mod backup;
pub mod ca;
pub mod error_reason;
pub mod federation;
pub mod import;
pub mod status;
pub mod url;

//! JSON response bodies that the server writes and the CLI reads. Fields that the CLI does not require have defaults,
//! so that it can also read the responses of older and newer servers.

pub mod acl;
pub mod audit;
pub mod backup;
pub mod ca;
pub mod federation;
pub mod import;
pub mod status;

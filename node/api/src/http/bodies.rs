//! JSON response bodies that the server writes and the command line reads. A field that the command line can do without has a
//! default, so that it also reads the responses of older and newer servers.

pub mod ca;
pub mod federation;
pub mod status;

//! The code that the APIs of servers and agents share, so that both accept the same requests and respond alike.
//!
//! [`serve`] runs a listener's connections, [`request`] parses and checks a request, and [`response`] and [`error`] encode
//! the result. [`forwarding`] passes a request on to a server.

pub mod agent_self;
pub mod authorize;
pub mod catalog_fields;
pub mod consul_metrics;
pub mod error;
pub mod forwarding;
pub mod grpc;
pub mod leaf;
pub mod listen;
pub mod monitoring;
pub mod paths;
pub mod request;
pub mod response;
pub mod roots;
pub mod rpcs;
pub mod serial_number;
pub mod serve;
pub mod unsupported;

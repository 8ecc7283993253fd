//! The client side of enrollment with a one-time token. Servers and secondary datacenters join with the same token
//! format and the same first connection as agents.

pub mod agent_token;
pub mod first_contact;
pub mod token_format;

//! Forwards HTTP requests from agents to servers, and between servers.

pub mod buffered;
pub mod message;
pub mod permits;

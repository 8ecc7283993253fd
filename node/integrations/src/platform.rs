//! The platforms that say who a workload is, as this server asks them.

pub mod api;
pub mod kubernetes;
pub mod remote;

//! The commands for the credentials of workloads: certificates, their DNS names, JWT-SVIDs and trust bundles.

pub(crate) mod acme;
pub(crate) mod bundle;
pub mod issuance;
pub(crate) mod jwt;
pub mod leaf;
pub(crate) mod service;

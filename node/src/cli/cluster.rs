//! The commands that operate datacenters: status, servers, upgrades, federation, backups and imports.

pub mod clock;
pub mod federation;
pub(crate) mod import;
pub mod members;
pub mod snapshot;
pub mod status;
pub mod token;
pub mod upgrade;

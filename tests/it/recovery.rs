//! Backups, the loss of servers or datacenters, and data directories that are old or from an earlier release.

pub(crate) mod backups;
mod lost_volume;
pub(crate) mod old_copies;
mod recovery_key;
mod released_data;
mod survivor;

//! Backups, the loss of servers or datacenters, and data directories that are old or from an earlier release.

mod backups;
mod lost_volume;
mod old_copies;
mod recovery_key;
mod released_data;
mod survivor;

//! The data directory of a simulated server, stored on a simulated disk that survives restarts.

use std::{io, sync::Arc};

use carrack_base::{
    data_directory::{AuditFiles, StorageBackend},
    keys::store::{KeyStore, KeyStoreError},
};
use carrack_ports::Files;

use crate::disk::Disk;

/// A data directory on a simulated disk.
pub struct DiskDataDirectory(pub Disk);

impl StorageBackend for DiskDataDirectory {
    fn files(&self) -> Arc<dyn Files> {
        self.0.files("root")
    }

    fn keys(&self) -> Result<Arc<dyn KeyStore>, KeyStoreError> {
        Ok(self.0.keys())
    }

    fn snapshots(&self) -> io::Result<Arc<dyn Files>> {
        Ok(self.0.files("snapshots"))
    }

    fn audit(&self) -> Arc<dyn AuditFiles> {
        self.0.audit_files()
    }

    fn has_entries(&self, part: &str) -> io::Result<bool> {
        Ok(self.0.is_filled(part))
    }
}

//! Extracts the written bytes from a disk event, for the invariants that search them for secrets.

use std::sync::Arc;

use crate::disk::DiskEvent;

/// Bytes that were written to a disk, with a description of their location.
#[derive(Clone, Debug)]
pub(super) struct WrittenBytes {
    /// Where.
    pub(super) what: String,
    /// The bytes.
    pub(super) bytes: Arc<[u8]>,
}

/// The bytes that an event has put on a host's disk, beside its key store.
pub(super) fn written(host: &str, event: &DiskEvent) -> Option<WrittenBytes> {
    let (what, bytes) = match event {
        DiskEvent::Appended { index, bytes } => (format!("entry {index} in the log of {host}"), bytes),
        DiskEvent::Put { slot, bytes } => (format!("the record {} of {host}", slot.name()), bytes),
        DiskEvent::FileReplaced { area, name, bytes, .. } => (format!("the file {area}/{name} of {host}"), bytes),
        _ => return None,
    };
    Some(WrittenBytes { what, bytes: bytes.clone() })
}

//! Extracts the written bytes from a disk event, for the invariants that search them for secrets.

use std::sync::Arc;

use crate::disk::DiskEvent;

/// Bytes that were written to a disk, with a description of their location.
#[derive(Clone, Debug)]
pub(super) struct WrittenBytes {
    /// The location of the write, for violation messages.
    pub(super) what: String,
    /// The written data.
    pub(super) bytes: Arc<[u8]>,
}

/// Returns the bytes that an event wrote to a host's disk, unless they went to the key store.
pub(super) fn written(host: &str, event: &DiskEvent) -> Option<WrittenBytes> {
    let (what, bytes) = match event {
        DiskEvent::Appended { index, bytes } => (format!("entry {index} in the log of {host}"), bytes),
        DiskEvent::Put { slot, bytes } => (format!("the record {} of {host}", slot.name()), bytes),
        DiskEvent::FileReplaced { area, name, bytes, .. } => (format!("the file {area}/{name} of {host}"), bytes),
        _ => return None,
    };
    Some(WrittenBytes { what, bytes: bytes.clone() })
}

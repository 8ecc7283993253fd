//! Filters a stream of writes down to the bytes that may contain a secret, including a secret that is split across
//! writes.

use bytes::Bytes;

use super::{registry::KeyRegistry, search::ANCHOR_BYTES};

/// The number of trailing bytes to keep after a possible match. A secret that is split across writes is found only if
/// its encoding fits in this size.
const SPLIT_BYTES_MAX: usize = 1024;

/// A filter that selects the writes on one connection that may contain a secret.
pub struct SecretPrefilter {
    keys: KeyRegistry,
    buffer: Vec<u8>,
}

impl SecretPrefilter {
    /// Creates a filter for the secrets in `keys`.
    pub fn new(keys: KeyRegistry) -> Self {
        Self { keys, buffer: Vec::new() }
    }

    /// Processes the next write. If it may contain a secret, returns it preceded by the tail of the earlier writes.
    pub fn take(&mut self, written: &[u8]) -> Option<Bytes> {
        self.buffer.extend_from_slice(written);
        let suspect = self.keys.has_anchor(&self.buffer).then(|| Bytes::copy_from_slice(&self.buffer));

        let keep = if suspect.is_some() { SPLIT_BYTES_MAX } else { ANCHOR_BYTES - 1 };
        self.buffer.drain(..self.buffer.len().saturating_sub(keep));
        suspect
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::registry::{Secret, SecretOwner};

    #[test]
    fn a_secret_is_found_however_writes_split_it() {
        let keys = KeyRegistry::default();
        let secret = b"the private key of server number 1";
        keys.note(&SecretOwner::Pool, "a key", [Secret::new("scalar", secret)]);

        for form in [secret.to_vec(), format!("{secret:?}").into_bytes()] {
            let stream = [b"what comes before ", &form[..], b" and behind"].concat();
            for size in 1..=stream.len() {
                let mut filter = SecretPrefilter::new(keys.clone());
                assert_eq!(filter.take(b"nothing secret"), None);
                let mut suspects = stream.chunks(size).filter_map(|written| filter.take(written));
                assert!(suspects.any(|bytes| keys.search(&bytes).len() == 1), "writes of {size} bytes");
            }
        }
    }
}

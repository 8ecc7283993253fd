//! Digests of the whole replicated state. Replicas that have applied the same log entries have the same digest, whether
//! they replayed the log or installed a snapshot.

use carrack_authority::{State, id::Digest};
use sha2::{Digest as _, Sha256};

use super::envelope::{EncodeError, Kind, Schema, encode_with};

/// Returns the SHA-256 hash of all state records. Each record is encoded as in a snapshot, with the schema of the
/// state's feature level.
pub fn state_digest(state: &State) -> Result<Digest, EncodeError> {
    let schema = Schema::for_level(state.cluster().feature_level());
    let mut hash = Sha256::new();
    let mut bytes = Vec::new();

    for record in state.to_records() {
        bytes.clear();
        encode_with(&mut bytes, Kind::SnapshotRecords, schema, &[record])?;
        hash.update(&bytes);
    }

    Ok(Digest(hash.finalize().into()))
}

/// Returns a state digest that is cheap to compute even with many certificates, and independent of the order in which a
/// release lists the records.
///
/// Issuance records are skipped. The head of the issuance log's hash chain covers every recorded certificate, and a
/// count covers the unexpired ones.
pub fn summary_digest(state: &State) -> Result<Digest, EncodeError> {
    let schema = Schema::for_level(state.cluster().feature_level());
    let mut sum = UnorderedDigest::default();
    let mut bytes = Vec::new();

    sum.add(&state.issuance().log().unexpired().to_le_bytes());
    for record in state.to_records_with_issuances_after(u64::MAX) {
        bytes.clear();
        encode_with(&mut bytes, Kind::SnapshotRecords, schema, &record)?;
        sum.add(&bytes);
    }

    Ok(sum.digest())
}

/// An order-independent digest of a set of values: the sum of their SHA-256 hashes.
#[derive(Default)]
pub(crate) struct UnorderedDigest([u64; 4]);

impl UnorderedDigest {
    pub(crate) fn add(&mut self, value: &[u8]) {
        for (part, hash) in self.0.iter_mut().zip(Digest::sha256(value).0.chunks_exact(8)) {
            *part = part.wrapping_add(u64::from_le_bytes(hash.try_into().expect("each chunk is eight bytes long")));
        }
    }

    pub(crate) fn digest(&self) -> Digest {
        let mut digest = [0; 32];
        digest.chunks_exact_mut(8).zip(self.0).for_each(|(chunk, part)| chunk.copy_from_slice(&part.to_le_bytes()));
        Digest(digest)
    }
}

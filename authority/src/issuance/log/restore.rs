//! Restores the issuance log from a snapshot. The order of the records is checked as they arrive. The hash chain and
//! the large indexes are left to [`RestoreJob`](super::RestoreJob)s.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::IssuanceLog;
use crate::{
    id::{Digest, Serial},
    issuance::{
        keys::RecordKey,
        record::{Holder, IssuanceRecord},
    },
    spiffe::Identity,
    x509::leaf_name::LeafName,
};

/// An inconsistency in an issuance record restored from a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadIssuance {
    /// The record's sequence number exceeds the length of the issuance log.
    #[error("issuance record {sequence} is beyond the end of the issuance log, which has length {length}")]
    PastEnd { sequence: u64, length: u64 },
    /// The record's sequence number is not greater than that of the previous record.
    #[error("issuance record {sequence} is out of order: it comes after record {former}")]
    OutOfOrder {
        sequence: u64,
        /// The sequence number of the previous record.
        former: u64,
    },
    /// Two records have the same serial number.
    #[error("issuance records {former} and {sequence} have the same serial number {serial}")]
    DuplicateSerial {
        serial: Serial,
        sequence: u64,
        /// The sequence number of the earlier record.
        former: u64,
    },
    /// The record's hash does not match its content and the previous hash.
    #[error(
        "issuance record {sequence} breaks the hash chain: the stored hash is {found}, but the computed hash is \
         {computed}"
    )]
    BrokenChain { sequence: u64, found: Digest, computed: Digest },
    /// The record is superseded by an impossible sequence number, or another current record has the same holder and
    /// identity.
    #[error("issuance records {sequence} and {other} are inconsistent about which one supersedes the other")]
    BadSuccession { sequence: u64, other: u64 },
}

/// The holders and identities of the restored records, by fingerprint, so that equal values share memory.
#[derive(Default)]
pub(crate) struct InternedKeys {
    holders: BTreeMap<u32, Arc<Holder>>,
    identities: BTreeMap<u32, Arc<Identity>>,
}

impl IssuanceLog {
    /// Restores one record. Records must arrive in ascending order. Lookups by key do not find the record until
    /// [`Self::finish_restore`] has run.
    pub(crate) fn restore(&mut self, mut record: IssuanceRecord, keys: &mut InternedKeys) -> Result<(), BadIssuance> {
        self.check_position(&record)?;
        self.check_successor(&record)?;

        self.share_names(&mut record.issuance.identity);
        intern(&mut keys.identities, &mut record.issuance.identity);
        intern(&mut keys.holders, &mut record.issuance.holder);

        self.store(record);
        Ok(())
    }

    /// Restores a leaf's DNS names from a snapshot, before the leaf's record. Returns whether the leaf already had
    /// names.
    pub(crate) fn restore_names(&mut self, sequence: u64, names: BTreeSet<LeafName>) -> bool {
        self.names.insert(sequence, Arc::new(names)).is_some()
    }

    /// Returns the sequence number of a leaf that has DNS names but no record, if there is one.
    pub(crate) fn names_without_record(&self) -> Option<u64> {
        self.names.keys().copied().find(|sequence| self.records.find(*sequence).is_none())
    }

    fn check_position(&self, record: &IssuanceRecord) -> Result<(), BadIssuance> {
        let sequence = record.sequence;
        let length = self.length;
        if sequence > length {
            return Err(BadIssuance::PastEnd { sequence, length });
        }

        let former = self.records.last().map_or(0, |last| last.sequence);
        if sequence <= former {
            return Err(BadIssuance::OutOfOrder { sequence, former });
        }
        Ok(())
    }

    fn check_successor(&self, record: &IssuanceRecord) -> Result<(), BadIssuance> {
        let sequence = record.sequence;
        let impossible = record.successor().filter(|successor| *successor <= sequence || *successor > self.length);
        impossible.map_or(Ok(()), |other| Err(BadIssuance::BadSuccession { sequence, other }))
    }
}

/// Replaces `key` with an equal key of an earlier record. A key whose fingerprint collides keeps its own allocation.
fn intern<K: RecordKey>(interned: &mut BTreeMap<u32, K>, key: &mut K) {
    let first = interned.entry(key.fingerprint()).or_insert_with(|| key.clone());
    if first == key {
        key.clone_from(first);
    }
}

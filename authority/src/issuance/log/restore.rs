//! Restores the issuance log from a snapshot. Each record is verified as it arrives, and the large indexes are built
//! after the last one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::IssuanceLog;
use crate::{
    id::{Digest, Serial},
    issuance::{
        chain::{EMPTY_HEAD, link},
        index::{RecordIndex, RepeatedKey},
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
    /// [`Self::build_indexes`] has run.
    pub(crate) fn restore(&mut self, mut record: IssuanceRecord, keys: &mut InternedKeys) -> Result<(), BadIssuance> {
        self.check_position(&record)?;
        self.check_hash(&record)?;
        self.check_successor(&record)?;

        self.share_names(&mut record.issuance.identity);
        intern(&mut keys.identities, &mut record.issuance.identity);
        intern(&mut keys.holders, &mut record.issuance.holder);

        self.store(record);
        Ok(())
    }

    /// Indexes the restored records, and checks the keys that must be unique.
    pub(crate) fn build_indexes(&mut self) -> Result<(), BadIssuance> {
        let records = &self.records;
        let is_current = |record: &IssuanceRecord| record.superseded_by.is_none();

        self.by_serial = RecordIndex::from_records(records, |_| true);
        if let Some(RepeatedKey { key, former, sequence }) = self.by_serial.first_repeated_key(records) {
            return Err(BadIssuance::DuplicateSerial { serial: key, sequence, former });
        }

        self.current = RecordIndex::from_records(records, is_current);
        if let Some(RepeatedKey { former, sequence, .. }) = self.current.first_repeated_key(records) {
            return Err(BadIssuance::BadSuccession { sequence, other: former });
        }

        self.by_identity = RecordIndex::from_records(records, |_| true);
        self.by_grant = RecordIndex::from_records(records, |_| true);
        self.by_agent = RecordIndex::from_records(records, is_current);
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

    /// Verifies a record's hash if the previous hash is known, which is true of the first record and of any record that
    /// directly follows its predecessor.
    fn check_hash(&self, record: &IssuanceRecord) -> Result<(), BadIssuance> {
        let IssuanceRecord { issuance, sequence, recorded_at, index, hash: found, .. } = record;
        let sequence = *sequence;
        let found = *found;

        let previous_hash = match self.records.last() {
            _ if sequence == 1 => Some(EMPTY_HEAD),
            Some(last) if last.sequence + 1 == sequence => Some(last.hash),
            _ => None,
        };
        let no_names = BTreeSet::new();
        let names = self.names_of(sequence).unwrap_or(&no_names);
        let linked = previous_hash.map(|hash| link(&hash, sequence, *index, *recorded_at, issuance, names));

        let head = (sequence == self.length).then_some(self.head);
        match linked.into_iter().chain(head).find(|computed| *computed != found) {
            Some(computed) => Err(BadIssuance::BrokenChain { sequence, found, computed }),
            None => Ok(()),
        }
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

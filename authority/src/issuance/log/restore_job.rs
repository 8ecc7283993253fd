//! The slow steps of restoring the issuance log: verifying the hash chain and building the indexes. They are
//! independent of each other, so the caller may run them on several threads.

use std::{collections::BTreeSet, sync::Arc};

use super::{BadIssuance, IssuanceLog};
use crate::{
    id::Serial,
    issuance::{
        chain::{EMPTY_HEAD, link},
        index::{RecordIndex, RepeatedKey},
        keys::{AgentKey, RenewalKey},
        record::{Grant, IssuanceRecord},
    },
    spiffe::Identity,
};

/// The number of parts in which the hash chain is verified. Each part takes about as long as one index.
const CHAIN_PARTS: usize = 4;

/// One independent step of restoring the issuance log.
pub struct RestoreJob {
    log: IssuanceLog,
    step: Step,
}

enum Step {
    Chain { first_sequence: u64, records: usize },
    BySerial,
    Current,
    ByIdentity,
    ByGrant,
    ByAgent,
}

/// The result of a [`RestoreJob`].
pub struct RestoreJobResult(Result<Output, BadIssuance>);

enum Output {
    Chain { verified_records: usize },
    BySerial(RecordIndex<Serial>),
    Current(RecordIndex<RenewalKey>),
    ByIdentity(RecordIndex<Arc<Identity>>),
    ByGrant(RecordIndex<Arc<Grant>>),
    ByAgent(RecordIndex<AgentKey>),
}

const INDEX_STEPS: [Step; 5] = [Step::BySerial, Step::Current, Step::ByIdentity, Step::ByGrant, Step::ByAgent];

impl RestoreJob {
    pub fn run(self) -> RestoreJobResult {
        let log = &self.log;
        RestoreJobResult(match self.step {
            Step::Chain { first_sequence, records } => log.verify_chain(first_sequence, records),
            Step::BySerial => log.index_serials(),
            Step::Current => log.index_current(),
            Step::ByIdentity => Ok(Output::ByIdentity(RecordIndex::from_records(&log.records, |_| true))),
            Step::ByGrant => Ok(Output::ByGrant(RecordIndex::from_records(&log.records, |_| true))),
            Step::ByAgent => Ok(Output::ByAgent(RecordIndex::from_records(&log.records, is_current))),
        })
    }
}

impl IssuanceLog {
    /// Returns the jobs that remain after the last record has been restored.
    pub(crate) fn restore_jobs(&self) -> Vec<RestoreJob> {
        let records = self.records.count().div_ceil(CHAIN_PARTS).max(1);
        let first_records = self.records.after(0).step_by(records);
        let chain_steps = first_records.map(|first| Step::Chain { first_sequence: first.sequence, records });

        chain_steps.chain(INDEX_STEPS).map(|step| RestoreJob { log: self.clone(), step }).collect()
    }

    /// Stores the indexes, or returns the first error in `results`.
    ///
    /// # Panics
    /// Panics if the result of a job is missing, because the log would then be unverified.
    pub(crate) fn finish_restore(
        &mut self,
        results: impl IntoIterator<Item = RestoreJobResult>,
    ) -> Result<(), BadIssuance> {
        let mut verified = 0;
        let mut indexes = 0;
        for RestoreJobResult(result) in results {
            match result? {
                Output::Chain { verified_records } => {
                    verified += verified_records;
                    continue;
                }
                Output::BySerial(index) => self.by_serial = index,
                Output::Current(index) => self.current = index,
                Output::ByIdentity(index) => self.by_identity = index,
                Output::ByGrant(index) => self.by_grant = index,
                Output::ByAgent(index) => self.by_agent = index,
            }
            indexes += 1;
        }

        assert!(verified == self.records.count() && indexes == INDEX_STEPS.len(), "every restore job must run once");
        Ok(())
    }

    /// Each record stores its own hash, so a part of the chain can be verified without the parts before it.
    fn verify_chain(&self, first_sequence: u64, records: usize) -> Result<Output, BadIssuance> {
        let mut previous = self.records.find(first_sequence - 1);
        let mut verified_records = 0;
        for record in self.records.after(first_sequence - 1).take(records) {
            self.check_hash(record, previous)?;
            previous = Some(record);
            verified_records += 1;
        }

        Ok(Output::Chain { verified_records })
    }

    /// Verifies a record's hash if the previous hash is known, which is true of the first record and of any record that
    /// directly follows its predecessor.
    fn check_hash(&self, record: &IssuanceRecord, previous: Option<&IssuanceRecord>) -> Result<(), BadIssuance> {
        let IssuanceRecord { issuance, sequence, recorded_at, index, hash: found, .. } = record;
        let sequence = *sequence;
        let found = *found;

        let previous_hash = match previous {
            _ if sequence == 1 => Some(EMPTY_HEAD),
            Some(previous) if previous.sequence + 1 == sequence => Some(previous.hash),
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

    fn index_serials(&self) -> Result<Output, BadIssuance> {
        let index = RecordIndex::from_records(&self.records, |_| true);
        if let Some(RepeatedKey { key, former, sequence }) = index.first_repeated_key(&self.records) {
            return Err(BadIssuance::DuplicateSerial { serial: key, sequence, former });
        }
        Ok(Output::BySerial(index))
    }

    fn index_current(&self) -> Result<Output, BadIssuance> {
        let index = RecordIndex::from_records(&self.records, is_current);
        if let Some(RepeatedKey { former, sequence, .. }) = index.first_repeated_key(&self.records) {
            return Err(BadIssuance::BadSuccession { sequence, other: former });
        }
        Ok(Output::Current(index))
    }
}

const fn is_current(record: &IssuanceRecord) -> bool {
    record.superseded_by.is_none()
}

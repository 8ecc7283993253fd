//! Aggregates denied and failed requests, so that a flood costs a bounded amount of memory and disk space.

use std::{collections::BTreeMap, mem, time::Duration};

use carrack_authority::{
    audit::{Actor, Origin},
    id::RequestId,
    time::Timestamp,
};
use tokio::time::Instant;

use super::record::{LogName, Record};

/// The first occurrence in a window gets its own record. One more record counts the repetitions when the window ends.
pub(super) const WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of distinct refusals in one window. Further ones are counted only by action and outcome.
pub(super) const DISTINCT_MAX: usize = 128;
const REASON_BYTES_MAX: usize = 512;

/// The origin without its request ID, the outcome and the reason.
type Key = (Origin, &'static str, String);

#[derive(Default)]
pub(super) struct Refusals {
    /// The refusals of the current window, each with the record of its repetitions.
    seen: BTreeMap<Key, Option<Record>>,
    first_occurrences: Vec<Record>,
    window_end: Option<Instant>,
}

impl Refusals {
    pub(super) fn add(&mut self, origin: Origin, outcome: &'static str, reason: &str, time: Timestamp) {
        self.window_end.get_or_insert_with(|| Instant::now() + WINDOW);

        let request = origin.request;
        let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
        let mut key = (Origin { request: RequestId([0; 12]), ..origin }, outcome, reason);
        let is_overflow = self.seen.len() >= DISTINCT_MAX && !self.seen.contains_key(&key);
        if is_overflow {
            let origin = Origin { target: Some("*".into()), actor: Actor::Unknown, address: None, via: None, ..key.0 };
            key = (origin, outcome, "too many different requests to record each of them".into());
        }

        let record = Record {
            log: LogName::Denials,
            is_delegated: false,
            request_id: Some(request.to_string()),
            reason: Some(key.2.clone()),
            count: Some(1),
            ..Record::for_request(&key.0, outcome, time)
        };

        if !is_overflow && !self.seen.contains_key(&key) {
            self.seen.insert(key, None);
            return self.first_occurrences.push(record);
        }

        let repetitions = self.seen.entry(key).or_default();
        let count = repetitions.as_ref().and_then(|record| record.count).unwrap_or(0) + 1;
        *repetitions = Some(Record { count: Some(count), ..record });
    }

    pub(super) fn take_first_occurrences(&mut self) -> Vec<Record> {
        mem::take(&mut self.first_occurrences)
    }

    /// Returns the first occurrences, and the repetitions if the window has ended.
    pub(super) fn take_due(&mut self) -> Vec<Record> {
        if self.window_end.is_some_and(|end| end <= Instant::now()) {
            self.take_all()
        } else {
            self.take_first_occurrences()
        }
    }

    /// Ends the window, and returns all of its unwritten records.
    pub(super) fn take_all(&mut self) -> Vec<Record> {
        let Self { seen, first_occurrences: mut records, .. } = mem::take(self);
        records.extend(seen.into_values().flatten());
        records.sort_by_key(|record| record.time);
        records
    }
}

//! The counts of one pair over time: short slots for the current window, and one slot per minute for the history.

use std::{collections::VecDeque, time::Duration};

use carrack_authority::{spiffe::Name, time::Timestamp};
use carrack_base::{
    limits::{CounterPermit, FairPermit},
    live_traffic::{Counts, Pair, REPORT_INTERVAL},
};
use carrack_proto::traffic;

/// A multiple of the report interval, so that it has the same number of reports from each agent at any time.
pub(crate) const WINDOW: Duration = Duration::from_secs(30);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const MINUTES: usize = 15;
pub(crate) const HISTORY: Duration = Duration::from_secs(MINUTES as u64 * MINUTE.as_secs());

const SLOT_SECONDS: u64 = 2;
const WINDOW_SLOTS: u64 = WINDOW.as_secs() / SLOT_SECONDS;
const REPORT_SLOTS: u64 = REPORT_INTERVAL.as_secs() / SLOT_SECONDS;

pub(super) struct Series {
    slots: Slots,
    minutes: Slots,
    first_slot: u64,
    last_agent: Name,
    last_report_at: Timestamp,
    _permits: (CounterPermit<Name>, FairPermit<Name>),
}

/// The periods that have a report, by their number since the epoch, in order.
#[derive(Default)]
struct Slots(VecDeque<(u64, Counts)>);

impl Slots {
    /// Keeps the `length` periods up to `number`. Later ones exist only if the cluster time has moved back.
    fn retain(&mut self, number: u64, length: u64) {
        self.0.retain(|(known, _)| *known <= number && number - known < length);
    }

    fn add(&mut self, number: u64, counts: &Counts) {
        match self.0.binary_search_by_key(&number, |(known, _)| *known) {
            Ok(index) => self.0[index].1.add(counts),
            Err(index) => self.0.insert(index, (number, *counts)),
        }
    }

    /// Returns each slot that is less than `length` periods before `number`, with that distance.
    fn recent(&self, number: u64, length: u64) -> impl DoubleEndedIterator<Item = (u64, &Counts)> {
        let with_distance =
            self.0.iter().filter_map(move |(known, counts)| Some((number.checked_sub(*known)?, counts)));
        with_distance.filter(move |(distance, _)| *distance < length)
    }
}

impl Series {
    pub(super) fn new(agent: &Name, permits: (CounterPermit<Name>, FairPermit<Name>)) -> Self {
        let (slots, minutes) = Default::default();
        Self {
            slots,
            minutes,
            first_slot: u64::MAX,
            last_agent: agent.clone(),
            last_report_at: Timestamp::EPOCH,
            _permits: permits,
        }
    }

    pub(super) fn add(&mut self, counts: &Counts, agent: &Name, now: Timestamp) {
        self.last_agent.clone_from(agent);
        self.last_report_at = now;

        // The running slot is not part of the window yet.
        let slot = now.seconds() / SLOT_SECONDS;
        self.slots.retain(slot, WINDOW_SLOTS + 1);
        self.slots.add(slot, counts);
        self.first_slot = self.first_slot.min(slot);

        let minute = now.seconds() / MINUTE.as_secs();
        self.minutes.retain(minute, MINUTES as u64);
        self.minutes.add(minute, counts);

        let gap_start = now.seconds().saturating_sub(counts.gap_seconds.into()) / MINUTE.as_secs();
        for earlier in gap_start.max((minute + 1).saturating_sub(MINUTES as u64))..minute {
            self.minutes.add(earlier, &Counts::for_gap(MINUTE));
        }
    }

    pub(super) fn is_current(&self, now: Timestamp) -> bool {
        now.since(self.last_report_at).max(self.last_report_at.since(now)) < HISTORY
    }

    /// Returns `None` if the pair has no report in the history, or only one that has just arrived.
    pub(super) fn to_wire(&self, pair: &Pair, now: Timestamp) -> Option<traffic::Series> {
        let last_complete = (now.seconds() / SLOT_SECONDS).saturating_sub(1);
        let minutes = Vec::from_iter(self.minutes.recent(now.seconds() / MINUTE.as_secs(), MINUTES as u64));

        // A pair whose only report is in the running slot would be shown as idle, although its traffic has just started.
        if minutes.is_empty() || self.first_slot > last_complete {
            return None;
        }

        let mut window = Counts::default();
        let mut report_ages = Vec::new();
        for (distance, counts) in self.slots.recent(last_complete, WINDOW_SLOTS) {
            let mut counts = *counts;

            // Each agent reports its open connections once per interval.
            if distance >= REPORT_SLOTS {
                counts.open = 0;
            }
            window.add(&counts);
            report_ages.push(distance * SLOT_SECONDS);
        }

        let to_wire = |(distance, counts): (u64, &Counts)| (distance, counts.without_latencies().to_wire());
        Some(traffic::Series {
            pair: Some(pair.to_wire()),
            window: Some(window.to_wire()),
            report_ages,
            minutes: minutes.into_iter().map(to_wire).collect(),
            last_agent: self.last_agent.to_string(),
            last_report_ms: self.last_report_at.0,
        })
    }
}

//! Counts the denials of the last hour per minute, in memory.

use std::collections::BTreeMap;

use carrack_authority::time::Timestamp;
use parking_lot::Mutex;

pub const MINUTES: usize = 60;

/// Returns how many whole minutes of the clock `time` is before `now`, if it is within the last hour.
pub fn minutes_ago(time: Timestamp, now: Timestamp) -> Option<usize> {
    let minutes = (now.seconds() / 60).checked_sub(time.seconds() / 60)?;
    usize::try_from(minutes).ok().filter(|minutes| *minutes < MINUTES)
}

/// The number of denials of one kind, by the start of their minute.
#[derive(Default)]
pub struct DenialHistory(Mutex<BTreeMap<Timestamp, u64>>);

impl DenialHistory {
    pub fn add(&self, count: u64, now: Timestamp) {
        let mut minutes = self.0.lock();
        let minute = Timestamp::from_seconds(now.seconds() / 60 * 60);
        if !minutes.contains_key(&minute) {
            minutes.retain(|start, _| minutes_ago(*start, now).is_some());
        }

        let total = minutes.entry(minute).or_default();
        *total = total.saturating_add(count);
    }

    /// Returns one count per minute, oldest first. The last minute is still in progress.
    pub fn last_hour(&self, now: Timestamp) -> Vec<u64> {
        per_minute(self.0.lock().iter().map(|(start, count)| (*start, *count)), now)
    }
}

/// Sums up counts for each minute of the last hour, oldest first.
pub fn per_minute(counts: impl Iterator<Item = (Timestamp, u64)>, now: Timestamp) -> Vec<u64> {
    let mut minutes = vec![0; MINUTES];
    for (time, count) in counts {
        if let Some(ago) = minutes_ago(time, now) {
            minutes[MINUTES - 1 - ago] += count;
        }
    }
    minutes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_hour_is_kept() {
        let history = DenialHistory::default();
        let at = |minute: u64| Timestamp::from_seconds(minute * 60 + 30);

        (0..200).flat_map(|minute| [minute; 2]).for_each(|minute| history.add(minute, at(minute)));

        assert_eq!(history.0.lock().len(), MINUTES);
        let counts = history.last_hour(at(200));
        assert_eq!([counts[0], counts[58], counts[59]], [282, 398, 0]);
    }
}

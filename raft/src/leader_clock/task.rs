//! The task that drives the leader clock. It starts the clock when this server becomes the leader, keeps it close to
//! the voters' clocks, and advances cluster time while the log is idle.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    command::{Entry, Proposal},
    id::NodeId,
    time::Timestamp,
};
use carrack_proto::stored::{self, Kind, Schema};
use openraft::raft::ClientWriteResult;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, sleep_until},
};

use super::{
    CLOCK_SKEW_MAX, LeaderClock, RunningClock,
    median::{ClockReadings, time_difference},
    voters::VoterClockPoller,
};
use crate::{
    applied::StatePublisher,
    replica::Raft,
    status::{Leadership, Role},
    type_config::{Commands, Completion, LeaderId, TypeConfig},
};

/// Maximum time between log entries. An idle leader then commits an empty entry to advance cluster time.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Delay before a new leader polls the voters' clocks again after a majority failed to respond.
const POLL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The background task that drives the leader clock.
pub(crate) struct ClockTask {
    pub(crate) me: NodeId,
    pub(crate) clock: Arc<LeaderClock>,
    pub(crate) raft: Raft,
    pub(crate) voters: VoterClockPoller,
    pub(crate) published: Arc<StatePublisher>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// Interval between polls of the voters' clocks.
    pub(crate) poll_interval: Duration,
    /// Minimum time that a server stays leader before it transfers leadership because of clock skew.
    pub(crate) lead_at_least: Duration,
}

/// The reason why the leader clock stopped running.
enum ClockStopReason {
    /// Another server is the leader, or a new term has begun.
    LeadershipLost,
    /// The leader clock must restart from a new median of the voters' wall clocks.
    Restart,
}

impl ClockTask {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        loop {
            let is_leader = |leadership: &Leadership| leadership.role == Role::Leader;
            let Ok(term) = self.leadership.wait_for(is_leader).await.map(|leadership| leadership.term) else { return };

            let mut leadership_changes = self.leadership.clone();
            tokio::select! {
                biased;
                term_ended = leadership_changes.wait_for(|current| current.role != Role::Leader || current.term != term) => {
                    let has_stopped = term_ended.is_err();
                    self.clock.stop();
                    if has_stopped {
                        return;
                    }
                }
                () = self.lead(term) => self.clock.stop(),
            }
        }
    }

    /// Drives the clock for one term as leader. Returns only when openraft rejects a write.
    async fn lead(&self, term: u64) {
        let leader = LeaderId { term, node_id: self.me.0 };
        loop {
            let Some((first, proposals)) = self.first_stamp().await else { return };
            let since = Instant::now();
            if !self.write(leader, first, proposals).await {
                // The term is over, or openraft does not consider it started yet. Retry to find out which.
                sleep(POLL_RETRY_DELAY).await;
                continue;
            }

            self.clock.start(RunningClock::begin(leader, self.start_time(first, since), Instant::now()));
            match self.maintain(leader).await {
                ClockStopReason::LeadershipLost => return,
                ClockStopReason::Restart => self.clock.stop(),
            }
        }
    }

    /// Returns the time at which to start the leader clock: the leader's first timestamp `first` plus the time elapsed
    /// since `since`, but no earlier than the last applied entry.
    ///
    /// A new leader may have chosen `first` before it had applied its whole log. The log is fully applied when this
    /// function is called.
    fn start_time(&self, first: Timestamp, since: Instant) -> Timestamp {
        first.plus(since.elapsed()).max(self.last_applied_stamp())
    }

    /// Returns a new leader's first timestamp: the lower median of a majority's clocks, but no earlier than the last
    /// applied entry. Also returns the proposal, if any, that records the resulting clock offset.
    async fn first_stamp(&self) -> Option<(Timestamp, Vec<Proposal>)> {
        loop {
            if let Some(median) = self.poll_clocks().await.lower_median() {
                let first = median.max(self.last_applied_stamp());
                return Some((first, self.offset_proposals(first, median)));
            }
            if self.leadership.has_changed().is_err() {
                return None;
            }
            sleep(POLL_RETRY_DELAY).await;
        }
    }

    /// Advances cluster time and keeps the leader clock close to the median of the voters' clocks, until leadership is
    /// lost or the clock must restart.
    async fn maintain(&self, leader: LeaderId) -> ClockStopReason {
        let started = Instant::now();
        let mut poll_at = started + self.poll_interval;
        loop {
            let idle_at = self.published.current().published_at + IDLE_MAX;
            sleep_until(idle_at.min(poll_at)).await;

            let is_idle = self.published.current().published_at + IDLE_MAX <= Instant::now();
            if is_idle && !self.write_stamp(leader, |_| Vec::new()).await {
                return ClockStopReason::LeadershipLost;
            }

            if poll_at <= Instant::now() {
                let readings = self.poll_clocks().await;
                poll_at = Instant::now() + self.poll_interval;
                if self.slew_and_check_skew(&readings) && started.elapsed() >= self.lead_at_least {
                    return self.transfer_leadership(&readings).await;
                }

                let Some(median) = readings.lower_median() else { continue };
                let offset_changed =
                    self.clock.stamp().is_some_and(|(_, stamp)| !self.offset_proposals(stamp, median).is_empty());
                if offset_changed && !self.write_stamp(leader, |stamp| self.offset_proposals(stamp, median)).await {
                    return ClockStopReason::LeadershipLost;
                }
            }
        }
    }

    async fn write_stamp(&self, leader: LeaderId, proposals_at: impl Fn(Timestamp) -> Vec<Proposal>) -> bool {
        match self.clock.stamp() {
            Some((_, stamp)) => self.write(leader, stamp, proposals_at(stamp)).await,
            None => false,
        }
    }

    /// Slews the clock toward the median. Returns `true` if leadership should be transferred, because no majority of
    /// clocks is close to the leader clock and a new leader would start closer. A transfer does not help if the log
    /// itself is ahead of every clock.
    fn slew_and_check_skew(&self, readings: &ClockReadings) -> bool {
        let (Some(median), Some((_, stamp))) = (readings.lower_median(), self.clock.stamp()) else { return false };
        let has_majority = readings.has_majority_near(stamp, CLOCK_SKEW_MAX);
        self.clock.slew_toward(median, has_majority);
        if has_majority {
            return false;
        }

        tracing::warn!(%stamp, %median, "no majority of the servers' clocks is within 5 s of cluster time");
        // A new leader would start no earlier than the log's last timestamp. That timestamp lags by up to `IDLE_MAX`,
        // which must not cause repeated leadership transfers.
        median >= self.last_applied_stamp() && time_difference(median, stamp) > CLOCK_SKEW_MAX
    }

    async fn transfer_leadership(&self, readings: &ClockReadings) -> ClockStopReason {
        let Some(median) = readings.lower_median() else { return ClockStopReason::Restart };
        let successor = readings.near(median, CLOCK_SKEW_MAX).find(|node| *node != self.me.0);
        let Some(successor) = successor else { return ClockStopReason::Restart };

        tracing::warn!(
            successor,
            "transferring leadership: this leader's timestamps disagree with the clocks of a majority of the servers"
        );
        match self.raft.trigger().transfer_leader(successor).await {
            Ok(()) => sleep(self.lead_at_least).await,
            Err(error) => tracing::warn!(%error, "openraft has stopped"),
        }
        // This task is still running, so no other server took over.
        ClockStopReason::Restart
    }

    /// Commits an entry that carries the timestamp `stamp` and any clock offset proposals. Returns `true` on success.
    async fn write(&self, leader: LeaderId, stamp: Timestamp, proposals: Vec<Proposal>) -> bool {
        let level = self.published.current().state.cluster().feature_level();
        let entry = Entry { stamp, proposals };
        let bytes = stored::encode(Kind::Commands, Schema::for_level(level), &entry)
            .expect("an entry with at most one command is below the size limit");

        let (done, written) = oneshot::channel();
        let completion = Completion::new(move |result: ClientWriteResult<TypeConfig>| {
            // The receiving task may have been cancelled.
            let _ = done.send(result.is_ok());
        });

        let sent = self.raft.write(Commands(bytes.into())).with_leader(leader).responder(completion).await;
        sent.is_ok() && written.await.unwrap_or(false)
    }

    /// Polls the voters' wall clocks and converts the readings to entry timestamps.
    async fn poll_clocks(&self) -> ClockReadings {
        let readings = self.voters.read_clocks().await;
        let applied = self.published.current();
        readings.map(|clock| applied.state.cluster().clock().to_entry_stamp(clock))
    }

    /// Returns the cluster time of the applied state, converted to an entry timestamp.
    fn last_applied_stamp(&self) -> Timestamp {
        let state = &self.published.current().state;
        state.cluster().clock().to_entry_stamp(state.now())
    }

    /// Returns a proposal that records how far the log timestamp `stamp` is ahead of `median`, the median of the
    /// voters' clocks. Returns no proposal if the offset in the replicated state is up to date.
    fn offset_proposals(&self, stamp: Timestamp, median: Timestamp) -> Vec<Proposal> {
        let update = self.published.current().state.cluster().clock_skew_update(stamp.since(median));
        update.map(|command| Proposal { proposer: self.me, command }).into_iter().collect()
    }
}

//! The task that starts the clock when this server begins to lead, keeps it near the others' clocks, and keeps the log's time
//! going when nothing else is written.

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
    AGREEMENT, LeaderClock, Ticking,
    median::{Readings, distance_of},
    voters::Voters,
};
use crate::{
    applied::Published,
    replica::Raft,
    status::{Leadership, Role},
    type_config::{Commands, Completion, LeaderId, TypeConfig},
};

/// The log's time moves at least this often.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// How long a new leader waits before it asks again after a majority did not answer.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// What the task works with.
pub(crate) struct ClockTask {
    pub(crate) me: NodeId,
    pub(crate) clock: Arc<LeaderClock>,
    pub(crate) raft: Raft,
    pub(crate) voters: Voters,
    pub(crate) published: Arc<Published>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// How often the other clocks are asked.
    pub(crate) ask_every: Duration,
    /// How long a leader leads at least.
    pub(crate) lead_at_least: Duration,
}

/// How a term of leading went on.
enum Next {
    /// Another one leads, or another term has begun.
    Lost,
    /// The clock begins anew.
    Restart,
}

impl ClockTask {
    /// Runs as long as the replica does.
    pub(crate) async fn run(mut self) {
        loop {
            let leading = |leadership: &Leadership| leadership.role == Role::Leader;
            let Ok(term) = self.leadership.wait_for(leading).await.map(|leadership| leadership.term) else { return };
            let mut ended = self.leadership.clone();
            tokio::select! {
                biased;
                gone = ended.wait_for(|now| now.role != Role::Leader || now.term != term) => {
                    let is_end = gone.is_err();
                    self.clock.stop();
                    if is_end {
                        return;
                    }
                }
                () = self.lead(term) => self.clock.stop(),
            }
        }
    }

    /// Leads one term; ends only when openraft refuses to write.
    async fn lead(&self, term: u64) {
        let leader = LeaderId { term, node_id: self.me.0 };
        loop {
            let Some((first, news)) = self.first_stamp().await else { return };
            let since = Instant::now();
            if !self.write(leader, first, news).await {
                // The term is over, or not yet begun in openraft's eyes: the next look decides.
                sleep(ASK_AGAIN).await;
                continue;
            }
            self.clock.start(Ticking::begin(leader, self.goes_on_from(first, since), Instant::now()));
            match self.keep(leader).await {
                Next::Lost => return,
                Next::Restart => self.clock.stop(),
            }
        }
    }

    /// The time now, when the clock showed `first` at `since`: at least that of the whole log. A server may have been elected, and may
    /// have taken its first stamp, before it had applied the end of its log; now it has.
    fn goes_on_from(&self, first: Timestamp, since: Instant) -> Timestamp {
        first.plus(since.elapsed()).max(self.stamp_of_log())
    }

    /// The lower median of a majority's clocks, but not before what this server has applied, and what is to be recorded of that.
    async fn first_stamp(&self) -> Option<(Timestamp, Vec<Proposal>)> {
        loop {
            if let Some(median) = self.ask().await.lower_median() {
                let first = median.max(self.stamp_of_log());
                return Some((first, self.news(first, median)));
            }
            if self.leadership.has_changed().is_err() {
                return None;
            }
            sleep(ASK_AGAIN).await;
        }
    }

    /// Keeps the log's time going, and near the median.
    async fn keep(&self, leader: LeaderId) -> Next {
        let started = Instant::now();
        let mut ask_at = started + self.ask_every;
        loop {
            let idle_at = self.published.current().published_at + IDLE_MAX;
            sleep_until(idle_at.min(ask_at)).await;
            let is_idle = self.published.current().published_at + IDLE_MAX <= Instant::now();
            if is_idle && !self.write_stamp(leader, |_| Vec::new()).await {
                return Next::Lost;
            }
            if ask_at <= Instant::now() {
                let readings = self.ask().await;
                ask_at = Instant::now() + self.ask_every;
                if self.steer(&readings) && started.elapsed() >= self.lead_at_least {
                    return self.hand_over(&readings).await;
                }
                let Some(median) = readings.lower_median() else { continue };
                let has_news = self.clock.stamp().is_some_and(|(_, stamp)| !self.news(stamp, median).is_empty());
                if has_news && !self.write_stamp(leader, |stamp| self.news(stamp, median)).await {
                    return Next::Lost;
                }
            }
        }
    }

    async fn write_stamp(&self, leader: LeaderId, news: impl Fn(Timestamp) -> Vec<Proposal>) -> bool {
        match self.clock.stamp() {
            Some((_, stamp)) => self.write(leader, stamp, news(stamp)).await,
            None => false,
        }
    }

    /// Slews towards the median; says whether somebody else must lead: no majority's clocks are near the stamps, and a new
    /// beginning would be nearer (it is not when the log itself is ahead of every clock).
    fn steer(&self, readings: &Readings) -> bool {
        let (Some(median), Some((_, stamp))) = (readings.lower_median(), self.clock.stamp()) else { return false };
        let has_majority = readings.has_majority_near(stamp, AGREEMENT);
        self.clock.steer(median, has_majority);
        if has_majority {
            return false;
        }
        tracing::warn!(%stamp, %median, "no majority of the servers' clocks is within 5 s of the log's time");
        // A new leader would begin at the log's last stamp. That lags by up to `IDLE_MAX`, which is no reason to hand over again and again.
        median >= self.stamp_of_log() && distance_of(median, stamp) > AGREEMENT
    }

    async fn hand_over(&self, readings: &Readings) -> Next {
        let Some(median) = readings.lower_median() else { return Next::Restart };
        let successor = readings.near(median, AGREEMENT).find(|node| *node != self.me.0);
        let Some(successor) = successor else { return Next::Restart };
        tracing::warn!(successor, "leadership is handed over: this leader's stamps are not those of a majority");
        match self.raft.trigger().transfer_leader(successor).await {
            Ok(()) => sleep(self.lead_at_least).await,
            Err(error) => tracing::warn!(%error, "openraft has stopped"),
        }
        // Still here: nobody took over.
        Next::Restart
    }

    /// Commits an entry for its stamp, with what is new of the clocks.
    async fn write(&self, leader: LeaderId, stamp: Timestamp, proposals: Vec<Proposal>) -> bool {
        let level = self.published.current().state.feature_level();
        let entry = Entry { stamp, proposals };
        let bytes =
            stored::encode(Kind::Commands, Schema::of(level), &entry).expect("an entry of one command is small");
        let (done, written) = oneshot::channel();
        let completion = Completion::new(move |result: ClientWriteResult<TypeConfig>| {
            // The task may be gone.
            let _ = done.send(result.is_ok());
        });
        let sent = self.raft.write(Commands(bytes.into())).with_leader(leader).responder(completion).await;
        sent.is_ok() && written.await.unwrap_or(false)
    }

    /// What the clocks of the voters show, as stamps.
    async fn ask(&self) -> Readings {
        let readings = self.voters.read_clocks().await;
        let applied = self.published.current();
        readings.map(|clock| applied.state.clock().stamp_of(clock))
    }

    /// The log's time as a stamp.
    fn stamp_of_log(&self) -> Timestamp {
        let state = &self.published.current().state;
        state.clock().stamp_of(state.now())
    }

    /// What the log should record of how far a stamp is ahead of the clocks.
    fn news(&self, stamp: Timestamp, median: Timestamp) -> Vec<Proposal> {
        let news = self.published.current().state.news_of_clocks(stamp.since(median));
        news.map(|command| Proposal { proposer: self.me, command }).into_iter().collect()
    }
}

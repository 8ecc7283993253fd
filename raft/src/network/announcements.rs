//! Omits the appends that only announce a commit, if the next entry follows closely and announces it too.
//!
//! With one client, these appends and their responses are half of all Raft messages. openraft has no setting against
//! them. It matches responses by log ID, so it does not miss the response to an omitted append.

use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

use crate::type_config::TypeConfig;

/// Maximum time that an announcement waits for the next append. A follower applies the entry that much later.
const HOLD_MAX: Duration = Duration::from_millis(2);
/// An announcement waits only if this many before it were closely followed by another append. Isolated writes are
/// therefore never delayed, and a client that waits for a follower to apply each of its writes rarely is.
const STREAK_MIN: u32 = 8;

type Append = AppendEntriesRequest<TypeConfig>;

/// Filters the appends of one stream after its first, which may be a heartbeat or a probe and must not wait.
///
/// The appends of a stream have one vote and consecutive entries, and their commit index never decreases. Any append
/// therefore supersedes an empty one directly before it.
pub(super) fn omit_superseded(mut appends: impl Stream<Item = Append> + Unpin) -> impl Stream<Item = Append> {
    async_stream::stream! {
        let mut streak = 0;
        let mut next = appends.next().await;

        while let Some(append) = next {
            let is_announcement = append.entries.is_empty();
            if is_announcement && streak >= STREAK_MIN {
                match timeout(HOLD_MAX, appends.next()).await {
                    Ok(Some(newer)) => {
                        next = Some(newer);
                        continue;
                    }
                    Ok(None) => {
                        yield append;
                        return;
                    }
                    Err(_) => streak = 0,
                }
            }

            let sent_at = Instant::now();
            yield append;
            next = appends.next().await;
            if is_announcement {
                streak = if sent_at.elapsed() <= HOLD_MAX { streak + 1 } else { 0 };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::time::sleep;

    use super::*;
    use crate::type_config::{Entry, LeaderId, LogId, Vote};

    const NO_PAUSE: Duration = Duration::ZERO;
    const LONG_PAUSE: Duration = Duration::from_millis(50);

    fn log_id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
    }

    /// Commits one entry after each pause. Returns the index of each announcement that is sent, with its delay.
    async fn sent_announcements(pauses: Vec<Duration>) -> Vec<(u64, Duration)> {
        let started_at = Instant::now();
        let vote = Vote::new_committed(1, 1);
        let commits = stream::iter((1..).zip(pauses.clone())).then(async |(index, pause)| {
            sleep(pause).await;

            let previous = Some(log_id(index - 1));
            let entry = Entry { log_id: log_id(index), payload: openraft::EntryPayload::Blank };
            let append = Append { vote, prev_log_id: previous, entries: vec![entry], leader_commit: previous };
            let committed = Some(log_id(index));
            let announcement = Append { vote, prev_log_id: committed, entries: Vec::new(), leader_commit: committed };
            stream::iter([append, announcement])
        });

        let sent = omit_superseded(Box::pin(commits.flatten())).map(|append| (append, started_at.elapsed()));
        let (announcements, appends): (Vec<_>, Vec<_>) =
            sent.collect::<Vec<_>>().await.into_iter().partition(|(append, _)| append.entries.is_empty());
        assert!(appends.iter().map(|(append, _)| append.entries[0].log_id.index).eq(1..=pauses.len() as u64));

        let with_delay = |(announcement, sent_after): (Append, Duration)| {
            let index = announcement.leader_commit.unwrap().index;
            let committed_after: Duration = pauses[..usize::try_from(index).unwrap()].iter().sum();
            (index, sent_after - committed_after)
        };
        announcements.into_iter().map(with_delay).collect()
    }

    fn undelayed(indexes: impl Iterator<Item = u64>) -> Vec<(u64, Duration)> {
        indexes.map(|index| (index, Duration::ZERO)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn isolated_commits_are_announced_immediately() {
        assert_eq!(sent_announcements(vec![LONG_PAUSE; 20]).await, undelayed(1..=20));
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_commit_of_a_series_is_announced_before_the_stream_ends() {
        assert_eq!(sent_announcements(vec![NO_PAUSE; 20]).await, undelayed((1..=8).chain([20])));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_delays_one_announcement_and_ends_the_series() {
        let sent = sent_announcements([&[NO_PAUSE; 20][..], &[LONG_PAUSE], &[NO_PAUSE; 3]].concat()).await;
        assert_eq!(sent, [undelayed(1..=8), vec![(20, HOLD_MAX)], undelayed(21..=24)].concat());
    }
}

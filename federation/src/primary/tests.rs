//! Tests of the primary's replication streams over an in-memory log: their messages, order and heartbeats.

mod issuers;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use carrack_authority::{
    Entry, Proposal, WatchKey,
    access::acl::{AccessorId, PolicyId, Token},
    cluster::member::Addresses,
    id::{Digest, FeatureLevel, NodeId},
    time::Timestamp,
};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::BoxStream};
use tokio::{
    sync::Notify,
    time::{timeout, timeout_at},
};
use uuid::Uuid;

use super::*;
use crate::testing::{START, bootstrap};

/// A log of one server, in memory.
struct MemoryLog {
    state: Mutex<State>,
    changed: Notify,
    is_cut_off: Mutex<bool>,
}

impl MemoryLog {
    fn bootstrapped() -> Arc<Self> {
        let log = Self { state: Mutex::default(), changed: Notify::new(), is_cut_off: Mutex::new(false) };
        log.apply(Command::Bootstrap(Box::new(bootstrap("dc1", 7))));
        log.apply(Command::BootstrapAcl { token: token(1, false), reset: None });
        Arc::new(log)
    }

    fn apply(&self, command: Command) {
        assert_eq!(self.outcome(command), Outcome::Done);
    }

    fn outcome(&self, command: Command) -> Outcome {
        let mut state = self.state.lock().unwrap();
        let entry = Entry { stamp: START, proposals: vec![Proposal { proposer: NodeId(1), command }] };
        let index = state.index() + 1;
        let mut applied = state.apply(index, &entry);

        self.changed.notify_waiters();
        applied.outcomes.remove(0)
    }
}

fn token(number: u128, is_local: bool) -> Token {
    Token {
        accessor: AccessorId(Uuid::from_u128(1 << 64 | number)),
        secret: Digest([u8::try_from(number).unwrap(); 32]),
        description: String::new(),
        policies: vec![PolicyId::GLOBAL_MANAGEMENT],
        service_identities: Vec::new(),
        node_identities: Vec::new(),
        roles: Vec::new(),
        auth_method: None,
        is_local,
        expires_at: None,
        created_at: Timestamp::EPOCH,
        created: Revision(0),
        modified: Revision(0),
    }
}

fn put(number: u128, is_local: bool) -> Command {
    Command::PutToken { expected: Revision(0), token: token(number, is_local) }
}

impl Log for MemoryLog {
    fn state(&self) -> State {
        self.state.lock().unwrap().clone()
    }

    fn cluster_time(&self) -> Timestamp {
        START
    }

    fn confirmed_state(&self, _within: Duration) -> BoxFuture<'_, Result<State, LogError>> {
        async move {
            if *self.is_cut_off.lock().unwrap() { Err(LogError("no majority".into())) } else { Ok(self.state()) }
        }
        .boxed()
    }

    fn changed(&self, after: Vec<(WatchKey, Revision)>, deadline: Instant) -> BoxFuture<'_, ()> {
        async move {
            loop {
                let woken = self.changed.notified();
                let state = self.state();
                if after.iter().any(|(key, revision)| state.modified(key) > *revision)
                    || timeout_at(deadline, woken).await.is_err()
                {
                    return;
                }
            }
        }
        .boxed()
    }

    fn applied(&self, index: u64, deadline: Instant) -> BoxFuture<'_, bool> {
        async move {
            while self.state().index() < index {
                if timeout_at(deadline, self.changed.notified()).await.is_err() {
                    return false;
                }
            }
            true
        }
        .boxed()
    }

    fn absent_servers(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    /// Uses the number of tokens as a fake digest.
    fn digest(&self, state: State, _table: Table, _ending_after: Option<Timestamp>) -> BoxFuture<'_, Option<Digest>> {
        async move { Some(Digest([u8::try_from(state.access().acl().tokens().count()).unwrap(); 32])) }.boxed()
    }

    fn propose(&self, command: Command, _within: Duration) -> BoxFuture<'_, Result<Outcome, LogError>> {
        async move { Ok(self.outcome(command)) }.boxed()
    }
}

fn tokens(log: &Arc<MemoryLog>, from: Cursor) -> BoxStream<'static, Result<ReplicationMessage, PrimaryError>> {
    stream_table(log.clone(), Table::Tokens, from).boxed()
}

async fn next_message(stream: &mut BoxStream<'static, Result<ReplicationMessage, PrimaryError>>) -> ReplicationMessage {
    let next = timeout(STREAM_HEARTBEAT_INTERVAL + Duration::from_secs(1), stream.next()).await;
    next.expect("no message within the heartbeat interval").unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn stream_sends_the_full_table_then_each_change_immediately() {
    let log = MemoryLog::bootstrapped();
    let mut stream = tokens(&log, Cursor::default());

    let full_table = next_message(&mut stream).await;
    assert!(
        full_table.is_all && matches!(&full_table.change, Change::Tokens { page: Some(_), put, .. } if put.len() == 1)
    );

    log.apply(put(2, false));
    let started_at = Instant::now();
    let change = next_message(&mut stream).await;
    assert!(matches!(&change.change, Change::Tokens { page: None, put, .. } if put.len() == 1), "{change:?}");
    assert!(started_at.elapsed() < Duration::from_millis(1), "a change must be sent immediately");

    let mut resumed = tokens(&log, change.to);
    let heartbeat = next_message(&mut resumed).await;
    assert_eq!(
        (heartbeat.change, heartbeat.to, heartbeat.is_all),
        (Change::Nothing, change.to, true),
        "a change must not be resent"
    );
    assert!(started_at.elapsed() < Duration::from_millis(1), "a resumed stream must confirm its position immediately");
}

/// Local tokens share a table with global ones, but are not replicated.
#[tokio::test(start_paused = true)]
async fn local_token_writes_do_not_suppress_heartbeats() {
    let log = MemoryLog::bootstrapped();
    let mut stream = tokens(&log, Cursor::default());
    next_message(&mut stream).await;
    next_message(&mut stream).await;

    let writer = tokio::spawn({
        let log = log.clone();
        async move {
            for number in 10..60 {
                sleep(Duration::from_secs(1)).await;
                log.apply(put(number, true));
            }
        }
    });

    for _ in 0..8 {
        assert_eq!(next_message(&mut stream).await.change, Change::Nothing);
    }
    assert!(!writer.is_finished());
}

/// Every announcement by a datacenter causes the whole list to be sent to all of them.
#[tokio::test(start_paused = true)]
async fn datacenter_list_is_sent_immediately_then_rate_limited() {
    let log = MemoryLog::bootstrapped();
    let mut stream = stream_table(log.clone(), Table::Datacenters, Cursor::default()).boxed();

    let started_at = Instant::now();
    next_message(&mut stream).await;
    assert!(started_at.elapsed() < Duration::from_millis(1), "the first message must be sent immediately");

    let writer = tokio::spawn({
        let log = log.clone();
        async move {
            for number in 0..100 {
                let addresses =
                    Addresses { wan: Some(format!("x:{number}")), raft: "x:8300".into(), grpc: "x:8503".into() };
                log.apply(Command::AnnounceServer { node: NodeId(1), addresses, supports: FeatureLevel::SUPPORTED });
                sleep(Duration::from_millis(100)).await;
            }
        }
    });

    let mut update_count = 0;
    loop {
        let ReplicationMessage { change: Change::DatacentersAndServers(all), .. } = next_message(&mut stream).await
        else {
            continue;
        };
        update_count += 1;
        if all[0].datacenter.wan_addresses == ["x:99"] {
            break;
        }
    }

    assert!((5..=7).contains(&update_count), "{update_count} updates in 10 s");
    writer.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn stream_fails_when_the_server_loses_quorum() {
    let log = MemoryLog::bootstrapped();
    let mut stream = tokens(&log, Cursor::default());
    next_message(&mut stream).await;

    *log.is_cut_off.lock().unwrap() = true;
    let last_item = stream.next().await.unwrap();
    assert_eq!(last_item, Err(PrimaryError::Unavailable("no majority".into())));
    assert!(stream.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn cursor_ahead_of_the_primary_restarts_replication() {
    let log = MemoryLog::bootstrapped();
    let ahead = Cursor { revision: Revision(100), ..Cursor::default() };
    let mut stream = tokens(&log, ahead);

    let first = next_message(&mut stream).await;
    assert_eq!((first.change, first.to, first.is_all), (Change::Nothing, Cursor::default(), false));

    let Change::Tokens { page: Some(page), put, .. } = next_message(&mut stream).await.change else {
        panic!("no page")
    };
    assert_eq!((page.after, page.upto, put.len()), (None, None, 1));
}

#[tokio::test(start_paused = true)]
async fn idle_stream_sends_a_table_digest_every_minute() {
    let log = MemoryLog::bootstrapped();
    let mut stream = tokens(&log, Cursor::default());
    next_message(&mut stream).await;

    let mut digests = Vec::new();
    for _ in 0..20 {
        digests.push(next_message(&mut stream).await.digests.permanent);
    }

    assert_eq!(digests[0], Some(Digest([1; 32])));
    let digest_count = digests.iter().flatten().count();
    assert!((2..=3).contains(&digest_count), "{digests:?}");
}

#[tokio::test(start_paused = true)]
async fn busy_stream_still_sends_table_digests() {
    let log = MemoryLog::bootstrapped();
    let mut stream = tokens(&log, Cursor::default());
    next_message(&mut stream).await;

    let mut compared = 0;
    for number in 2..150 {
        tokio::time::advance(Duration::from_secs(1)).await;
        log.apply(put(u128::from(number), false));
        if let Some(digest) = next_message(&mut stream).await.digests.permanent {
            assert_eq!(digest, Digest([number - 1; 32]), "the digest must cover the changes sent before it");
            assert!(matches!(next_message(&mut stream).await.change, Change::Tokens { .. }));
            compared += 1;
        }
    }

    assert_eq!(compared, 2);
}

#[tokio::test(start_paused = true)]
async fn paged_read_from_a_revision_ahead_of_the_primary_restarts() {
    let log = MemoryLog::bootstrapped();
    let ahead = Cursor { revision: Revision(0), reading: Some(Revision(100)), after: Some(token(5, false).accessor.0) };

    let first = next_message(&mut tokens(&log, ahead)).await;
    assert_eq!((first.change, first.to, first.is_all), (Change::Nothing, Cursor::default(), false));
}

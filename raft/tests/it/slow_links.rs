//! Followers behind slow links. A slow snapshot transfer completes, and the follower then receives the later writes.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use carrack_authority::{command::Command, id::NodeId};
use carrack_raft::{Replica, Transfer, Tuning};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{Cluster, quick, soon},
    slow_stream::Rate,
    snapshots::largest_policy,
};

/// Twice the longest time that a link of this rate appears idle. HTTP/2 accepts half a MiB at a time.
const SILENCE: Duration = Duration::from_secs(4);
/// The snapshot takes three times as long.
const BYTES_PER_SECOND: u64 = 256 << 10;
/// The link carries about 1,000 entries per second. An unthrottled release build writes too fast for it to catch up.
const BETWEEN_WRITES: Duration = Duration::from_millis(2);

/// Returns a leader that has purged the start of its log, and a learner behind a slow link.
async fn cluster_with_a_slow_link() -> (Cluster, Rate) {
    let tuning = Tuning { entries_per_snapshot: 40, entries_kept: 5, snapshot_silence: SILENCE, ..quick() };
    let mut cluster = Cluster::formed(1, tuning).await;
    for number in 0..20 {
        cluster.replica(1).propose(largest_policy(number), soon()).await.unwrap();
    }

    let mut halted = false;
    while cluster.replica(1).status().purged.is_none_or(|purged| purged < 40) {
        halted = !halted;
        cluster.halt(1, halted).await;
    }

    let rate = Rate::new(BYTES_PER_SECOND);
    cluster.world.slow.lock().unwrap().insert(2, rate.clone());
    cluster.start(2).await;

    let leader = cluster.replica(1);
    let id = cluster.replica(1).subscribe().borrow().membership.id;
    leader.add_learner(NodeId(2), &cluster.address(2), id, soon()).await.unwrap();
    (cluster, rate)
}

/// Waits until the snapshot transfer to server 2 meets the condition.
async fn transfer(leader: &Replica, condition: impl Fn(&Transfer) -> bool) -> Transfer {
    let polling = async {
        loop {
            if let Some(transfer) = leader.status().sending.get(&NodeId(2)).filter(|transfer| condition(transfer)) {
                return *transfer;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };

    timeout(Duration::from_secs(60), polling).await.expect("timed out waiting for the snapshot transfer to server 2")
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_behind_a_slow_link_catches_up_under_write_load() {
    let (cluster, _) = cluster_with_a_slow_link().await;
    let leader = cluster.replica(1);
    let is_over = Arc::new(AtomicBool::new(false));

    let writer = leader.clone();
    let should_stop = is_over.clone();
    let writing = tokio::spawn(async move {
        let mut halted = false;
        while !should_stop.load(Ordering::Relaxed) {
            halted = !halted;
            writer.propose(Command::SetHalt { halted }, soon()).await.unwrap();
            sleep(BETWEEN_WRITES).await;
        }
    });

    let mut sent = BTreeSet::new();
    let in_progress = transfer(&leader, |transfer| transfer.since > 2 * SILENCE).await;
    assert!(
        in_progress.bytes > 0 && in_progress.bytes_in_all.is_some_and(|all| in_progress.bytes < all),
        "{in_progress:?}"
    );
    let arriving = cluster.replica(2).status().receiving[&NodeId(1)];
    assert!(arriving.last == in_progress.last && arriving.bytes > 0, "{arriving:?}");

    let behind = || leader.status().replication[&NodeId(2)].behind;
    let deadline = Instant::now() + Duration::from_secs(60);
    while behind() > 40 {
        sent.extend(leader.status().sending.values().map(|transfer| transfer.last));
        assert!(Instant::now() < deadline, "{:?}", leader.status());
        sleep(Duration::from_millis(5)).await;
    }

    is_over.store(true, Ordering::Relaxed);
    writing.await.unwrap();
    assert_eq!(sent.into_iter().collect::<Vec<_>>(), [in_progress.last], "one snapshot was enough");

    let last = cluster.halt(1, false).await;
    cluster.all_apply(last.index).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_snapshot_transfer_is_restarted() {
    let (cluster, rate) = cluster_with_a_slow_link().await;
    let leader = cluster.replica(1);
    let first_attempt = transfer(&leader, |transfer| transfer.since > SILENCE / 2 && transfer.bytes > 0).await;

    rate.set(0);
    transfer(&leader, |transfer| transfer.since < first_attempt.since).await;

    rate.set(u64::from(u32::MAX));
    let last = cluster.halt(1, true).await;
    cluster.all_apply(last.index).await;
    assert!(leader.status().sending.is_empty() && cluster.replica(2).status().receiving.is_empty());
}

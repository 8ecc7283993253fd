//! Runs replication from the primary while this server is the leader of a secondary datacenter.

use std::sync::Arc;

use carrack_authority::{WatchKey, id::Revision, plan::renew::RECHECK_INTERVAL};
use carrack_base::log;
use carrack_federation::{
    Log, PrimaryPort,
    secondary::{SecondaryStatus, run},
};
use carrack_raft::{Leadership, Replica};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// Replicates from the primary whenever this server is the leader, until `stopped` becomes `true`. Does nothing in the
/// primary datacenter.
pub async fn replicate_from_primary(
    replica: Replica,
    log: Arc<dyn Log>,
    primary: Arc<dyn PrimaryPort>,
    status: watch::Sender<Option<SecondaryStatus>>,
    mut stopped: watch::Receiver<bool>,
) {
    let work = async {
        if !is_secondary(&replica).await {
            return;
        }
        loop {
            wait_for_leadership(&replica, Leadership::is_ready_leader).await;
            let shown = watch::Sender::new(SecondaryStatus::default());
            let mut seen = shown.subscribe();
            tokio::select! {
                () = run(log.clone(), primary.clone(), shown) => {}
                () = publish(&status, &mut seen) => {}
                () = wait_for_leadership(&replica, |leadership| !leadership.is_ready_leader()) => {}
            }
            // This server lost leadership, so its replication status is stale.
            status.send_replace(None);
        }
    };
    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Waits until the datacenter is bootstrapped, and returns whether it is a secondary. The result never changes.
async fn is_secondary(replica: &Replica) -> bool {
    loop {
        let state = &replica.state().state;
        if state.cluster().is_some() {
            return state.primary().is_some();
        }
        let deadline = Instant::now() + RECHECK_INTERVAL;
        if let Err(error) = replica.wait_for(WatchKey::Cluster, Revision(0), deadline).await {
            log::debug!(%error, "cannot watch the state to detect when this datacenter is bootstrapped; checking again \
                later");
            sleep_until(deadline).await;
        }
    }
}

async fn wait_for_leadership(replica: &Replica, is_so: impl FnMut(&Leadership) -> bool) {
    // The sender is dropped only with the replica. In that case, wait for the stop signal to end this task.
    if replica.subscribe().wait_for(is_so).await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn publish(status: &watch::Sender<Option<SecondaryStatus>>, seen: &mut watch::Receiver<SecondaryStatus>) {
    loop {
        status.send_replace(Some(seen.borrow_and_update().clone()));
        if seen.changed().await.is_err() {
            return;
        }
    }
}

//! Runs replication from the primary while this server is the leader of a secondary datacenter.

use std::sync::Arc;

use carrack_authority::{State, WatchKey, id::Revision, plan::renew::RECHECK_INTERVAL};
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

/// Replicates from the primary whenever this server is the leader, until `stopped` becomes `true`. Does nothing while
/// this datacenter is the primary.
pub async fn replicate_from_primary(
    replica: Replica,
    log: Arc<dyn Log>,
    primary: Arc<dyn PrimaryPort>,
    status: watch::Sender<Option<SecondaryStatus>>,
    mut stopped: watch::Receiver<bool>,
) {
    let work = async {
        loop {
            wait_for_attachment(&replica, |attachment| attachment.is_some()).await;
            wait_for_leadership(&replica, Leadership::is_ready_leader).await;
            let Some(current) = attachment(&replica.state().state) else { continue };

            let sender = watch::Sender::new(SecondaryStatus::default());
            let mut updates = sender.subscribe();
            tokio::select! {
                () = run(log.clone(), primary.clone(), sender) => {}
                () = publish(&status, &mut updates) => {}
                () = wait_for_leadership(&replica, |leadership| !leadership.is_ready_leader()) => {}
                () = wait_for_attachment(&replica, |attachment| attachment != Some(current)) => {}
            }

            // This server lost leadership, or the datacenter was promoted or reattached, so its replication status is
            // stale.
            status.send_replace(None);
        }
    };

    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Returns the revision at which this datacenter attached to its primary, or `None` if it has no primary.
fn attachment(state: &State) -> Option<Revision> {
    state.federation().datacenter(state.cluster().primary()?).map(|primary| primary.created)
}

async fn wait_for_attachment(replica: &Replica, condition: impl Fn(Option<Revision>) -> bool) {
    loop {
        let applied = replica.state();
        if condition(attachment(&applied.state)) {
            return;
        }

        let revision = applied.state.modified(&WatchKey::Cluster);
        let deadline = Instant::now() + RECHECK_INTERVAL;
        drop(applied);
        if let Err(error) = replica.wait_for(WatchKey::Cluster, revision, deadline).await {
            log::debug!(%error, "cannot watch the state to detect a change of the primary; checking again later");
            sleep_until(deadline).await;
        }
    }
}

async fn wait_for_leadership(replica: &Replica, condition: impl FnMut(&Leadership) -> bool) {
    // The sender is dropped only with the replica. In that case, wait for the stop signal to end this task.
    if replica.subscribe().wait_for(condition).await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn publish(status: &watch::Sender<Option<SecondaryStatus>>, updates: &mut watch::Receiver<SecondaryStatus>) {
    loop {
        status.send_replace(Some(updates.borrow_and_update().clone()));
        if updates.changed().await.is_err() {
            return;
        }
    }
}

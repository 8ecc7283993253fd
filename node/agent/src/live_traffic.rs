//! Collects the live traffic of this host and the state of its proxies. The counts go to a server with the next traffic
//! report. The state and the current failures are sent on the agent's stream, so a new server receives them again.

mod pairs;
mod proxies;
mod report;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::live_traffic::{Counts, Failure, Pair};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

pub use self::proxies::{ProxyLogin, ProxyRegistration};
pub(crate) use self::report::ReportCursor;
use self::{pairs::Pairs, proxies::Proxies};

/// The traffic of one pair since the previous update.
#[derive(Default)]
pub struct Activity {
    pub counts: Counts,
    pub last_failure: Option<Failure>,
    /// The last success after that failure, and whether there was one before it.
    pub last_success: Option<Instant>,
    pub has_earlier_success: bool,
}

#[derive(Default)]
pub struct LiveTraffic {
    pairs: Mutex<Pairs>,
    proxies: Mutex<Proxies>,
    has_new_counts: Notify,
    /// Signals a change of a proxy or a new failure.
    changes: watch::Sender<()>,
}

impl LiveTraffic {
    pub fn record(&self, pair: Pair, activity: Activity) {
        let has_failure = activity.last_failure.is_some();
        self.pairs.lock().record(pair, activity);

        self.has_new_counts.notify_one();
        if has_failure {
            self.changes.send_replace(());
        }
    }

    /// Tracks a proxy until the registration is dropped.
    pub fn register_proxy(self: &Arc<Self>) -> ProxyRegistration {
        ProxyRegistration::new(self.clone())
    }

    /// Call it when a program uses the service's identity. That program may have replaced a proxy that has exited.
    pub fn forget_exited_proxy(&self, service: &Name) {
        if self.proxies.lock().forget_exited(service) {
            self.changes.send_replace(());
        }
    }

    /// Returns whether there is neither new traffic nor an open connection.
    pub(crate) fn is_idle(&self) -> bool {
        !self.pairs.lock().has_counts() && self.proxies.lock().open_connections().next().is_none()
    }

    pub(crate) async fn wait_for_counts(&self) {
        self.has_new_counts.notified().await;
    }

    /// Removes the counts, and adds the connections that are open now.
    pub(crate) fn take_counts(&self) -> BTreeMap<Pair, Counts> {
        let mut counts = self.pairs.lock().take_counts();

        for (pair, open) in self.proxies.lock().open_connections() {
            counts.entry(pair.clone()).or_default().add(&Counts::for_open(open));
        }
        counts
    }

    /// Removes and returns up to `limit` of the namespaces whose pairs were omitted.
    pub(crate) fn take_full_namespaces(&self, limit: usize) -> Vec<String> {
        self.pairs.lock().full_namespaces.take(limit)
    }

    /// Replaces counts that no server has received. Sent later, they would appear as a burst.
    pub(crate) fn record_gap(&self, lost: impl Iterator<Item = (Pair, Counts)>, period: Duration) {
        let mut pairs = self.pairs.lock();

        for (pair, counts) in lost {
            let gap = period + Duration::from_secs(counts.gap_seconds.into());
            pairs.record(pair, Activity { counts: Counts::for_gap(gap), ..Activity::default() });
        }
    }
}

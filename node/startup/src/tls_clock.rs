//! The clock that a server uses to validate its peers' certificates. It also works before the Raft log is open.

use std::sync::{Arc, OnceLock};

use carrack_base::tls::clock::TlsClock;
use carrack_ports::WallClock;
use carrack_raft::Replica;

/// A clock that returns the later of cluster time and the machine's time. A server that was down for a long time has an
/// outdated cluster time until it reaches its peers, and must not reject their newer certificates before then.
#[derive(Clone)]
pub(super) struct CertificateClock {
    wall_clock: Arc<dyn WallClock>,
    replica: Arc<OnceLock<Replica>>,
}

impl CertificateClock {
    pub(super) fn new(wall_clock: Arc<dyn WallClock>) -> Self {
        Self { wall_clock, replica: Arc::default() }
    }

    /// Makes the clock also use the cluster time of `replica`.
    pub(super) fn attach_replica(&self, replica: Replica) {
        // A server has only one replica, so a second call is ignored.
        drop(self.replica.set(replica));
    }

    pub(super) fn tls(&self) -> TlsClock {
        let clock = self.clone();
        TlsClock::new(move || {
            let wall_time = clock.wall_clock.now();
            let Some(replica) = clock.replica.get() else { return wall_time };

            let applied = replica.state();
            let cluster_time = applied.state.cluster().clock().without_wrong_jumps(applied.cluster_time(), wall_time);
            cluster_time.max(wall_time)
        })
    }
}

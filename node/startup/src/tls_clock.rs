//! The time by which a server judges its peers' certificates, from before its log is open.

use std::sync::{Arc, OnceLock};

use carrack_base::tls::clock::TlsClock;
use carrack_raft::{Replica, ports::WallClock};

/// The log's time, or the machine's where that is ahead. A server that was off for long has an old log time until it reaches the others,
/// and must not refuse their newer certificates before that.
#[derive(Clone)]
pub(super) struct LateClock {
    wall_clock: Arc<dyn WallClock>,
    replica: Arc<OnceLock<Replica>>,
}

impl LateClock {
    pub(super) fn new(wall_clock: Arc<dyn WallClock>) -> Self {
        Self { wall_clock, replica: Arc::default() }
    }

    /// Reads the log's time from now on.
    pub(super) fn follow(&self, replica: Replica) {
        // A second call would mean a second server in one: the first replica stays.
        drop(self.replica.set(replica));
    }

    pub(super) fn tls(&self) -> TlsClock {
        let clock = self.clone();
        TlsClock::new(move || {
            let wall = clock.wall_clock.now();
            let of_log = |replica: &Replica| replica.state().state.clock().without_wrong_jumps(replica.log_time());
            clock.replica.get().map_or(wall, |replica| of_log(replica).max(wall))
        })
    }
}

//! The leader's heartbeat timer.
//!
//! openraft uses one setting as both the heartbeat interval and the timeout of a heartbeat, so no heartbeat succeeds
//! over a link with a longer round trip. carrack gives openraft the timeout, and triggers the heartbeats here.

use std::time::Duration;

use tokio::{sync::watch, time::sleep};

use crate::{
    replica::Raft,
    status::{Leadership, Role},
};

/// Triggers a heartbeat at each interval while this server is the leader. Runs until the replica stops.
///
/// openraft keeps at most one heartbeat in flight per follower, and still suppresses heartbeats after it has lost its
/// quorum.
pub(crate) async fn send_heartbeats(raft: Raft, mut leadership: watch::Receiver<Leadership>, interval: Duration) {
    while leadership.wait_for(|current| current.role == Role::Leader).await.is_ok() {
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
        sleep(interval).await;
    }
}

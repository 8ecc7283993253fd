//! Messages for operators about skew between cluster time and the servers' clocks.

use std::time::Duration;

use carrack_authority::{State, cluster::clock::AHEAD_MIN, time::Timestamp};
use carrack_base::config::duration;
use carrack_raft::Status;

/// Returns the reason why clock skew has stopped issuance, if it has.
pub(crate) fn issuance_blocker(state: &State) -> Option<String> {
    let clock = state.cluster().clock();
    clock.is_too_far_ahead().then(|| {
        format!(
            "cluster time is {} ahead of the servers' clocks, which were wrong for a while, so issuance and \
             time-based deletion are suspended; check the clocks, then run `carrack clock set-back`",
            duration::format(clock.ahead)
        )
    })
}

/// Returns the reason why a leaf that is issued now would not be valid yet, if there is one.
pub fn not_yet_valid_problem(state: &State, now: Timestamp, status: &Status) -> Option<String> {
    if let Some(reason) = issuance_blocker(state) {
        return Some(reason);
    }

    let wall_time = now.minus(cluster_time_skew(state, status));
    let root = state.roots().mesh().active().filter(|root| root.material.not_before > wall_time)?;
    Some(format!(
        "the active root is not valid before {}, but the servers' clocks show {wall_time}, so leaves are not valid yet \
         either; the leader rotates to a root that is valid now, unless the active root is signed by your own CA, in \
         which case run `carrack ca rotate`",
        root.material.not_before
    ))
}

/// Returns a warning about skew that does not affect the validity of leaves.
pub fn skew_warning(state: &State, status: &Status) -> Option<String> {
    let ahead = cluster_time_skew(state, status);
    (ahead > AHEAD_MIN).then(|| {
        format!(
            "cluster time is {} ahead of the servers' clocks, which were wrong for a while; certificate validity \
             periods use the servers' clocks, and cluster time runs slower until the clocks catch up, unless you \
             reset it with `carrack clock set-back`",
            duration::format(ahead)
        )
    })
}

/// Returns the message for a server whose clock is `ahead_ms` milliseconds ahead of the majority, or behind it if
/// negative.
pub fn server_clock_problem(server: &str, ahead_ms: i64) -> String {
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let seconds = Duration::from_secs(ahead_ms.unsigned_abs() / 1000);
    format!(
        "the clock of server {server} is {} {direction} the majority's clocks; correct it (`timedatectl` on that \
         server shows whether it is synchronised)",
        duration::format(seconds)
    )
}

/// Returns how far cluster time is ahead of the servers' clocks. It is the larger of the recorded skew and the leader's
/// own measurement, which may not be recorded yet.
pub(crate) fn cluster_time_skew(state: &State, status: &Status) -> Duration {
    let behind = u64::try_from(status.leadership.clock.median_ahead_ms.saturating_neg()).unwrap_or_default();
    state.cluster().clock().ahead.max(Duration::from_millis(behind))
}

//! What operators are told when the log's time and the servers' clocks differ.

use std::time::Duration;

use carrack_authority::{State, clock::AHEAD_MIN, issuance::BACKDATING, levels::CLOCKS, root::Ca, time::Timestamp};
use carrack_base::config::duration;
use carrack_raft::Status;

/// Why no leaf is issued because of clocks.
pub(crate) fn issuing_stands(state: &State) -> Option<String> {
    let clock = state.clock();
    clock.is_too_far_ahead().then(|| {
        format!(
            "the log's time is {} ahead of the servers' clocks, which were wrong for a while: nothing is issued, and nothing is deleted by \
             time; look at the clocks, then run `carrack clock set-back`",
            duration::format(clock.ahead)
        )
    })
}

/// Why leaves that are issued now would not be valid yet.
pub fn leaves_are_early(state: &State, now: Timestamp, status: &Status) -> Option<String> {
    if let Some(reason) = issuing_stands(state) {
        return Some(reason);
    }
    let ahead = ahead(state, status);
    if !state.supports(CLOCKS) && ahead > BACKDATING {
        return Some(format!(
            "the log's time is {} ahead of the servers' clocks, which were wrong for a while: leaves begin that much too late until \
             `carrack upgrade finish` has raised the feature level",
            duration::format(ahead)
        ));
    }
    let clocks = now.minus(ahead);
    let root = state.roots(Ca::Mesh).active().filter(|root| root.made.not_before > clocks)?;
    Some(format!(
        "the active root begins at {}, and the servers' clocks show {clocks}: leaves are not valid before; the leader rotates to a \
         root that is valid now, except from one below your own: there `carrack ca rotate` does it",
        root.made.not_before
    ))
}

/// A gap at which leaves are valid all the same.
pub fn gap(state: &State, status: &Status) -> Option<String> {
    let ahead = ahead(state, status);
    (ahead > AHEAD_MIN).then(|| {
        format!(
            "the log's time is {} ahead of the servers' clocks, which were wrong for a while: leaves are dated by the clocks; the log's time \
             goes slower until both agree, or `carrack clock set-back` sets it back",
            duration::format(ahead)
        )
    })
}

/// What is wrong with the clock of one server, which is so many milliseconds ahead of those of a majority.
pub fn wrong(server: &str, ahead_ms: i64) -> String {
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let seconds = Duration::from_secs(ahead_ms.unsigned_abs() / 1000);
    format!(
        "the clock of server {server} is {} {direction} those of the majority: set it (`timedatectl` there shows whether it is synchronised)",
        duration::format(seconds)
    )
}

/// How far the log's time is ahead: as recorded, or below the level at which it is, as the leader itself knows.
pub(crate) fn ahead(state: &State, status: &Status) -> Duration {
    let behind = u64::try_from(status.leadership.clock.median_ahead_ms.saturating_neg()).unwrap_or_default();
    state.clock().ahead.max(Duration::from_millis(behind))
}

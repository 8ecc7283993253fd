//! What this server's agents have seen of who talks to whom enters the log seldom: at once what is new, the rest by the hour.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    levels::FLOWS,
    time::Timestamp,
    traffic::{FLOWS_AT_ONCE_MAX, Seen},
};
use carrack_base::log;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::server::{context::Context, reconciler::PROPOSE_WITHIN};

/// How long reports are gathered before one entry has them all.
const GATHERED_FOR: Duration = Duration::from_secs(5);
/// How old the time may be at which a pair was seen last.
const SEEN_WITHIN: Duration = Duration::from_secs(3600);
/// How often a pair may enter the log whose requests are allowed and denied by turns.
const CHANGED_WITHIN: Duration = Duration::from_secs(300);

/// Records what agents report until `stopped` turns true. What was counted in the last hour is lost when this server ends.
pub async fn keep_flows(context: Arc<Context>, mut stopped: watch::Receiver<bool>) {
    let work = async {
        loop {
            if context.traffic.is_empty() {
                context.traffic.news().await;
            }
            sleep(GATHERED_FOR).await;
            record(&context).await;
        }
    };
    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn record(context: &Context) {
    let (state, now) = (context.replica.state().state.clone(), context.replica.log_time());
    if !state.supports(FLOWS) {
        return;
    }
    let due = context.traffic.take(FLOWS_AT_ONCE_MAX, |seen| is_due(&state, seen, now));
    if due.is_empty() {
        return;
    }
    let deadline = Instant::now() + PROPOSE_WITHIN;
    let outcome = match context.replica.propose(Command::NoteFlows(due.clone()), deadline).await {
        Ok(proposed) => proposed.outcome.accepted().map_err(|rejection| rejection.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(reason) = outcome {
        log::debug!(reason, "who talks to whom is recorded later");
        due.into_iter().for_each(|seen| context.traffic.add(seen));
    }
}

fn is_due(state: &State, seen: &Seen, now: Timestamp) -> bool {
    let Some(known) = state.flows().of(&seen.destination, &seen.source) else { return true };
    let is_changed = known.seen.is_allowed != seen.is_allowed || known.seen.decider != seen.decider;
    now.since(known.last_at) >= if is_changed { CHANGED_WITHIN } else { SEEN_WITHIN }
}

//! Invariant: a copy of a running agent changes no proxy's list of addresses, and cannot remove the agent.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::catalog_converges::compare_lists;
use crate::world::{
    PRIMARY,
    shared::{RunContext, Violation},
};

const NAME: &str = "clone_changes_nothing";
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Checks the invariant for the agent of `node`, until `duration` has passed.
pub(crate) async fn observe(shared: &RunContext, node: &str, duration: Duration) -> Result<(), Violation> {
    let until = Instant::now() + duration;

    while Instant::now() < until {
        sleep(CHECK_INTERVAL).await;

        if let Err(change) = check(shared, node) {
            return Err(Violation { invariant: NAME.into(), text: format!("after {node} was cloned, {change}") });
        }
    }
    Ok(())
}

fn check(shared: &RunContext, node: &str) -> Result<(), String> {
    for server in shared.members(PRIMARY) {
        let Some(context) = server.context() else { continue };
        let applied = context.replica.state();

        // A restarted server has not applied the agent's join yet.
        let is_caught_up = !applied.state.catalog().is_empty();
        if is_caught_up && !applied.state.cluster().agents().any(|agent| agent.node.as_str() == node) {
            return Err(format!("{} no longer knows that agent", server.host));
        }
    }

    compare_lists(&shared.workload_record().discovery)
}

//! Invariant: a proxy withdraws a serving pod only after Kubernetes has. A failed or lagging watch, a lost server and an
//! outage of the API server never do.

use std::time::Duration;

use carrack_agent::catalog::Registry;
use tokio::time::sleep;

use crate::world::{PRIMARY, injected_pod::InjectedPod, shared::RunContext};

const NAME: &str = "outage_removes_no_pod";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counts the times that one proxy has withdrawn its pod because of the pod's state.
#[derive(Default)]
struct Withdrawals {
    is_serving: bool,
    count: usize,
}

impl Withdrawals {
    /// Only the output distinguishes the pod's state from the proxy's own check, and from an expired certificate.
    fn observe(&mut self, output: &str) {
        if output.starts_with("the pod is ready") {
            self.is_serving = true;
        } else if output.contains("not ready") || output.contains("does not select") {
            self.count += usize::from(std::mem::take(&mut self.is_serving));
        }
    }
}

/// Checks the results that the pod's proxy reports to its agent, until the future is dropped.
pub(crate) async fn monitor(shared: &RunContext, pod: InjectedPod, registry: &Registry) {
    let mut withdrawals = Withdrawals::default();

    loop {
        let output = registry.instances().first().and_then(|local| local.outputs.values().next().cloned());
        withdrawals.observe(&output.unwrap_or_default());

        // A state can arrive late, so the two are compared by number and not by time.
        let expected = shared.kubernetes.pod(PRIMARY, &pod.name()).map_or(0, |scheduled| scheduled.withdrawals);
        if withdrawals.count > expected {
            let name = pod.name();
            shared
                .violate(NAME, format!("the proxy of {name} has withdrawn it more often than Kubernetes ({expected})"));
            withdrawals.count = expected;
        }

        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_withdrawal_of_a_serving_pod_counts() {
        let mut withdrawals = Withdrawals::default();
        for output in ["TCP check", "the pod is not ready", "the pod is ready", "expired", "not ready", "not ready"] {
            withdrawals.observe(output);
        }

        assert_eq!(withdrawals.count, 1);
    }
}

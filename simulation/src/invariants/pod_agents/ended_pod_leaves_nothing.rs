//! Invariant: a pod that has terminated leaves no agent, token or instance, and delays no rotation.

use std::time::Duration;

use carrack_authority::State;
use carrack_client::ca::CaStatus;
use tokio::time::{Instant, sleep};

use super::pod_model::PodRecords;
use crate::{
    workloads::StatusClient,
    world::{
        PRIMARY,
        injected_pod::InjectedPod,
        shared::{RunContext, Violation},
    },
};

const NAME: &str = "ended_pod_leaves_nothing";

/// The time for an election and two rounds of the leader's checks, or for a rotation and the running pod's renewal.
const TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until no server has a record of the pods. Call this when the last fault ends.
pub(crate) async fn check_records(shared: &RunContext, ended: &[InjectedPod]) -> Result<(), Violation> {
    poll("the last fault", async || {
        shared.members(PRIMARY).iter().try_for_each(|server| {
            let context = server.context().ok_or_else(|| format!("{} is down", server.host))?;
            ended.iter().try_for_each(|pod| check_state(&context.replica.state().state, *pod))
        })
    })
    .await
}

fn check_state(state: &State, pod: InjectedPod) -> Result<(), String> {
    let records = PodRecords::count(state, pod);
    if records == PodRecords::default() { Ok(()) } else { Err(format!("the pod {} still has {records:?}", pod.name())) }
}

/// Waits until a rotation has finished and no certificate under a retired root is in use. Such a certificate would keep
/// a compromised root trusted.
pub(crate) async fn check_rotation(client: &mut StatusClient, ended: &[InjectedPod]) -> Result<(), Violation> {
    poll("the start of the rotation", async || {
        let body = client.read_from_leader(PRIMARY, "/v1/carrack/ca").await?;
        let status: CaStatus = serde_json::from_value(body).expect("failed to parse the response of /v1/carrack/ca");

        let has_ended = |party: &String| ended.iter().any(|pod| party.contains(&pod.agent_name()));
        if let Some(wait) = status.open_waits.iter().find(|wait| wait.parties.iter().any(has_ended)) {
            client.shared.violate(NAME, format!("a rotation waits for a pod that has ended: {}", wait.message));
        }

        let in_use: u64 = status.retired_roots().flat_map(|root| &root.leaves).map(|counts| counts.current).sum();
        match status.rotation {
            Some(rotation) => Err(format!("it waits for {:?}", rotation.waits)),
            None if in_use > 0 => Err(format!("{in_use} certificates under retired roots are in use")),
            None => Ok(()),
        }
    })
    .await
}

async fn poll(since: &str, mut check: impl AsyncFnMut() -> Result<(), String>) -> Result<(), Violation> {
    let deadline = Instant::now() + TIMEOUT;

    while let Err(unmet) = check().await {
        if Instant::now() > deadline {
            let text = format!("{} s after {since}, {unmet}", TIMEOUT.as_secs());
            return Err(Violation { invariant: NAME.into(), text });
        }
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use carrack_authority::{id::KeyId, roots::root::RootPhase, state::StateRecord};

    use super::*;
    use crate::invariants::testing::{
        roots::{root, state},
        token_for,
    };

    #[test]
    fn detects_a_remaining_token() {
        let roots = [root(KeyId([1; 20]), RootPhase::Retired, 1, 1), root(KeyId([2; 20]), RootPhase::Active, 2, 3)];
        let state = state(roots, vec![StateRecord::Token(token_for("app-0").into())]);

        assert!(check_state(&state, InjectedPod(0)).is_err());
        assert_eq!(check_state(&state, InjectedPod(1)), Ok(()));
    }
}

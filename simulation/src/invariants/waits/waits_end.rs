//! Invariant: even if an absent party never returns, every wait and `ca rotate --watch` ends or asks the operator by
//! its deadline. The withdrawal of an issuer and the removal of compromised roots end without force, once every absent
//! host has returned or is dismissed as gone. Until then, they name the host that they wait for.

use std::time::Duration;

use carrack_authority::time::Timestamp;
use carrack_client::ca::{CaStatus, WaitKind};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::harm_is_reported::STATUS_INTERVAL;
use crate::{workloads::StatusClient, world::shared::Violation};

pub(crate) const NAME: &str = "waits_end";

/// The time that a rotation may take: its longest wait, the same wait in a secondary, and the renewals.
const ROTATION_MAX: Duration = Duration::from_secs(240);
/// The time that a withdrawal may take: the delivery of the new issuer's CRL, the renewals, and 75 s for the reloads.
pub(crate) const WITHDRAWAL_MAX: Duration = Duration::from_secs(180);
/// The time that the removal of compromised roots may take, including the rotations that replace them.
pub(crate) const ROOT_REMOVAL_MAX: Duration = ROTATION_MAX;
/// How long a wait may still block after the deadline that `ca status` shows.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(15);

/// Polls as `ca rotate --watch` does, until the rotation is complete and `is_done` accepts the status, or until the
/// operator must decide. Returns the last status.
pub(crate) async fn watch(
    client: &mut StatusClient,
    is_done: impl Fn(&CaStatus) -> bool,
) -> Result<CaStatus, Violation> {
    let deadline = Instant::now() + ROTATION_MAX;

    loop {
        let unfinished = match fetch_merged(client).await {
            Ok(status) if needs_decision(&status) || (status.is_rotation_complete() && is_done(&status)) => {
                return Ok(status);
            }
            Ok(status) => format!("{status:?}"),
            Err(error) => error,
        };

        if Instant::now() > deadline {
            let text = format!("the rotation is not complete after {} s: {unfinished}", ROTATION_MAX.as_secs());
            return Err(Violation { invariant: NAME.into(), text });
        }
        sleep(STATUS_INTERVAL).await;
    }
}

fn needs_decision(status: &CaStatus) -> bool {
    let mut waits = status.rotation.iter().flat_map(|rotation| &rotation.wait_details);
    waits.any(|wait| wait.kind == WaitKind::OperatorDecision)
}

/// Returns the primary's CA status with the unattended certificates of the running secondaries, as the CLI does.
async fn fetch_merged(client: &mut StatusClient) -> Result<CaStatus, String> {
    let primary = client.primary();
    let mut status = fetch(client, primary).await?;

    for secondary in client.running_datacenters().into_iter().filter(|datacenter| *datacenter != primary) {
        let remote = fetch(client, secondary).await?;
        if !status.draining_datacenters().contains(&remote.datacenter) {
            continue;
        }

        for root in &mut status.roots {
            let remote_root = remote.roots.iter().find(|remote_root| remote_root.id == root.id);
            root.unattended_leaves += remote_root.map_or(0, |remote_root| remote_root.unattended_leaves);
        }
    }

    Ok(status)
}

async fn fetch(client: &mut StatusClient, datacenter: usize) -> Result<CaStatus, String> {
    let requested_at = client.shared.clock.now();
    let status = client.read_from_leader(datacenter, "/v1/carrack/ca").await?;

    if let Some(wait) = find_overdue_wait(&status, requested_at) {
        client.shared.violate(NAME, format!("a wait still blocks at {requested_at}, after its deadline: {wait}"));
    }

    Ok(serde_json::from_value(status).expect("failed to parse the response of /v1/carrack/ca"))
}

fn find_overdue_wait(status: &Value, now: Timestamp) -> Option<&Value> {
    // RFC 3339 timestamps in UTC sort as text.
    let cutoff = now.minus(DEADLINE_TOLERANCE).to_string();

    let mut blocking = status["OpenWaits"].as_array()?.iter().filter(|wait| wait["State"] == "blocking");
    blocking.find(|wait| wait["Deadline"].as_str().is_some_and(|deadline| deadline < cutoff.as_str()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::world::clock::BEGIN;

    #[test]
    fn detects_a_wait_that_blocks_after_its_deadline() {
        let status = |state: &str| json!({"OpenWaits": [{"State": state, "Deadline": BEGIN.to_string()}]});
        let later = BEGIN.plus(DEADLINE_TOLERANCE * 2);

        assert!(find_overdue_wait(&status("blocking"), later).is_some());
        assert!(find_overdue_wait(&status("blocking"), BEGIN).is_none());
        assert!(find_overdue_wait(&status("needs_decision"), later).is_none());
    }
}

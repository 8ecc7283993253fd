//! Invariant: the status reports no problem about a party that is unharmed, has caught up, was dismissed or removed, or
//! whose certificates have expired.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::harm_is_reported::STATUS_INTERVAL;
use crate::{workloads::StatusClient, world::shared::Violation};

const NAME: &str = "status_clears";

/// The time for a party to reconnect and reload, and for its datacenter to report that to the primary.
const CLEARS_WITHIN: Duration = Duration::from_secs(90);

/// The problems that claim that a party is harmed.
pub(crate) const PARTY_PROBLEMS: &[&str] = &["party_accepts_revoked", "party_rejects_valid"];
/// All problems that a wait for another party can cause.
pub(crate) const WAIT_PROBLEMS: &[&str] = &[
    "party_accepts_revoked",
    "party_rejects_valid",
    "jwt_key_unpublished",
    "crl_subscribers_late",
    "agents_lagging",
    "rotation_stalled",
];

/// Waits until no running datacenter reports any of the problem `codes`. `reason` says why they must clear.
pub(crate) async fn check(client: &mut StatusClient, codes: &[&str], reason: &str) -> Result<(), Violation> {
    let deadline = Instant::now() + CLEARS_WITHIN;

    while let Err(error) = check_once(client, codes).await {
        if Instant::now() > deadline {
            let text = format!("{reason}, but {} s later, {error}", CLEARS_WITHIN.as_secs());
            return Err(Violation { invariant: NAME.into(), text });
        }
        sleep(STATUS_INTERVAL).await;
    }

    Ok(())
}

async fn check_once(client: &mut StatusClient, codes: &[&str]) -> Result<(), String> {
    for datacenter in client.running_datacenters() {
        let problems = client.problems(datacenter).await?;
        if let Some(problem) = problems.iter().find(|problem| codes.contains(&problem.code.as_str())) {
            return Err(format!("the status reports {}: {}", problem.code, problem.message));
        }
    }

    Ok(())
}

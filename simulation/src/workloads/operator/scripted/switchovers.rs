//! The script of a run with switchovers. A leader crashes during every step, the target starts with a replication lag,
//! and a client keeps writing. The operator also repeats steps, requests them too early, and abandons attempts.

use std::time::Duration;

use carrack_server::backup::recover::UnlockedBackup;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Outcome, STEP_TIMEOUT, ScriptedOperator};
use crate::{
    client::ApiResponse,
    invariants::federation::switchover_is_safe,
    world::{
        datacenter_name,
        shared::{DriverRequest, Violation},
    },
};

pub(super) const STATUS_PATH: &str = "/v1/carrack/switchover";
const PRIMARY_PATH: &str = "/v1/carrack/switchover/primary";
const TARGET_PATH: &str = "/v1/carrack/switchover/target";
const ROTATION_PERIOD: &str = "2160h";
/// A partition of this length makes the target's replication streams back off for longer than its other requests.
const LAG: Duration = Duration::from_secs(35);
/// Covers the round trips and commits of one step.
const CRASH_DELAY_MILLIS_MAX: u64 = 800;

/// One switchover, with the writes that the old primary has acknowledged in the meantime.
pub(super) struct Attempt {
    pub(super) from: usize,
    pub(super) to: usize,
    root_keys: Vec<Value>,
    accessors: Vec<String>,
}

impl Attempt {
    /// Prepares a switchover with the root keys that a backup of the old primary has.
    pub(super) fn new(from: usize, to: usize, backup: &UnlockedBackup) -> Self {
        let mut root_keys = Vec::new();
        for root in backup.state.roots().mesh().bundle() {
            if let Some(key) = backup.root_key(&root.material) {
                let key = String::from_utf8_lossy(key);
                root_keys.push(json!({"RootID": root.material.id.to_string(), "PrivateKey": key}));
            }
        }

        Self { from, to, root_keys, accessors: Vec::new() }
    }

    /// Returns the datacenter, the path and the body of the request for a step.
    pub(super) fn request(&self, step: &str) -> (usize, &'static str, Option<Value>) {
        if matches!(step, "verify" | "promote") {
            (self.to, TARGET_PATH, Some(json!({"Step": step, "RootKeys": self.root_keys})))
        } else {
            (self.from, PRIMARY_PATH, Some(json!({"Step": step, "To": datacenter_name(self.to)})))
        }
    }
}

impl ScriptedOperator {
    pub(super) async fn run_with_switchovers(&mut self) -> Outcome {
        let schedule = json!({"RotationPeriod": ROTATION_PERIOD});
        self.request(self.primary, "PUT", "/v1/carrack/ca/schedule", Some(schedule)).await?;

        for _ in 0..2 {
            let token = self.create_token(self.primary).await?;
            self.withdraw(self.primary, token).await?;

            let mut attempt = self.prepare_switchover().await?;
            if self.chance(3) {
                self.begin_and_abandon(&mut attempt).await?;
            }
            if self.chance(2) {
                self.delay_replication(&mut attempt).await;
            }

            self.switch_over(&mut attempt).await?;
            self.check_writes(&attempt).await?;

            // Only a primary with the root key can cross-sign the next root.
            self.rotate(true).await?;
            self.converge(None).await?;
        }
        Ok(())
    }

    async fn prepare_switchover(&mut self) -> Outcome<Attempt> {
        let to = *self.secondaries().choose(&mut self.operator.random).expect("the run has no secondary");

        self.back_up(self.primary).await?;
        let backup = self.backups[&self.primary].last().expect("the backup was not stored");

        let roots = backup.state.roots().mesh().bundle();
        if let Some(root) = roots.iter().find(|root| backup.root_key(&root.material).is_none()) {
            return Err(violation(format!("the primary has lost the key of root {}", root.material.id)));
        }

        Ok(Attempt::new(self.primary, to, backup))
    }

    async fn begin_and_abandon(&mut self, attempt: &mut Attempt) -> Outcome {
        for step in ["freeze", "verify", "abandon"] {
            self.perform_with_crash(attempt, step).await?;
        }

        self.expect_refusal(attempt, "promote").await?;
        self.create_token(attempt.from).await.map(drop)
    }

    async fn delay_replication(&mut self, attempt: &mut Attempt) {
        let shared = self.shared.clone();
        let mut links = Vec::new();
        for primary in shared.servers_of(attempt.from) {
            links.extend(shared.servers_of(attempt.to).map(|target| (primary.host.as_str(), target.host.as_str())));
        }

        links.iter().for_each(|(primary, target)| turmoil::partition(*primary, *target));
        sleep(LAG).await;
        self.try_write(attempt).await;
        links.iter().for_each(|(primary, target)| turmoil::repair(*primary, *target));
    }

    async fn switch_over(&mut self, attempt: &mut Attempt) -> Outcome {
        self.note(format!("switches over from {} to {}", datacenter_name(attempt.from), datacenter_name(attempt.to)));

        self.perform_with_crash(attempt, "freeze").await?;
        self.perform_with_crash(attempt, "verify").await?;
        self.expect_refusal(attempt, "promote").await?;

        self.perform_with_crash(attempt, "fence").await?;
        if self.chance(3) && self.try_step(attempt, "abandon").await.is_ok() {
            self.expect_refusal(attempt, "promote").await?;
        }

        self.repeat_until_promoted(attempt).await?;
        self.set_primary(attempt.to);

        // The target has not declined, so the old primary must stay fenced.
        if let Err(refusal) = self.try_step(attempt, "abandon").await {
            self.note(format!("cannot abandon the switchover: {refusal}"));
        }

        for secondary in self.secondaries() {
            self.crash_leader_soon(secondary);
            self.pause(5).await;
        }

        let is_complete = |response: &ApiResponse| response.is_success() && response.json()["Awaited"] == json!([]);
        self.operator
            .retry_until(attempt.to, Instant::now() + STEP_TIMEOUT, "GET", STATUS_PATH, None, is_complete)
            .await?;
        Ok(())
    }

    /// Repeats the command from its first step, because the target may have declined an attempt that took too long.
    async fn repeat_until_promoted(&mut self, attempt: &mut Attempt) -> Outcome {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let mut must_crash = true;

        loop {
            let Err(failure) = self.try_all_steps(attempt, &mut must_crash).await else { return Ok(()) };
            if Instant::now() > deadline {
                return Err(failure.into());
            }

            // The promotion may have been committed without a response.
            let status = self.request(attempt.to, "GET", STATUS_PATH, None).await?;
            if status["Primary"] == datacenter_name(attempt.to) {
                return self.perform(attempt, "promote").await;
            }
            self.pause(2).await;
        }
    }

    async fn try_all_steps(&mut self, attempt: &mut Attempt, must_crash: &mut bool) -> Result<(), String> {
        for step in ["freeze", "verify", "fence"] {
            self.try_step(attempt, step).await?;
        }

        if std::mem::take(must_crash) {
            self.disturb_next_step(attempt).await;
        }
        self.try_step(attempt, "promote").await
    }

    /// Sends the request for a step once.
    async fn try_step(&mut self, attempt: &Attempt, step: &str) -> Result<(), String> {
        let (datacenter, path, body) = attempt.request(step);

        let response = self.operator.call(datacenter, "PUT", path, body).await?;
        if !response.is_success() {
            return Err(format!("the step `{step}` fails with {} {}", response.status, response.text()));
        }

        self.note(format!("completes the step `{step}`"));
        Ok(())
    }

    async fn perform_with_crash(&mut self, attempt: &mut Attempt, step: &str) -> Outcome {
        self.disturb_next_step(attempt).await;
        self.perform(attempt, step).await
    }

    async fn disturb_next_step(&mut self, attempt: &mut Attempt) {
        self.try_write(attempt).await;

        let victim = if self.chance(2) { attempt.from } else { attempt.to };
        self.crash_leader_soon(victim);
    }

    async fn perform(&mut self, attempt: &Attempt, step: &str) -> Outcome {
        let (datacenter, path, body) = attempt.request(step);
        self.request(datacenter, "PUT", path, body).await?;

        self.note(format!("completes the step `{step}`"));
        Ok(())
    }

    async fn expect_refusal(&mut self, attempt: &Attempt, step: &str) -> Outcome {
        let (datacenter, path, body) = attempt.request(step);

        if self.attempt(datacenter, "PUT", path, body).await?.is_success() {
            return Err(violation(format!("{} accepts the step `{step}` out of order", datacenter_name(datacenter))));
        }
        Ok(())
    }

    fn crash_leader_soon(&mut self, datacenter: usize) {
        let shared = self.shared.clone();
        let delay = Duration::from_millis(self.operator.random.random_range(0..CRASH_DELAY_MILLIS_MAX));

        tokio::task::spawn_local(async move {
            sleep(delay).await;
            if let Some(leader) = shared.oldest_leader(datacenter) {
                shared.order(DriverRequest::Kill(leader.to_string()));
            }
        });
    }

    /// Sends one request for a global token to the old primary, which may reject it or be down.
    async fn try_write(&mut self, attempt: &mut Attempt) {
        let result = self.operator.call(attempt.from, "PUT", "/v1/acl/token", Some(json!({}))).await;

        if let Some(response) = result.ok().filter(ApiResponse::is_success) {
            let token = response.json();
            attempt.accessors.push(token["AccessorID"].as_str().expect("the token has no accessor").into());
        }
    }

    async fn check_writes(&mut self, attempt: &Attempt) -> Outcome {
        let has_all_tokens = |response: &ApiResponse| {
            let tokens = String::from_utf8_lossy(&response.body);
            attempt.accessors.iter().all(|accessor| tokens.contains(accessor))
        };

        for datacenter in self.members.clone() {
            let deadline = Instant::now() + STEP_TIMEOUT;
            let listed = self.operator.retry_until(datacenter, deadline, "GET", "/v1/acl/tokens", None, has_all_tokens);
            listed.await.map_err(|text| {
                violation(format!(
                    "{} lacks one of the tokens {:?}: {text}",
                    datacenter_name(datacenter),
                    attempt.accessors
                ))
            })?;
        }

        let status = self.request(attempt.to, "GET", "/v1/carrack/ca", None).await?;
        if status["RotationPeriod"] != ROTATION_PERIOD {
            return Err(violation(format!("the new primary has the RotationPeriod {}", status["RotationPeriod"])));
        }
        Ok(())
    }
}

fn violation(text: String) -> Violation {
    Violation { invariant: switchover_is_safe::NAME.into(), text }
}

//! Checks the result of a takeover, mostly through the API, and resolves the problems that `carrack status` reports.

use std::sync::Arc;

use carrack_authority::{
    State,
    state::{StateRecord, survival::Survival},
    x509::pem,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{COMPLETES, Outcome, STEP_TIMEOUT, ScriptedOperator, state_of};
use crate::{
    client::ApiResponse,
    coverage::CoveragePoint,
    invariants::{
        revocation::crls_converge,
        takeover::{Subject, check_mesh, has_forged_path},
        waits::harm_is_reported,
    },
    workloads::{issue::PendingLeafRequest, operator::put},
    world::{
        datacenter_name,
        server::Server,
        shared::{DriverRequest, RunContext, Violation},
    },
};

/// The `carrack status` problem codes for which the manual tells the operator to replace and revoke roots.
const TRUST_PROBLEMS: [&str; 5] =
    ["root_compromised", "revoked_issuer_trusted", "cross_signatures_unknown", "revocation_lost", "root_key_lost"];

pub(super) fn has_problem(problems: &[Value], codes: &[&str]) -> bool {
    problems.iter().any(|problem| codes.iter().any(|code| problem["Code"] == *code))
}

fn violation(invariant: &str, text: String) -> Violation {
    Violation { invariant: invariant.into(), text }
}

impl ScriptedOperator {
    /// Checks that the recovered server reuses no ID or index, and has no record that a recovery must drop.
    pub(super) async fn check_recovered_state(&mut self, datacenter: usize, lost: &State, backup: &State) -> Outcome {
        let members = self.shared.members(datacenter);
        let running = |_: &_| members[0].context().ok_or("the recovered server is not running".into());
        let state = self.wait(COMPLETES, running).await?.replica.state().state.clone();

        let revision = state.recovery().takeover().map_or(state.index(), |takeover| takeover.revision.0);
        if revision <= lost.index()
            || state.cluster().members().any(|member| member.node < lost.cluster().own_servers().next)
        {
            let text =
                format!("the lost servers reached index {}, and the recovery has index {revision}", lost.index());
            return Err(violation("indexes_grow_across_recovery", text));
        }

        // The later steps read the datacenter's state from the entries that it has applied.
        self.wait(COMPLETES, |shared| state_of(shared, datacenter)).await?;

        let is_dropped = |record: &StateRecord| matches!(record.survival(), Survival { is_backed_up: false, .. });
        let dropped =
            |state: &State| Vec::from_iter(state.to_records().filter(is_dropped).map(|record| format!("{record:?}")));
        let saved = dropped(backup);
        match dropped(&state).into_iter().find(|record| saved.contains(record)) {
            Some(record) => {
                Err(violation("survival_is_as_declared", format!("the recovery from a backup failed to drop {record}")))
            }
            None => Ok(()),
        }
    }

    /// Runs the servers that a takeover has replaced until they are fenced, and checks that they then issue nothing.
    pub(super) async fn check_fenced(&mut self, lost: &[Arc<Server>]) -> Outcome {
        let are_fenced = |shared: &RunContext| {
            lost.iter().for_each(|server| shared.order(DriverRequest::Start(server.host.clone())));
            let is_fenced = |server: &&Arc<Server>| {
                server.context().is_some_and(|context| {
                    context.replica.exclusion_reason().is_some()
                        || context.replica.state().state.cluster().superseded_by().is_some()
                })
            };
            lost.iter()
                .find(|server| !is_fenced(server))
                .map_or(Ok(()), |server| Err(format!("{} is not fenced", server.host)))
        };
        self.wait("lost_servers_are_fenced", are_fenced).await?;

        // Query each server twice, because the first request may use a dead connection from before its restart.
        for server in lost.iter().chain(lost) {
            let csr = PendingLeafRequest::with_numbered_key(&self.shared, server.datacenter, "service-0", 0).csr();
            let request = put("/v1/carrack/sign", Some(json!({"Csr": pem::encode(pem::CERTIFICATE_REQUEST, &csr)})));
            let Ok(response) = self.operator.clients[server.datacenter].call(&server.host, request).await else {
                continue;
            };

            // A fenced server must respond with a 5xx status. A 4xx status would mean that this request is malformed.
            if response.status < 500 {
                let text = format!("{} responded with {} {}", server.host, response.status, response.text());
                return Err(violation("fenced_primary_issues_nothing", text));
            }
            self.shared.mark(CoveragePoint::LostServerFenced);
        }
        Ok(())
    }

    /// Checks that agents and secondaries move to the recovered server while the fenced ones keep running.
    pub(super) async fn check_peers_have_left(&self, fenced: &[Arc<Server>]) -> Outcome {
        let have_left = |shared: &RunContext| {
            for server in fenced {
                if let Some(name) = state_of(shared, server.datacenter)?.recovery().awaited_handbacks().next() {
                    return Err(format!("{name} has not moved to the recovered server"));
                }
                let mut connections = shared.agents.values().filter_map(|agent| agent.connection());
                if connections.any(|connection| connection.server == server.host) {
                    return Err(format!("an agent stays connected to the fenced server {}", server.host));
                }
            }
            Ok(())
        };
        self.wait("peers_leave_fenced_server", have_left).await
    }

    /// Waits until the problems in a datacenter's status are as expected, and returns them.
    pub(super) async fn wait_for_status(
        &mut self,
        datacenter: usize,
        invariant: &str,
        is_expected: impl Fn(&[Value]) -> bool,
    ) -> Outcome<Vec<Value>> {
        let problems =
            |response: &ApiResponse| response.json()["ProblemDetails"].as_array().cloned().unwrap_or_default();
        let is_acceptable = |response: &ApiResponse| {
            response.is_success() && response.json()["Role"] == "leader" && is_expected(&problems(response))
        };

        let deadline = Instant::now() + STEP_TIMEOUT;
        let status =
            self.operator.retry_until(datacenter, deadline, "GET", "/v1/carrack/status", None, is_acceptable).await;
        status.map(|status| problems(&status)).map_err(|text| violation(invariant, text))
    }

    /// Waits until every secondary has sent its records back to the primary, checks that no revocation or deletion was
    /// undone, and repairs trust as `carrack status` advises. `taken_over` is the state from which the primary has
    /// continued, if it has just taken over.
    pub(super) async fn converge(&mut self, taken_over: Option<&State>) -> Outcome {
        let is_merged = |problems: &[Value]| !has_problem(problems, &["handback_pending", "recovery_hold"]);
        let problems = self.wait_for_status(self.primary, COMPLETES, is_merged).await?;

        let withdrawn = self.shared.workload_record().takeover.owed();
        let state = state_of(&self.shared, self.primary)?;
        // A revoked root that is active in the primary stays in the trust bundle until the operator replaces it.
        let is_reported =
            |subject: &Subject| matches!(subject, Subject::Root(_)) && has_problem(&problems, &["root_compromised"]);
        if let Some(subject) = withdrawn.iter().find(|subject| subject.is_trusted_by(&state) && !is_reported(subject)) {
            return Err(violation("revocation_survives_takeover", format!("the primary trusts {subject:?} again")));
        }
        self.check_withdrawals(false).await?;

        for token in
            self.tokens.clone().iter().filter(|token| taken_over.is_some_and(|state| token.is_trusted_by(state)))
        {
            if !token.is_trusted_by(&state_of(&self.shared, self.primary)?) {
                return Err(violation(
                    "valid_token_survives",
                    format!("merging the secondaries' records deleted the valid token {token:?}"),
                ));
            }
        }

        if self.chance(3) {
            self.settled_root().await?;
            self.replace_all_roots().await?;
        }

        let deadline = Instant::now() + STEP_TIMEOUT;
        while let Err(text) = self.repair_mesh().await? {
            if Instant::now() > deadline {
                return Err(violation(
                    "every_live_leaf_verifies",
                    format!("workloads still cannot verify each other after the takeover: {text}"),
                ));
            }
            self.pause(4).await;
        }

        self.check_withdrawals(true).await?;
        self.shared.workload_record().takeover.detached.retain(|datacenter| !self.members.contains(datacenter));
        self.wait(harm_is_reported::NAME, |shared| {
            shared.workload_record().harms.find_unreported().map_or(Ok(()), Err)
        })
        .await?;

        if self.shared.scenario.stresses_deltas() {
            self.revoke_new_leaves().await?;
        }
        self.wait(crls_converge::NAME, crls_converge::check).await
    }

    /// Resolves a trust problem that the primary's status reports. The inner result is `Ok` if there is no such problem
    /// and the workloads can verify each other's certificates.
    async fn repair_mesh(&mut self) -> Outcome<Result<(), String>> {
        self.settled_root().await?;
        let problems = self.wait_for_status(self.primary, COMPLETES, |_| true).await?;
        if has_problem(&problems, &TRUST_PROBLEMS) {
            self.note(format!("resolves {}", Value::from(problems.clone())));
            if has_problem(&problems, &["revocation_lost"]) {
                self.shared.mark(CoveragePoint::LostRevocationReported);
            }
            self.replace_all_roots().await?;
            return Ok(Err(format!("the status still reports the problems {}", Value::from(problems))));
        }

        let roots = state_of(&self.shared, self.primary)?.roots().mesh().bundle();
        let anchors = Vec::from_iter(roots.iter().map(|root| &root.material.certificate));
        let withdrawn = self.shared.workload_record().takeover.owed();
        if let Some(subject) = withdrawn.iter().find(|subject| has_forged_path(&self.shared, subject, &anchors)) {
            let text = format!("the status reports no problem, but a leaf that is forged with {subject:?} verifies");
            return Err(violation("status_reports_revoked_trust", text));
        }

        Ok(check_mesh(&self.shared, &self.members, &state_of(&self.shared, self.primary)?))
    }

    /// Checks that every datacenter enforces each revocation or deletion that a surviving datacenter had recorded.
    /// Roots and issuers are checked only after `repair_mesh`, because the operator must first replace a root that is
    /// in use.
    async fn check_withdrawals(&mut self, includes_keys: bool) -> Outcome {
        let withdrawn = self.shared.workload_record().takeover.owed();
        for (subject, datacenter) in withdrawn
            .iter()
            .flat_map(|subject| self.members.clone().into_iter().map(move |datacenter| (subject, datacenter)))
        {
            let (path, id, must_be_listed) = match subject {
                Subject::Token(accessor) => ("/v1/acl/tokens", accessor.to_string(), false),
                Subject::JwtKey(id) => ("/v1/carrack/jwt-keys", id.to_string(), false),
                Subject::Partner(name) => ("/v1/carrack/bundles", name.to_string(), false),
                Subject::Leaf(serial, _) => ("/v1/carrack/revocations", serial.to_string(), true),
                Subject::Root(root) | Subject::Issuer { root, .. } if includes_keys => {
                    ("/v1/connect/ca/roots", format!("\"ID\":\"{root}\""), false)
                }
                Subject::Root(_) | Subject::Issuer { .. } => continue,
            };

            let is_in_effect = |response: &ApiResponse| {
                response.is_success() && String::from_utf8_lossy(&response.body).contains(&id) == must_be_listed
            };
            let deadline = Instant::now() + STEP_TIMEOUT;
            self.operator.retry_until(datacenter, deadline, "GET", path, None, is_in_effect).await.map_err(|text| {
                let text = format!("{} trusts {subject:?} again: {text}", datacenter_name(datacenter));
                violation("revocation_survives_takeover", text)
            })?;
        }
        Ok(())
    }
}

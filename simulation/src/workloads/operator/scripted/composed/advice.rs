//! Runs the commands that `carrack status` advises for each problem code.

use std::{collections::BTreeMap, iter, time::Duration};

use serde_json::json;
use tokio::time::Instant;

use super::{ComposedOperator, changes::LOST_CHANGES};
use crate::{
    invariants::federation::{
        one_primary_or_reported::{CONFLICTS, LOST_CONTACT},
        role_model::{DatacenterStatus, primaries},
        withdrawal_survives,
    },
    workloads::operator::scripted::{Outcome, switchovers::STATUS_PATH},
    world::datacenter_name,
};

/// How long a problem must last before the operator acts, if carrack may still resolve it. Reconnections back off for
/// up to 30 s.
const GRACE: Duration = Duration::from_secs(40);
/// The same for a problem that only an operator resolves. It keeps the operator from repeating a running repair.
const REACTION: Duration = Duration::from_secs(5);

/// The problems for which the manual advises replacing the active root and revoking the others.
const ROOT_PROBLEMS: [&str; 5] =
    ["root_compromised", "revoked_issuer_trusted", "cross_signatures_unknown", "root_key_lost", "roots_refused"];

/// The operator's observations of the statuses.
#[derive(Default)]
pub(super) struct Symptoms {
    /// The current problems of each datacenter, with the time when they appeared or were last repaired.
    problems: BTreeMap<(usize, String), Instant>,
    primaries: Vec<usize>,
}

impl Symptoms {
    /// Returns whether a problem has appeared or ended.
    pub(super) fn update(&mut self, statuses: &[DatacenterStatus]) -> bool {
        // A new primary may resolve the problems without the operator.
        if self.primaries != primaries(statuses) {
            self.primaries = primaries(statuses);
            self.problems.clear();
        }

        let mut current = BTreeMap::new();
        for status in statuses {
            for problem in &status.response.problem_details {
                let key = (status.datacenter, problem.code.clone());
                let since = self.problems.get(&key).copied().unwrap_or_else(Instant::now);
                current.insert(key, since);
            }
        }

        let has_changed = current != self.problems;
        self.problems = current;
        has_changed
    }

    /// Returns whether one of these problems has lasted for `duration`. If so, their time starts again.
    fn take_due(&mut self, status: &DatacenterStatus, codes: &[&str], duration: Duration) -> bool {
        let mut is_due = false;
        for ((datacenter, code), since) in &mut self.problems {
            if *datacenter == status.datacenter && codes.contains(&code.as_str()) && since.elapsed() >= duration {
                *since = Instant::now();
                is_due = true;
            }
        }
        is_due
    }
}

impl ComposedOperator<'_> {
    pub(super) async fn repair(&mut self, statuses: &[DatacenterStatus], symptoms: &mut Symptoms) -> Outcome {
        for status in statuses {
            self.repair_locally(status, symptoms).await;
        }

        // The operator keeps the primary that it chose last, if that still is one.
        let mut candidates = primaries(statuses);
        candidates.retain(|candidate| Some(*candidate) != self.composition.liar);
        let kept = candidates.iter().find(|candidate| **candidate == self.script.primary).or(candidates.first());

        let Some(&primary) = kept else {
            return self.restore_primary(statuses, symptoms).await;
        };
        self.script.set_primary(primary);

        let detached = find_detached(primary, statuses, symptoms);
        for datacenter in &detached {
            self.reattach(*datacenter, primary).await?;
        }

        // The runbooks retire servers and replace roots last, because every datacenter must receive the new root.
        if statuses.iter().all(|status| status.datacenter == primary || status.follows(primary)) {
            self.repair_trust(primary, statuses, symptoms).await?;
        }
        Ok(())
    }

    /// Repairs the problems that need no decision about the primary.
    async fn repair_locally(&mut self, status: &DatacenterStatus, symptoms: &mut Symptoms) {
        let datacenter = status.datacenter;

        if symptoms.take_due(status, &["server_unreachable"], REACTION) {
            let servers = self.servers(datacenter);
            for member in &status.response.members {
                if servers.iter().all(|server| server.name != member.node_name) {
                    let path = format!("/v1/carrack/members/{}", member.node_name);
                    self.try_request(datacenter, "DELETE", &path, None).await;
                }
            }
        }

        if symptoms.take_due(status, &["changes_lost"], REACTION) {
            self.dismiss_lost_changes(datacenter).await;
        }

        if !status.is_secondary() && symptoms.take_due(status, &["switchover_unfinished"], REACTION) {
            self.finish_switchover(datacenter).await;
        }
    }

    async fn dismiss_lost_changes(&mut self, datacenter: usize) {
        let Some(leader) = self.shared.oldest_leader(datacenter) else { return };

        if !self.read_lost_changes(&leader).await {
            return;
        }

        // The list may have grown, so the CLI prints it again.
        if let Some(response) = self.try_request(datacenter, "DELETE", LOST_CHANGES, None).await {
            self.exempt_lost_changes(&leader, &response);
        }
    }

    async fn finish_switchover(&mut self, datacenter: usize) {
        let Some(switchover) = self.try_request(datacenter, "GET", STATUS_PATH, None).await else { return };
        let switchover = switchover.json();

        if switchover["Phase"] == "frozen" {
            let path = "/v1/carrack/switchover/primary";
            self.try_request(datacenter, "PUT", path, Some(json!({"Step": "abandon"}))).await;
            return;
        }

        let from = self.datacenters().into_iter().find(|from| switchover["From"] == datacenter_name(*from));
        if let Some(from) = from {
            self.repeat_switchover(from).await;
        }
    }

    /// Makes one datacenter the primary, if all are fenced or are secondaries.
    async fn restore_primary(&mut self, statuses: &[DatacenterStatus], symptoms: &mut Symptoms) -> Outcome {
        if let Some(fenced) = statuses.iter().find(|status| !status.is_secondary() && !status.is_primary()) {
            if symptoms.take_due(fenced, &["primary_superseded"], GRACE) {
                self.lift_fence(fenced, statuses).await;
            }
            return Ok(());
        }

        // If two datacenters are each other's secondaries, the runbook promotes one of them.
        let is_mutual = |status: &&DatacenterStatus| {
            statuses.iter().any(|other| status.follows(other.datacenter) && other.follows(status.datacenter))
        };
        let preferred = &statuses[self.script.primary];
        let chosen = iter::once(preferred).chain(statuses).find(is_mutual).unwrap_or(preferred);

        if !symptoms.take_due(chosen, &["primary_unreachable", "datacenter_removed"], GRACE) {
            return Ok(());
        }

        self.promote(chosen.datacenter, true).await?;
        Ok(())
    }

    /// Returns the role to a fenced primary, or finishes its switchover, while no other datacenter is a primary.
    async fn lift_fence(&mut self, fenced: &DatacenterStatus, statuses: &[DatacenterStatus]) {
        let is_named = |other: &&DatacenterStatus| {
            other.datacenter != fenced.datacenter && fenced.reports_about("primary_superseded", other.datacenter)
        };
        let Some(successor) = statuses.iter().find(is_named) else { return };

        let Some(switchover) = self.try_request(fenced.datacenter, "GET", STATUS_PATH, None).await else { return };
        if switchover.json()["Phase"] == "fenced" {
            // The servers end a switchover without the operator, if they can reach each other.
            let ends_by_itself = successor.follows(fenced.datacenter) && !self.history.may_fail_authentication;
            if (ends_by_itself && self.leaves_switchovers) || self.repeat_switchover(fenced.datacenter).await {
                return;
            }
        }

        // No operator has promoted the successor, or it has been rolled back since. A running target of a switchover
        // cannot be removed.
        self.stop_datacenter(successor.datacenter).await;
        self.remove_datacenter(successor.datacenter, fenced.datacenter).await;
        self.start_datacenter(successor.datacenter);
    }

    async fn repair_trust(
        &mut self,
        primary: usize,
        statuses: &[DatacenterStatus],
        symptoms: &mut Symptoms,
    ) -> Outcome {
        if symptoms.take_due(&statuses[primary], &["task_failing"], REACTION) {
            self.resolve_surviving_token(&statuses[primary]).await?;
        }

        // Only a secondary reports a revoked issuer whose revocation the primary has lost.
        let mut secondaries = statuses.iter().filter(|status| status.datacenter != primary);
        if symptoms.take_due(&statuses[primary], &ROOT_PROBLEMS, REACTION)
            || secondaries.any(|status| symptoms.take_due(status, &["revoked_issuer_trusted"], GRACE))
        {
            self.replace_roots(&statuses[primary]).await;
        }

        for status in statuses {
            let datacenter = status.datacenter;

            if status.reports("lost_servers_trusted") {
                self.try_request(datacenter, "DELETE", "/v1/carrack/lost-servers", None).await;
            }

            if symptoms.take_due(status, &["revocation_lost"], REACTION) {
                withdrawal_survives::check_report(status, self.has_undeclared_rollback)?;

                let problems = &status.response.problems;
                let mut named = self.sent_withdrawals.clone();
                named.retain(|withdrawal| problems.iter().any(|problem| withdrawal.is_named_in(problem)));
                for withdrawal in named {
                    self.write(primary, withdrawal).await;
                }
            }

            for other in self.datacenters() {
                let name = datacenter_name(other);
                if status.reports_about("removed_datacenter_trusted", other) {
                    let body = json!({"Datacenter": name});
                    self.try_request(datacenter, "PUT", "/v1/carrack/ca/dismissal", Some(body)).await;
                }
            }
        }
        Ok(())
    }

    /// Takes the next step toward a trust bundle with only one new root.
    async fn replace_roots(&mut self, status: &DatacenterStatus) {
        let primary = status.datacenter;
        let Some(ca) = self.try_request(primary, "GET", "/v1/carrack/ca", None).await else { return };
        let ca = ca.json();
        if !ca["Rotation"].is_null() {
            return;
        }

        let roots = ca["Roots"].as_array().cloned().unwrap_or_default();
        let retired: Vec<_> = roots.iter().filter(|root| root["Phase"] == "retired").collect();
        if retired.is_empty() || status.reports_any(&["root_key_lost", "roots_refused"]) {
            let body = json!({"ForceWithoutCrossSigning": true});
            self.try_request(primary, "PUT", "/v1/carrack/ca/rotation", Some(body)).await;
            return;
        }

        for root in retired {
            let body = json!({"RootID": root["ID"], "Force": true});
            self.try_request(primary, "PUT", "/v1/carrack/ca/root-revocation", Some(body)).await;
        }
    }
}

/// Returns the datacenters for which a status advises a federation token of `primary`.
fn find_detached(primary: usize, statuses: &[DatacenterStatus], symptoms: &mut Symptoms) -> Vec<usize> {
    let kept = &statuses[primary];
    let has_conflict = symptoms.take_due(kept, &CONFLICTS, REACTION);
    let is_waiting = symptoms.take_due(kept, &LOST_CONTACT, GRACE);

    let mut detached = Vec::new();
    for status in statuses.iter().filter(|status| status.datacenter != primary) {
        let is_awaited = kept.reports_about("handback_pending", status.datacenter)
            || kept.reports_about("secondary_unreachable", status.datacenter);

        let needs_token = (has_conflict && status.is_primary())
            || (is_waiting && is_awaited)
            || (!status.is_secondary() && symptoms.take_due(status, &CONFLICTS, REACTION))
            || (status.is_primary() && symptoms.take_due(status, &LOST_CONTACT, GRACE))
            || symptoms.take_due(status, &["primary_superseded", "datacenter_removed"], REACTION * 2)
            || symptoms.take_due(status, &["primary_unreachable"], GRACE);
        if needs_token {
            detached.push(status.datacenter);
        }
    }
    detached
}

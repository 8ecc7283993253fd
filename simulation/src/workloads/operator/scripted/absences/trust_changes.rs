//! The operator's rotations, revocations and promotions in a run with absent parties.

use std::time::Duration;

use carrack_authority::id::KeyId;
use carrack_client::ca::CaStatus;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Absence, CATCH_UP, HOUR};
use crate::{
    client::{ApiRequest, Client},
    coverage::CoveragePoint,
    invariants::{
        revocation::{programs_drop_revoked_roots, revoked_server_cannot_fence::StolenConnection},
        takeover::Subject,
        waits::{harm_is_reported, issuance_survives_absence, program_model::Program, waits_end},
    },
    scenario::absences::TrustChange,
    workloads::{
        RESPONSE_TIMEOUT,
        agent::file_program,
        operator::scripted::{Outcome, ScriptedOperator, checks::has_problem, state_of},
    },
    world::{PRIMARY, datacenter_name, shared::Violation},
};

const ROTATION: &str = "/v1/carrack/ca/rotation";
pub(super) const SECONDARY: usize = PRIMARY + 1;
/// How long a routine rotation waits for an absent CRL subscriber or datacenter. The default would outlast a run.
const ACK_TIMEOUT: &str = "90s";

impl ScriptedOperator {
    /// Makes the change, and takes `absence` if the operator has to end it first.
    pub(super) async fn change_trust(&mut self, change: TrustChange, absence: &mut Option<Absence>) -> Outcome {
        let root = self.settled_root().await?;

        match change {
            TrustChange::RevokeRoot => {
                self.revoke_new_leaf().await?;
                self.replace_and_revoke(root).await
            }
            TrustChange::RevokeIssuer => {
                self.revoke_one_issuer(root).await?;
                issuance_survives_absence::check(&mut self.status).await?;
                self.replace_and_revoke(root).await
            }
            TrustChange::RotateWithAbandonedLeaves => self.rotate_with_abandoned_leaves(root).await,
            TrustChange::RotateJwtKeys => self.run_without_secondary().await,
            TrustChange::PromoteWithoutKey => self.promote_without_key(root).await,
            TrustChange::RotateWithoutCrossSigning => self.rotate_and_watch(false).await.map(drop),
            TrustChange::RevokePrimaryServer => self.revoke_server_of(PRIMARY, root).await,
            TrustChange::RevokeSecondaryServer => self.revoke_server_of(SECONDARY, root).await,
            TrustChange::WithdrawIssuer => self.withdraw_issuer_without_force(absence).await,
            TrustChange::RemoveRoots(compromise) => self.remove_roots_without_force(compromise, root, absence).await,
        }
    }

    /// Runs `ca rotate --watch`, and forces the activation if the rotation requires a decision.
    pub(super) async fn rotate_and_watch(&mut self, is_cross_signed: bool) -> Outcome<CaStatus> {
        let body = json!({"ForceWithoutCrossSigning": !is_cross_signed, "AckTimeout": ACK_TIMEOUT});
        self.note(format!("starts a rotation with {body}"));
        self.request(self.primary, "PUT", ROTATION, Some(body)).await?;

        if self.chance(4) {
            self.pause(15).await;
            self.shared.oldest_leader(self.primary).iter().for_each(|leader| self.restart(leader));
        }

        let status = waits_end::watch(&mut self.status, |_| true).await?;
        if status.rotation.is_none() {
            return Ok(status);
        }

        self.shared.mark(CoveragePoint::OperatorPrompted);
        self.control_rotation("force").await?;
        waits_end::watch(&mut self.status, |_| true).await
    }

    async fn control_rotation(&mut self, action: &str) -> Outcome {
        let status = self.request(self.primary, "GET", "/v1/carrack/ca", None).await?;
        let path = format!("{ROTATION}/{}", status["Rotation"]["ID"]);

        self.note(format!("sends {action} to the rotation {}", status["Rotation"]));
        self.request(self.primary, "PUT", &path, Some(json!({"Action": action}))).await.map(drop)
    }

    async fn replace_and_revoke(&mut self, root: KeyId) -> Outcome {
        let is_cross_signed = self.chance(2);
        self.rotate_and_watch(is_cross_signed).await?;
        self.force_root_revocation(root).await
    }

    /// Deletes the token of all programs, and then replaces the root of their certificates.
    pub(super) async fn revoke_root_while_renewals_fail(&mut self) -> Outcome {
        let tokens = self.request(PRIMARY, "GET", "/v1/acl/tokens", None).await?;
        let is_of_programs = |token: &&Value| token["ServiceIdentities"][0]["ServiceName"] == file_program::SERVICE;
        let token = tokens.as_array().into_iter().flatten().find(is_of_programs);
        let accessor = token.and_then(|token| token["AccessorID"].as_str()).expect("the programs have no token");

        self.shared.agents.keys().for_each(|host| self.set_healthy(host, false));
        self.request(PRIMARY, "DELETE", &format!("/v1/acl/token/{accessor}"), None).await?;

        let root = self.settled_root().await?;
        self.replace_and_revoke(root).await?;
        self.wait(programs_drop_revoked_roots::NAME, |shared| programs_drop_revoked_roots::check(shared, root)).await
    }

    async fn force_root_revocation(&mut self, root: KeyId) -> Outcome {
        self.shared.workload_record().programs.revoked_roots.insert(root);
        self.withdraw(self.primary, Subject::Root(root)).await
    }

    async fn revoke_new_leaf(&mut self) -> Outcome {
        let chain = self.issue_leaf_to_revoke(PRIMARY).await?;
        self.withdraw(PRIMARY, Subject::Leaf(chain.serial, chain.not_after)).await?;
        self.shared.workload_record().programs.revoked_leaves.push(chain);
        Ok(())
    }

    pub(super) async fn revoke_one_issuer(&mut self, root: KeyId) -> Outcome {
        let issuers: Vec<_> = state_of(&self.shared, PRIMARY)?.issuance().issuers().map(|issuer| issuer.id).collect();
        let id = *issuers.choose(&mut self.operator.random).expect("the primary has no issuer");

        self.withdraw(PRIMARY, Subject::Issuer { id, root }).await
    }

    /// Every agent holds a certificate of the service `job`, which no client requests again.
    async fn rotate_with_abandoned_leaves(&mut self, root: KeyId) -> Outcome {
        match self.operator.random.random_range(0..3) {
            0 => {
                let tokens = self.request(PRIMARY, "GET", "/v1/acl/tokens", None).await?;
                let token = tokens.as_array().into_iter().flatten().find(|token| token["Description"] == "job");
                let accessor = token.and_then(|token| token["AccessorID"].as_str()).expect("the job has no token");
                self.request(PRIMARY, "DELETE", &format!("/v1/acl/token/{accessor}"), None).await?;
            }
            1 => self.shared.agents.values().filter(|agent| agent.is_up()).for_each(|agent| self.restart(&agent.host)),
            _ => self.abandon_leaf_of_server().await?,
        }
        sleep(Duration::from_secs(10)).await;

        let status = self.rotate_and_watch(true).await?;
        if !has_root(&status, root) {
            let text = format!("root {root} was pruned although an abandoned certificate under it is still valid");
            return Err(Violation { invariant: "prune_after_dependants".into(), text });
        }

        Ok(())
    }

    /// Has a server cache a leaf for a client on its own host, and then restarts that server.
    async fn abandon_leaf_of_server(&self) -> Outcome {
        let server = self.shared.members(PRIMARY).remove(0);
        let mut client = Client::for_agent(&self.shared, self.shared.operator_token());

        let path = "/v1/agent/connect/ca/leaf/job";
        let request = ApiRequest { method: "GET", path, body: None, within: RESPONSE_TIMEOUT };
        let response = server.execute(|_| Box::pin(async move { client.call("localhost", request).await })).await;
        if !matches!(&response, Some(Ok(response)) if response.is_success()) {
            return Err(format!("{} did not serve a leaf: {response:?}", server.host).into());
        }

        self.restart(&server.host);
        Ok(())
    }

    /// Stops a secondary for more than two signing periods of the JWT keys.
    async fn run_without_secondary(&mut self) -> Outcome {
        issuance_survives_absence::check(&mut self.status).await?;

        let servers = self.shared.members(SECONDARY);
        self.stop(&servers).await;
        self.set_datacenter_healthy(SECONDARY, false);
        if self.chance(3) {
            self.rotate_and_watch(true).await?;
        }

        for _ in 0..4 {
            let hours = self.operator.random.random_range(85..=170);
            self.skip_time(HOUR * hours).await;
            issuance_survives_absence::check(&mut self.status).await?;
            self.pause(15).await;
        }

        let is_reported = |problems: &[Value]| has_problem(problems, &["jwt_key_unpublished"]);
        self.wait_for_status(PRIMARY, harm_is_reported::NAME, is_reported).await?;

        self.start(&servers);
        self.set_datacenter_healthy(SECONDARY, true);
        Ok(())
    }

    async fn promote_without_key(&mut self, root: KeyId) -> Outcome {
        self.destroy(PRIMARY, None).await;
        self.set_primary(SECONDARY);

        let is_paused = self.chance(2);
        let body = if is_paused { json!({"PauseBefore": "activate"}) } else { json!({}) };
        self.request(SECONDARY, "PUT", "/v1/carrack/promotion", Some(body)).await?;

        // During the pause, the programs of the old primary count as healthy, so they must keep connecting.
        if is_paused {
            sleep(CATCH_UP).await;
            self.control_rotation("resume").await?;
        }
        self.set_datacenter_healthy(PRIMARY, false);

        waits_end::watch(&mut self.status, |status| is_replaced(status, root)).await.map(drop)
    }

    pub(super) async fn report_compromised_server(&mut self, datacenter: usize) -> Outcome {
        let servers = self.shared.members(datacenter);
        let server = servers.choose(&mut self.operator.random).expect("the datacenter has no server");
        let node = server.node().expect("the server has never run");

        if self.chance(2) {
            self.stop(std::slice::from_ref(server)).await;
            self.pause(10).await;
        }

        let stolen = match server.context().filter(|_| datacenter != PRIMARY) {
            Some(context) => Some(StolenConnection::open(&self.shared, context, PRIMARY).await?),
            None => None,
        };

        self.note(format!("revokes the server {}", server.host));
        let body = json!({"Datacenter": datacenter_name(datacenter), "NodeID": node.0});
        self.request(PRIMARY, "PUT", "/v1/carrack/ca/server-revocation", Some(body)).await?;
        server.leaves();

        if let Some(stolen) = stolen {
            stolen.claim_promotion(&self.shared, &server.host).await;
        }
        Ok(())
    }

    async fn revoke_server_of(&mut self, datacenter: usize, root: KeyId) -> Outcome {
        self.report_compromised_server(datacenter).await?;
        waits_end::watch(&mut self.status, |status| is_replaced(status, root)).await?;

        // A certificate that its agent cannot renew keeps the root in the trust bundle.
        let is_renewed = |program: &Program| program.healthy_from.is_some() || program.is_hook_failing;
        let is_drained = self.shared.workload_record().programs.by_host.values().all(is_renewed);
        if !is_drained {
            return self.force_root_revocation(root).await;
        }

        waits_end::watch(&mut self.status, |status| !has_root(status, root)).await?;
        self.shared.mark(CoveragePoint::CompromisedRootRemoved);
        Ok(())
    }

    fn set_datacenter_healthy(&self, datacenter: usize, is_healthy: bool) {
        self.shared.agents_of(datacenter).for_each(|agent| self.set_healthy(&agent.host, is_healthy));
    }
}

pub(super) fn has_root(status: &CaStatus, id: KeyId) -> bool {
    status.roots.iter().any(|root| root.id == id.to_string())
}

pub(super) fn is_replaced(status: &CaStatus, id: KeyId) -> bool {
    status.active_root().is_some_and(|root| root.id != id.to_string())
}

//! The operator removes the compromised roots without force. A disconnected host keeps its root in the trust bundle
//! until it returns or is dismissed as gone.

use std::time::Duration;

use carrack_authority::id::KeyId;
use carrack_client::ca::{CaStatus, RootRevocations};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    Absence, CATCH_UP,
    trust_changes::{SECONDARY, has_root, is_replaced},
};
use crate::{
    coverage::CoveragePoint,
    invariants::waits::{
        harm_is_reported::{self, STATUS_INTERVAL},
        healthy_programs_connect,
        waits_end::{self, ROOT_REMOVAL_MAX},
    },
    scenario::absences::Compromise,
    workloads::operator::scripted::{Outcome, ScriptedOperator},
    world::{PRIMARY, agent::AgentHost, datacenter_name, shared::Violation},
};

/// The time after which the servers count a silent agent as disconnected.
const DISCONNECTED_AFTER: Duration = Duration::from_secs(25);
/// How long a root must stay in the trust bundle after its replacement. This outlasts the wait for reloads.
const HELD_FOR: Duration = Duration::from_secs(45);

impl ScriptedOperator {
    /// `root` is the root of all programs' certificates.
    pub(super) async fn remove_roots_without_force(
        &mut self,
        compromise: Compromise,
        root: KeyId,
        absence: &mut Option<Absence>,
    ) -> Outcome {
        self.check_connected_hosts_stay().await?;

        let disconnection = absence.take_if(|absence| absence.is_disconnected());
        if let Some(absence) = &disconnection {
            sleep(DISCONNECTED_AFTER).await;
            if self.chance(3) {
                self.dismiss_as_gone_by_mistake(absence).await?;
            }
        }

        let exposed = self.respond_to_compromise(compromise, root).await?;
        let Some(absence) = disconnection else { return self.remove_compromised_roots(root).await };
        waits_end::watch(&mut self.status, |status| is_replaced(status, exposed)).await?;

        // Neither an agent's removal nor an ordinary dismissal shows that the host's programs have stopped.
        let is_removed = self.chance(3);
        if is_removed {
            self.remove_agent(&absence.agent).await?;
        } else if self.chance(2) {
            self.dismiss_agent(&absence.agent).await?;
        }
        self.check_absent_host_keeps(root, &absence.agent).await?;

        if !is_removed && self.chance(3) {
            self.set_absent(&absence, false);
            return self.remove_compromised_roots(root).await;
        }

        self.dismiss_as_gone(&absence.agent).await?;
        self.remove_compromised_roots(root).await?;
        self.shared.mark(CoveragePoint::RootRemovedAfterGoneHost);
        Ok(())
    }

    /// Tries to dismiss each healthy host as gone, which would let a removal cut off its program.
    async fn check_connected_hosts_stay(&mut self) -> Outcome {
        let healthy = self.shared.workload_record().programs.loaded(|program| program.healthy_from.is_some());

        for (host, _) in healthy {
            let agent = self.shared.agents[&host].clone();
            if self.request_gone_dismissal(&agent).await?.is_success() {
                let text = format!("{host} was dismissed as gone although it is connected");
                return Err(Violation { invariant: healthy_programs_connect::NAME.into(), text });
            }
        }
        Ok(())
    }

    /// The host reconnects after its dismissal, so its certificates must count during its next absence.
    async fn dismiss_as_gone_by_mistake(&mut self, absence: &Absence) -> Outcome {
        self.dismiss_as_gone(&absence.agent).await?;

        self.set_absent(absence, false);
        sleep(CATCH_UP).await;
        self.set_gone(&absence.agent, false);

        self.set_absent(absence, true);
        Ok(())
    }

    /// Starts the replacement of the active root, and returns that root.
    async fn respond_to_compromise(&mut self, compromise: Compromise, root: KeyId) -> Outcome<KeyId> {
        let datacenter = match compromise {
            Compromise::PrimaryServer => PRIMARY,
            Compromise::SecondaryServer => SECONDARY,
            Compromise::Issuer => {
                self.revoke_one_issuer(root).await?;

                let is_cross_signed = self.chance(2);
                self.rotate_and_watch(is_cross_signed).await?;
                return Ok(root);
            }
        };

        // After an earlier rotation, the server exposes more than one root.
        if self.chance(3) {
            self.rotate_and_watch(true).await?;
        }

        let active = self.settled_root().await?;
        self.report_compromised_server(datacenter).await?;
        Ok(active)
    }

    /// Checks that a disconnected host's root stays in the trust bundle, and that the status names the host.
    async fn check_absent_host_keeps(&mut self, root: KeyId, agent: &AgentHost) -> Outcome {
        let deadline = Instant::now() + HELD_FOR;
        while Instant::now() < deadline {
            self.request_root_removal().await?;

            if !self.is_in_bundle(root).await? {
                let text = format!("root {root} was removed without force, although {} may still use it", agent.host);
                return Err(Violation { invariant: "prune_after_dependants".into(), text });
            }
            sleep(STATUS_INTERVAL).await;
        }

        self.check_advice_for(agent).await
    }

    /// Checks that the primary's status has the command that releases the root.
    async fn check_advice_for(&mut self, agent: &AgentHost) -> Outcome {
        let datacenter = datacenter_name(agent.datacenter);
        let command = format!("carrack ca dismiss --party agent/{} --gone --dc {datacenter}", agent.name);

        let causes = self.status.read_status(PRIMARY).await?.causes;
        if causes.iter().any(|cause| cause.command.as_ref() == Some(&command)) {
            return Ok(());
        }

        let text = format!("{} keeps a compromised root trusted, but no cause has `{command}`: {causes:?}", agent.host);
        Err(Violation { invariant: harm_is_reported::NAME.into(), text })
    }

    /// Repeats the request as `ca revoke --compromised-roots` does, until `root` and all other such roots are removed.
    async fn remove_compromised_roots(&mut self, root: KeyId) -> Outcome {
        let deadline = Instant::now() + ROOT_REMOVAL_MAX;

        loop {
            let response = self.request_root_removal().await?;
            if response.roots.is_empty() && !self.is_in_bundle(root).await? {
                self.note("has removed all compromised roots".into());
                return Ok(());
            }

            if Instant::now() > deadline {
                let seconds = ROOT_REMOVAL_MAX.as_secs();
                let text = format!("the compromised roots are not removed after {seconds} s: {response:?}");
                return Err(Violation { invariant: waits_end::NAME.into(), text });
            }
            sleep(STATUS_INTERVAL).await;
        }
    }

    async fn request_root_removal(&mut self) -> Outcome<RootRevocations> {
        let request = json!({"Compromised": true});
        let body = self.request(PRIMARY, "PUT", "/v1/carrack/ca/root-revocations", Some(request)).await?;
        let response: RootRevocations = serde_json::from_value(body).expect("failed to parse the removed roots");

        for root in response.roots.iter().filter(|root| root.revoked) {
            self.note(format!("removes root {}", root.root_id));
        }
        Ok(response)
    }

    async fn is_in_bundle(&mut self, root: KeyId) -> Outcome<bool> {
        let body = self.request(PRIMARY, "GET", "/v1/carrack/ca", None).await?;
        let status: CaStatus = serde_json::from_value(body).expect("failed to parse the response of /v1/carrack/ca");

        Ok(has_root(&status, root))
    }
}

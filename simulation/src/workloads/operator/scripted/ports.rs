//! The operator's script for ports: it allows, denies and deletes them, first during the faults and then without any.
//! It finally upgrades the agent that the servers refuse.

use carrack_authority::id::FeatureLevel;
use rand::seq::IndexedRandom;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Outcome, POLL_INTERVAL, STEP_TIMEOUT, ScriptedOperator};
use crate::{
    coverage::CoveragePoint,
    invariants::{authorization::port_denial_holds, federation::outdated_peer_is_refused},
    scenario::ports::SECONDARY,
    world::{PRIMARY, shared::Violation},
};

const EXACT: &str = "/v1/connect/intentions/exact?source=api&destination=web";
const PORTS: [u16; 2] = [80, 9090];

impl ScriptedOperator {
    pub(super) async fn run_with_ports(&mut self) -> Outcome {
        self.request(PRIMARY, "PUT", EXACT, Some(json!({ "Action": "allow" }))).await?;

        while Instant::now() < self.formed_at + self.shared.scenario.chaos {
            let port = *PORTS.choose(&mut self.operator.random).expect("there are no ports");
            let action = [Some(true), Some(false), None].choose(&mut self.operator.random).copied().flatten();
            self.set_port(port, action).await?;
        }

        for port in PORTS {
            self.set_port(port, Some(false)).await?;
        }

        self.wait_for_refusal_of_secondary().await?;
        self.upgrade_outdated_agents().await?;
        self.shared.mark(CoveragePoint::OutdatedPeersRefused);

        for port in PORTS {
            self.set_port(port, None).await?;
        }
        Ok(())
    }

    async fn wait_for_refusal_of_secondary(&self) -> Outcome {
        let deadline = Instant::now() + STEP_TIMEOUT;

        while !outdated_peer_is_refused::is_secondary_refused(&self.shared, SECONDARY).await {
            if Instant::now() > deadline {
                let text = "no error of the primary names the feature level of an outdated secondary".into();
                return Err(Violation { invariant: outdated_peer_is_refused::NAME.into(), text });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Installs the previous release on each agent that reports its refusal, and waits until it enforces the ports.
    async fn upgrade_outdated_agents(&self) -> Outcome {
        for agent in self.shared.agents.values().filter(|agent| agent.is_outdated()) {
            self.wait(outdated_peer_is_refused::NAME, |_| outdated_peer_is_refused::check_agent_reports_refusal(agent))
                .await?;

            self.note(format!("upgrades {}", agent.host));
            agent.install(FeatureLevel::OLDEST);
            self.restart(&agent.host);
        }

        self.wait(port_denial_holds::NAME, port_denial_holds::check).await
    }

    /// Allows, denies or deletes a port, and waits until every agent enforces the result.
    async fn set_port(&mut self, port: u16, is_allowed: Option<bool>) -> Outcome {
        self.note(format!("sets the intention of port {port} to {is_allowed:?}"));
        let body = is_allowed.map(|is_allowed| json!({ "Action": if is_allowed { "allow" } else { "deny" } }));
        let method = if body.is_some() { "PUT" } else { "DELETE" };

        self.request(PRIMARY, method, &format!("{EXACT}:{port}"), body).await?;

        self.record_port(port, is_allowed);
        self.wait(port_denial_holds::NAME, port_denial_holds::check).await
    }

    fn record_port(&self, port: u16, is_allowed: Option<bool>) {
        let model = &mut self.shared.workload_record().ports;
        model.decisions.clear();
        match is_allowed {
            Some(is_allowed) => drop(model.actions.insert(port, is_allowed)),
            None => drop(model.actions.remove(&port)),
        }
    }
}

//! The operator's script for service discovery: it deploys the services, and waits for the catalog to converge. It then
//! clones an agent, or loses a host and removes its agent.

use std::time::Duration;

use rand::RngExt;
use serde_json::json;
use tokio::time::{sleep, sleep_until};

use super::{Outcome, ScriptedOperator};
use crate::{
    invariants::discovery::{catalog_converges, removal_withdraws_addresses},
    workloads::discovery::{self, bad_hosts},
    world::{PRIMARY, network::set_partitioned},
};

/// Instances stop changing up to this long before the last fault ends. A later change would repair a lost report.
const FROZEN_MAX: Duration = Duration::from_secs(40);
/// The time for a partitioned agent to give up its connection.
const DISCONNECTED_WITHIN: Duration = Duration::from_secs(15);

impl ScriptedOperator {
    pub(super) async fn run_with_discovery(&mut self) -> Outcome {
        for service in discovery::services(&self.shared) {
            let selector = format!("unix.uid == {}", service.user);
            let rule =
                json!({"AuthMethod": "unix", "BindType": "service", "BindName": service.name, "Selector": selector});
            self.request(PRIMARY, "PUT", "/v1/acl/binding-rule", Some(rule)).await?;
        }
        self.operator.create_service_token(discovery::WEB).await?;

        discovery::start_proxies(&self.shared);

        let faults_end_at = self.formed_at + self.shared.scenario.chaos;
        sleep_until(faults_end_at - self.operator.random.random_range(Duration::ZERO..FROZEN_MAX)).await;
        self.shared.workload_record().discovery.is_frozen = true;
        self.note("the instances stop changing".into());

        sleep_until(faults_end_at).await;
        catalog_converges::check(&self.shared).await?;

        if self.shared.scenario.seed % 2 == 1 {
            return bad_hosts::clone_an_agent(&self.shared, &mut self.operator.random).await;
        }
        let (node, service) = bad_hosts::lose_a_host(&self.shared, &mut self.operator.random).await?;
        self.remove_lost_agent(&node, &service).await
    }

    /// In half of the runs, the other agents miss the removal, and receive its result when they reconnect.
    async fn remove_lost_agent(&mut self, node: &str, service: &str) -> Outcome {
        let shared = self.shared.clone();
        let is_missed = self.chance(2);
        let cut_off = Vec::from_iter(shared.agents.values().filter(|agent| is_missed && agent.name != node));

        for agent in &cut_off {
            set_partitioned(&shared, &agent.host, true);
        }
        shared.workload_record().discovery.removed_service = Some(service.into());
        self.attempt(PRIMARY, "DELETE", &format!("/v1/carrack/agents/{node}"), None).await?;

        if is_missed {
            sleep(DISCONNECTED_WITHIN).await;
        }
        for agent in &cut_off {
            set_partitioned(&shared, &agent.host, false);
        }

        self.wait(removal_withdraws_addresses::NAME, |shared| removal_withdraws_addresses::check(shared, node, service))
            .await
    }
}

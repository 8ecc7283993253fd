//! The operator's script for service discovery: it deploys the services, and waits for the catalog to converge.

use std::time::Duration;

use rand::RngExt;
use serde_json::json;
use tokio::time::sleep_until;

use super::{Outcome, ScriptedOperator};
use crate::{invariants::discovery::catalog_converges, workloads::discovery, world::PRIMARY};

/// Instances stop changing up to this long before the last fault ends. A later change would repair a lost report.
const FROZEN_MAX: Duration = Duration::from_secs(40);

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
        catalog_converges::check(&self.shared).await
    }
}

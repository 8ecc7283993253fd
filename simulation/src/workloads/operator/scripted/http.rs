//! The operator's script for HTTP rules: it changes the rules and restarts the proxies, first during the faults and then
//! without any.

use std::time::Duration;

use futures::future::join_all;
use hyper::{StatusCode, Version};
use rand::RngExt;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Outcome, STEP_TIMEOUT, ScriptedOperator};
use crate::{
    invariants::http::{connection_counters_agree, drain_loses_no_request, model, request_counters_are_exact},
    workloads::http::{
        self, API, Deployment, WEB,
        clients::{self, HttpClient},
    },
    world::PRIMARY,
};

/// The time within which a proxy must apply a change that its agent has. It includes reconnecting to the agent.
const REAUTHORIZE_TIME: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

impl ScriptedOperator {
    pub(super) async fn run_with_http(&mut self) -> Outcome {
        for (service, user) in [API, WEB] {
            let selector = format!("unix.uid == {user}");
            let rule = json!({"AuthMethod": "unix", "BindType": "service", "BindName": service, "Selector": selector});
            self.request(PRIMARY, "PUT", "/v1/acl/binding-rule", Some(rule)).await?;
        }
        self.write_rules(0).await?;

        let mut deployment = Deployment::start(&self.shared).await;
        let clients = clients::start(&self.shared);
        sleep(REAUTHORIZE_TIME).await;

        while Instant::now() < self.formed_at + self.shared.scenario.chaos {
            self.change_rules().await?;
            if self.chance(3) {
                deployment.restart(self.operator.random.random_range(0..2)).await;
            }
        }
        self.change_rules().await?;

        self.shared.workload_record().http.is_calm = true;
        for instance in 0..2 {
            drain_loses_no_request::check_drain(&self.shared, deployment.restart(instance).await);
            self.change_rules().await?;
            self.change_rules().await?;
        }

        self.shared.workload_record().http.is_stopping = true;
        join_all(clients).await.into_iter().for_each(|exit| exit.expect("a client has panicked"));
        let observed = self.shared.workload_record().http.observed;
        let connections = self.shared.workload_record().http.connections;
        let metrics = deployment.into_metrics().await;
        request_counters_are_exact::check(&self.shared, observed, &metrics);
        connection_counters_agree::check(&self.shared, connections, &metrics);
        Ok(())
    }

    async fn write_rules(&mut self, version: u64) -> Outcome {
        self.note(format!("writes version {version} of the HTTP rules"));
        self.shared.workload_record().http.latest = version;

        let path = format!("/v1/connect/intentions/exact?source={}&destination={}", API.0, WEB.0);
        self.request(PRIMARY, "PUT", &path, Some(model::intention(version))).await.map(drop)
    }

    /// Writes the next version, and waits until every proxy must have it.
    async fn change_rules(&mut self) -> Outcome {
        let version = self.shared.workload_record().http.latest + 1;
        self.write_rules(version).await?;

        let deadline = Instant::now() + STEP_TIMEOUT;
        while !self.confirm_rules(version).await {
            if Instant::now() > deadline {
                return Err(format!("no proxy enforces version {version} of the HTTP rules").into());
            }
            sleep(PROBE_INTERVAL).await;
        }
        Ok(())
    }

    /// A new connection shows which version the agent has. The open connections must follow unless the agent then exits.
    async fn confirm_rules(&self, version: u64) -> bool {
        let agent = http::agent(&self.shared);
        let incarnation = agent.starts();

        // Version 0 would allow the second request too.
        let mut client = HttpClient::new(&self.shared, Version::HTTP_11);
        for (path, expected) in
            [("/admin".into(), StatusCode::FORBIDDEN), (format!("/version/{version}"), StatusCode::OK)]
        {
            if client.get(&path, &[]).await.ok() != Some(expected) {
                return false;
            }
        }

        sleep(REAUTHORIZE_TIME).await;
        if !agent.is_up() || agent.starts() != incarnation {
            return false;
        }
        self.shared.workload_record().http.confirmed = (version, incarnation);
        true
    }
}

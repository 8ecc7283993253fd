//! The script of a run with pod agents. The operator also acts as the kubelet: it starts, restarts and ends the pods.

mod health;
mod transparent;

use std::time::Duration;

use rand::seq::IndexedRandom;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Outcome, POLL_INTERVAL, STEP_TIMEOUT, ScriptedOperator};
use crate::{
    coverage::CoveragePoint,
    invariants::{
        pod_agents::{ended_pod_leaves_nothing, pod_model::PodRecords, traffic_is_reported_by_its_service},
        waits::status_clears::{self, WAIT_PROBLEMS},
    },
    world::{
        PRIMARY,
        injected_pod::{InjectedPod, POD_AUTH_METHOD},
        kubernetes::{AUDIENCE, ApiServerBehavior, Kubernetes, NAMESPACE, PodState},
        server::Phase,
        shared::{DriverRequest, RunContext},
    },
};

const ROTATION: &str = "/v1/carrack/ca/rotation";
/// The leader checks the pods three times in this period.
const OUTAGE_DURATION: Duration = Duration::from_secs(45);
const OUTAGES: [ApiServerBehavior; 4] = [
    ApiServerBehavior::Unavailable,
    ApiServerBehavior::Forbidden,
    ApiServerBehavior::Misrouted,
    ApiServerBehavior::Unresponsive,
];
const ENDINGS: [PodState; 5] =
    [PodState::Stopping, PodState::Deleted, PodState::Replaced, PodState::Finished, PodState::PastGracePeriod];

impl ScriptedOperator {
    pub(super) async fn run_with_pod_agents(&mut self) -> Outcome {
        // The leader infers from this account that the namespace exists.
        self.shared.kubernetes.create_account(PRIMARY, "default", self.shared.clock.micros());
        self.create_pod_auth_method().await?;
        if self.shared.scenario.has_transparent_pods {
            return self.run_with_transparent_pods().await;
        }

        for pod in InjectedPod::all() {
            self.schedule_pod(pod);
            pod.set_selected(&self.shared, true);
            pod.set_ready(&self.shared, false);
            self.join_pod_agent(pod).await?;
        }
        self.wait("liveness", check_running_pods).await?;

        if self.shared.scenario.seed.is_multiple_of(2) {
            self.change_pod_health().await?;
        } else {
            self.end_pods().await?;
        }

        let traffic = self.request(PRIMARY, "GET", "/v1/carrack/edges/live", None).await?;
        traffic_is_reported_by_its_service::check(&self.shared, &traffic);
        Ok(())
    }

    async fn end_pods(&mut self) -> Outcome {
        // The first pod never restarts or ends, so it abandons no certificate.
        let short_lived = Vec::from_iter(InjectedPod::all().skip(1));
        for pod in &short_lived {
            if self.chance(3) {
                self.join_pod_agent(*pod).await?;
            }
        }
        self.fail_api_server(short_lived[0]).await;

        if self.chance(2) {
            self.attempt(PRIMARY, "PUT", ROTATION, Some(json!({}))).await?;
        }
        for pod in &short_lived {
            self.end_pod(*pod).await;
        }

        sleep_until(self.formed_at + self.shared.scenario.chaos).await;
        self.shared.kubernetes.force_behavior(PRIMARY, Some(ApiServerBehavior::Healthy));
        self.check_cleanup(&short_lived).await
    }

    /// The `unix` rule and `NodeAgentAccounts` would give an unrestricted agent the identities that the pods request.
    async fn create_pod_auth_method(&mut self) -> Outcome {
        let accounts = Vec::from_iter(InjectedPod::all().map(|pod| format!("{NAMESPACE}/{}", pod.name())));
        let config = json!({
            "Host": Kubernetes::url(PRIMARY),
            "ServiceAccountJWT": self.shared.kubernetes.sign(PRIMARY, "reviewer", AUDIENCE),
            "NodeAgentAccounts": accounts,
        });
        let method = json!({"Name": POD_AUTH_METHOD, "Type": "kubernetes", "Config": config});

        // A retry is refused if the first attempt has committed. Without the method, the binding rule fails.
        self.attempt(PRIMARY, "PUT", "/v1/acl/auth-method", Some(method)).await?;

        for (method, service, selector) in
            [(POD_AUTH_METHOD, "${serviceaccount.name}", ""), ("unix", "host-program", "unix.uid == 0")]
        {
            let rule = json!({"AuthMethod": method, "BindType": "service", "BindName": service, "Selector": selector});
            self.request(PRIMARY, "PUT", "/v1/acl/binding-rule", Some(rule)).await?;
        }
        Ok(())
    }

    fn schedule_pod(&self, pod: InjectedPod) {
        let kubernetes = &self.shared.kubernetes;
        let name = pod.name();

        kubernetes.create_account(PRIMARY, &name, self.shared.clock.micros());
        kubernetes.schedule_pod(PRIMARY, &name, &name, "node");
        kubernetes.project_token(PRIMARY, &name, pod.token());
    }

    /// Logs the pod in and starts its agent with a new key, until that agent has joined.
    async fn join_pod_agent(&mut self, pod: InjectedPod) -> Outcome {
        let agent = pod.agent(&self.shared);
        let login = json!({"AuthMethod": POD_AUTH_METHOD, "BearerToken": pod.token()});
        let deadline = Instant::now() + STEP_TIMEOUT;

        while Instant::now() < deadline {
            let response = self.request(PRIMARY, "POST", "/v1/carrack/pod-agent-login", Some(login.clone())).await?;
            let token = response["Token"].as_str().and_then(|token| token.parse().ok());

            agent.will_join(token.expect("the login response has no agent token"));
            self.shared.order(DriverRequest::Wipe(agent.host.clone()));
            self.shared.order(DriverRequest::Start(agent.host.clone()));

            while matches!(agent.phase(), Phase::Off | Phase::Starting) && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
            if agent.phase() == Phase::Running {
                return Ok(());
            }
        }

        Err(format!("the agent of {} cannot join: {:?}", pod.name(), agent.phase()).into())
    }

    /// Makes the API server fail, while the agent of a running pod is down.
    async fn fail_api_server(&mut self, disconnected: InjectedPod) {
        let outage = *OUTAGES.choose(&mut self.operator.random).expect("there is no kind of outage");
        self.note(format!("the API server becomes {outage:?}"));
        self.shared.kubernetes.force_behavior(PRIMARY, Some(outage));
        self.kill_containers(disconnected);

        sleep(OUTAGE_DURATION).await;

        // In the other runs, the pods end during the outage.
        if !self.chance(3) {
            self.note("the API server recovers".into());
            self.shared.kubernetes.force_behavior(PRIMARY, None);
        }
        disconnected.agent(&self.shared).set_disabled(false);
    }

    async fn end_pod(&mut self, pod: InjectedPod) {
        self.pause(8).await;

        let ending = *ENDINGS.choose(&mut self.operator.random).expect("there is no kind of ending");
        self.note(format!("the pod {} becomes {ending:?}", pod.name()));
        self.shared.kubernetes.set_pod_state(PRIMARY, &pod.name(), ending);

        // Containers have a grace period, and can outlive a forced deletion.
        if ending == PodState::Stopping || self.chance(2) {
            self.pause(20).await;
        }
        self.kill_containers(pod);

        if ending == PodState::Stopping {
            self.shared.kubernetes.set_pod_state(PRIMARY, &pod.name(), PodState::Deleted);
        }
    }

    fn kill_containers(&self, pod: InjectedPod) {
        let agent = pod.agent(&self.shared);
        agent.set_disabled(true);
        self.shared.order(DriverRequest::Kill(agent.host.clone()));
    }

    async fn check_cleanup(&mut self, ended: &[InjectedPod]) -> Outcome {
        ended_pod_leaves_nothing::check_records(&self.shared, ended).await?;
        self.wait("liveness", check_running_pods).await?;

        // Without cross-signing, the status would report a remaining party as harmed.
        self.settled_root().await?;
        self.request(PRIMARY, "PUT", ROTATION, Some(json!({"ForceWithoutCrossSigning": true}))).await?;
        ended_pod_leaves_nothing::check_rotation(&mut self.status, ended).await?;
        self.shared.mark(CoveragePoint::RotatedAfterPodsEnded);

        status_clears::check(&mut self.status, WAIT_PROBLEMS, "the pods have ended").await
    }
}

/// Checks that each running pod has an agent, a token and an instance.
fn check_running_pods(shared: &RunContext) -> Result<(), String> {
    let leader = shared.oldest_leader(PRIMARY).and_then(|host| shared.servers[&host].context());
    let applied = leader.ok_or("the datacenter has no leader")?.replica.state();

    for pod in InjectedPod::all().filter(|pod| pod.state(shared) == Some(PodState::Running)) {
        let records = PodRecords::count(&applied.state, pod);
        if [records.agents, records.tokens, records.instances].contains(&0) {
            return Err(format!("the running pod {} has only {records:?}", pod.name()));
        }
    }
    Ok(())
}

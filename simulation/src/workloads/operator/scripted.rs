//! The operator in a scripted run, who follows the manual and checks the result through the API. In a takeover run, the
//! script takes backups, rotates and revokes roots, and recovers from the loss of a datacenter. The checked guarantees
//! are in docs/internals/takeover.md. `meshes` has the script for runs with Linkerd and Istio proxies, and
//! `absences` has the one for runs with absent parties. `switchovers` moves the primary role while servers crash.
//! `discovery` deploys services that find each other in the catalog, and `pod_agents` starts and ends pods.
//! `sign_ins` signs people in through an OpenID provider. `composed` combines the recovery procedures.
//! `http` changes the HTTP rules that proxies enforce, and `ports` the intentions for ports.
//! `configuration` changes agent settings and the distances between datacenters. `old_data` upgrades data of old levels.

mod absences;
mod changes;
mod checks;
mod composed;
mod configuration;
mod disasters;
mod discovery;
mod http;
mod meshes;
pub(super) mod old_data;
mod pod_agents;
mod ports;
mod sign_ins;
mod switchovers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::State;
use carrack_server::backup::recover::UnlockedBackup;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{OPERATOR, Operator, POLL_INTERVAL};
use crate::{
    client::ApiResponse,
    invariants::takeover::Subject,
    trace::Kind,
    workloads::{StatusClient, describe_hosts},
    world::{
        PRIMARY,
        server::Server,
        shared::{DriverRequest, RunContext, Violation},
    },
};

/// The timeout of each step of the operator's script. It is longer than any fault, and shorter than the timeouts after
/// which a root rotation continues without waiting.
const STEP_TIMEOUT: Duration = Duration::from_secs(400);
const COMPLETES: &str = "takeover_completes";

type Outcome<T = ()> = Result<T, Violation>;

/// Converts the error of a failed script step to a violation, because every procedure in the manual must succeed.
impl From<String> for Violation {
    fn from(text: String) -> Self {
        Self { invariant: COMPLETES.into(), text }
    }
}

/// Starts the primary's empty servers in a random order, and kills one of them while they form the datacenter.
pub(super) async fn form_by_join_secret(operator: &mut Operator) {
    let shared = operator.shared.clone();
    let servers = Vec::from_iter(shared.servers_of(PRIMARY).take(shared.scenario.servers));
    servers.iter().for_each(|server| server.will_form());

    for is_kill in [false, false, true] {
        let host = servers.choose(&mut operator.random).expect("the primary has no servers").host.clone();
        shared.order(if is_kill { DriverRequest::Kill(host) } else { DriverRequest::Start(host) });
        sleep(Duration::from_millis(operator.random.random_range(100..1500))).await;
    }
}

pub(super) async fn run(operator: Operator) -> turmoil::Result {
    let shared = operator.shared.clone();
    let formed_at = Instant::now();
    let members = (0..shared.scenario.datacenters()).collect();
    let backups = BTreeMap::new();
    let tokens = Vec::new();
    let status = StatusClient::new(&shared);
    let mut operator = ScriptedOperator {
        shared: shared.clone(),
        operator,
        status,
        formed_at,
        primary: PRIMARY,
        members,
        backups,
        tokens,
    };
    tokio::task::spawn_local(StatusClient::new(&shared).monitor_harm());

    let result = if let Some(change) = shared.scenario.trust_change {
        operator.run_with_absences(change).await
    } else if let Some(composition) = shared.scenario.composition {
        operator.run_composed(composition).await
    } else if shared.scenario.has_switchover() {
        operator.run_with_switchovers().await
    } else if shared.scenario.has_discovery {
        operator.run_with_discovery().await
    } else if shared.scenario.has_pod_agents {
        operator.run_with_pod_agents().await
    } else if shared.scenario.has_sign_ins {
        operator.run_with_sign_ins().await
    } else if shared.scenario.has_http {
        operator.run_with_http().await
    } else if shared.scenario.has_ports {
        operator.run_with_ports().await
    } else if shared.scenario.has_configuration {
        operator.run_with_configuration().await
    } else if shared.scenario.old_level().is_some() {
        operator.run_with_old_data().await
    } else if shared.scenario.has_proxies {
        operator.run_with_proxies().await
    } else {
        operator.run_with_takeovers().await
    };
    if let Err(violation) = result {
        shared.violate(&violation.invariant, format!("{}; {}", violation.text, describe_hosts(&shared)));
    }

    shared.workload_record().takeover.is_finished = true;
    Ok(())
}

struct ScriptedOperator {
    shared: Arc<RunContext>,
    operator: Operator,
    status: StatusClient,
    /// The time at which the cluster formed. Times in the fault plan are relative to it.
    formed_at: Instant,
    primary: usize,
    /// The indexes of the datacenters that the script has not destroyed.
    members: BTreeSet<usize>,
    /// The backups of each datacenter that were taken in its current role, as primary or as secondary.
    backups: BTreeMap<usize, Vec<Arc<UnlockedBackup>>>,
    /// The global tokens that the operator has created and never deleted.
    tokens: Vec<Subject>,
}

impl ScriptedOperator {
    async fn run_with_takeovers(&mut self) -> Outcome {
        for _ in 0..3 {
            self.create_token(self.primary).await?;
        }
        self.add_partner().await?;

        for _ in 0..self.operator.random.random_range(1..=2) {
            for datacenter in self.members.clone() {
                if self.backups.get(&datacenter).is_none_or(Vec::is_empty) || self.chance(3) {
                    self.back_up(datacenter).await?;
                }
            }

            if self.shared.scenario.stresses_deltas() {
                self.revoke_new_leaves().await?;
            }

            for _ in 0..self.operator.random.random_range(2..=6) {
                self.change().await?;
            }

            self.lose_datacenter().await?;
        }
        Ok(())
    }

    fn set_primary(&mut self, datacenter: usize) {
        self.primary = datacenter;
        self.shared.workload_record().takeover.primary = datacenter;
    }

    fn chance(&mut self, one_in: u32) -> bool {
        self.operator.random.random_ratio(1, one_in)
    }

    fn note(&self, text: String) {
        self.shared.note(OPERATOR, Kind::Client, text);
    }

    async fn pause(&mut self, seconds_max: u64) {
        sleep(Duration::from_millis(self.operator.random.random_range(0..seconds_max * 1000))).await;
    }

    fn secondaries(&self) -> Vec<usize> {
        self.members.iter().copied().filter(|datacenter| *datacenter != self.primary).collect()
    }

    /// Repeats a request until it succeeds, and returns the response body.
    async fn request(&mut self, datacenter: usize, method: &str, path: &str, body: Option<Value>) -> Outcome<Value> {
        Ok(self
            .operator
            .retry_until_success(datacenter, Instant::now() + STEP_TIMEOUT, method, path, body)
            .await?
            .json())
    }

    /// Repeats a request until it succeeds or is refused.
    async fn attempt(
        &mut self,
        datacenter: usize,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Outcome<ApiResponse> {
        let is_decided = |response: &ApiResponse| response.is_success() || (400..429).contains(&response.status);
        let deadline = Instant::now() + STEP_TIMEOUT;
        Ok(self.operator.retry_until(datacenter, deadline, method, path, body, is_decided).await?)
    }

    /// Waits until `check` succeeds. On timeout, returns a violation of `invariant` with the last error as its text.
    async fn wait<T>(&self, invariant: &str, check: impl Fn(&RunContext) -> Result<T, String>) -> Outcome<T> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            match check(&self.shared) {
                Ok(value) => return Ok(value),
                Err(text) if Instant::now() > deadline => return Err(Violation { invariant: invariant.into(), text }),
                Err(_) => sleep(POLL_INTERVAL * 4).await,
            }
        }
    }

    /// Kills the servers, and keeps the supervisor from restarting them.
    async fn stop(&self, servers: &[Arc<Server>]) {
        for server in servers {
            server.leaves();
            self.shared.order(DriverRequest::Kill(server.host.clone()));
        }
        sleep(POLL_INTERVAL * 2).await;
    }

    /// Starts the servers as members of their datacenter.
    fn start(&self, servers: &[Arc<Server>]) {
        for server in servers {
            server.returns();
            self.shared.order(DriverRequest::Start(server.host.clone()));
        }
    }

    fn restart(&self, host: &str) {
        self.shared.order(DriverRequest::Kill(host.into()));
        self.shared.order(DriverRequest::Start(host.into()));
    }
}

/// Returns the newest state that a member of the datacenter has applied.
fn state_of(shared: &RunContext, datacenter: usize) -> Result<State, String> {
    let state = shared.workload_record().takeover.states.get(&datacenter).cloned();
    state.ok_or_else(|| format!("datacenter {datacenter} has applied no entry"))
}

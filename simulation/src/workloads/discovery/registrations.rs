//! Writes directly to one agent's registry, with the token of `web`. This bypasses the agent's permission check, as a
//! compromised agent could. The registrations are misdirected, unauthorized, large or flapping.

use std::time::Duration;

use carrack_agent::catalog::{Lease, LeaseState, Registry, ReportError};
use carrack_authority::catalog::{Check, CheckKind, CheckStatus, Definition, Instance, InstanceKind, ProxyTarget};
use tokio::time::sleep;
use uuid::Uuid;

use super::{Node, PortRange, STEADY_SLOT, WEB, instance_address, service_name};
use crate::{
    coverage::CoveragePoint,
    invariants::discovery::{catalog_model::Registration, registration_is_authorized::UNAUTHORIZED_TAG},
    workloads::{POLL_INTERVAL, agent::AgentWorker},
};

/// Together, this many large instances exceed the size of one command.
const LARGE_INSTANCES: u16 = 14;
const LARGE_TAGS: usize = 24;
const LARGE_TAG_BYTES: usize = 120;
const FLAPS: usize = 200;
const FLAP_INTERVAL: Duration = Duration::from_millis(50);

struct Registrant {
    node: Node,
    registry: Registry,
    /// The secret of the token of `web`.
    secret: Uuid,
}

/// Runs on the first agent's host after each start. The other agents stay quiet, because any report repairs a lost one.
pub(crate) async fn run(worker: AgentWorker) {
    let Some(node) = Node::all(&worker.shared).next().filter(|node| node.agent.host == worker.agent.host) else {
        return;
    };
    let registry = node.agent.caches().expect("the agent is not running").registry;
    let secret = wait_for_token(&node).await;
    let registrant = Registrant { node, registry, secret };

    let _misdirected = registrant.register_misdirected();
    if !registrant.node.is_frozen() {
        registrant.register_unauthorized().await;
        registrant.register_large().await;
        registrant.flap().await;
    }

    std::future::pending().await
}

async fn wait_for_token(node: &Node) -> Uuid {
    loop {
        if let Some(secret) = node.shared.workload_record().service_tokens.get(WEB) {
            return secret.parse().expect("the token's secret is not a UUID");
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Registrant {
    /// Registers the address of the node's steady service as an instance of `web`. The token permits that.
    fn register_misdirected(&self) -> Lease {
        let port = self.node.port(PortRange::Mesh, STEADY_SLOT);
        let definition = Definition { kind: InstanceKind::Native, port, ..self.permitted("misdirected") };

        let model = &mut self.node.shared.workload_record().discovery;
        model.live.insert(Registration::from_definition(&self.node.agent.name, &definition), true);
        model.misdirected_ports.insert(port);

        self.register([definition], self.secret)
    }

    async fn register_unauthorized(&self) {
        let victim = service_name(&self.node.steady_service().name);
        let sidecar = InstanceKind::Proxy(ProxyTarget { service: victim.clone(), instance: None });
        let tagged = |id| Definition { tags: vec![UNAUTHORIZED_TAG.into()], ..self.permitted(id) };

        let redefined = self.register([self.permitted("redefined")], self.secret);
        wait_for_decision(&redefined).await;
        set(&redefined, [without_checks(Definition { service: victim.clone(), ..tagged("redefined") })], self.secret);

        let leases = [
            redefined,
            self.register([Definition { service: victim, ..tagged("other-service") }], self.secret),
            self.register([Definition { kind: sidecar, ..tagged("other-destination") }], self.secret),
            self.register([tagged("unknown-token")], Uuid::max()),
        ];
        for lease in &leases {
            if wait_for_decision(lease).await != LeaseState::Stored {
                self.node.shared.mark(CoveragePoint::RegistrationRefused);
            }
        }
    }

    async fn register_large(&self) {
        let tags: Vec<_> = (0..LARGE_TAGS).map(|number| format!("{number:0LARGE_TAG_BYTES$}")).collect();
        let large = |number| Definition { tags: tags.clone(), ..self.permitted(&format!("large-{number}")) };

        let lease = self.register((0..LARGE_INSTANCES).map(large), self.secret);
        wait_for_decision(&lease).await;
    }

    /// Changes an instance much faster than the agent may report. Each check has a new name, so no two reports are equal.
    async fn flap(&self) {
        let lease = self.registry.lease();
        let statuses = [CheckStatus::Passing, CheckStatus::Critical].into_iter().cycle();

        for (number, status) in statuses.take(FLAPS).enumerate() {
            let check = Check { id: "flapping".into(), name: format!("flap {number}"), kind: CheckKind::Ttl, status };
            set(&lease, [Instance { definition: self.permitted("flapping"), checks: vec![check] }], self.secret);
            sleep(FLAP_INTERVAL).await;
        }
    }

    /// Returns an instance of `web` that proxies do not connect to.
    fn permitted(&self, id: &str) -> Definition {
        plain_web(id, self.node.port(PortRange::Unused, 0))
    }

    fn register(&self, definitions: impl IntoIterator<Item = Definition>, secret: Uuid) -> Lease {
        let lease = self.registry.lease();
        set(&lease, definitions.into_iter().map(without_checks), secret);
        lease
    }
}

/// Registers instances of `web` that claim to accept mTLS at these ports.
pub(super) async fn register_native(node: &Node, registry: &Registry, ports: &[u16]) -> Lease {
    let native = |port: &u16| Definition { kind: InstanceKind::Native, ..plain_web(&format!("native-{port}"), *port) };

    let lease = registry.lease();
    set(&lease, ports.iter().map(native).map(without_checks), wait_for_token(node).await);
    lease
}

fn plain_web(id: &str, port: u16) -> Definition {
    Definition {
        id: id.into(),
        service: service_name(WEB),
        kind: InstanceKind::Plain,
        address: Some(instance_address().to_string()),
        port,
        tags: Vec::new(),
        meta: Vec::new(),
    }
}

fn without_checks(definition: Definition) -> Instance {
    Instance { definition, checks: Vec::new() }
}

fn set(lease: &Lease, instances: impl IntoIterator<Item = Instance>, secret: Uuid) {
    let instances = instances.into_iter().map(Into::into).collect();
    lease.set(instances, secret, |_| true).expect("the agent's registry refused a simulated instance");
}

/// Waits until the servers have stored or refused a lease's instances.
async fn wait_for_decision(lease: &Lease) -> LeaseState {
    loop {
        let state = lease.state();
        if matches!(state, LeaseState::Stored | LeaseState::Retrying(ReportError::Refused { .. })) {
            return state;
        }
        lease.wait_for_change(&state).await;
    }
}

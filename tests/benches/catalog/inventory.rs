//! Generates the instances that fill the catalogs of both products. No client connects to them.

use std::net::Ipv4Addr;

use carrack_authority::{
    catalog::{Check, CheckKind, CheckStatus, Definition, Instance, InstanceKind, ProxyTarget, SIDECAR_SUFFIX},
    spiffe::Name,
};
use carrack_proto::agent::subscribe::What;

/// A service and its sidecar.
pub(super) const INSTANCES_PER_SERVICE: usize = 2;
/// Maximum number of distinct services, without their sidecars.
const SERVICES_MAX: usize = 100;
/// The number of services whose endpoints each agent subscribes to.
const UPSTREAMS: usize = 2;
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
const FIRST_SERVICE_PORT: u16 = 8_000;
const FIRST_SIDECAR_PORT: u16 = 21_000;

/// The size of the catalog.
#[derive(Clone, Copy)]
pub(super) struct Inventory {
    pub(super) agents: usize,
    pub(super) services_per_agent: u16,
}

/// The part of the catalog that one agent registers.
pub(super) struct Host {
    pub(super) address: Ipv4Addr,
    /// Each service is followed by its sidecar.
    pub(super) instances: Vec<Instance>,
}

impl Inventory {
    pub(super) fn instance_count(self) -> usize {
        self.agents * usize::from(self.services_per_agent) * INSTANCES_PER_SERVICE
    }

    pub(super) fn upstreams(self, agent: usize) -> Vec<What> {
        (1..=UPSTREAMS).map(|offset| What::Endpoints(self.service_name(agent + offset))).collect()
    }

    pub(super) fn host(self, agent: usize) -> anyhow::Result<Host> {
        let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + u32::try_from(agent)?);

        let mut instances = Vec::new();
        for position in 0..self.services_per_agent {
            let name = self.service_name(agent + usize::from(position));
            let service = passing_instance(&name, InstanceKind::Plain, address, FIRST_SERVICE_PORT + position)?;

            let target = ProxyTarget {
                service: service.definition.service.clone(),
                instance: Some(service.definition.id.clone()),
            };
            let sidecar_name = format!("{name}{SIDECAR_SUFFIX}");
            let sidecar =
                passing_instance(&sidecar_name, InstanceKind::Proxy(target), address, FIRST_SIDECAR_PORT + position)?;
            instances.extend([service, sidecar]);
        }

        Ok(Host { address, instances })
    }

    /// Every service is the first service of some agent, so flapping changes every list of endpoints.
    fn service_name(self, number: usize) -> String {
        format!("service-{}", number % self.agents.min(SERVICES_MAX))
    }
}

fn passing_instance(service: &str, kind: InstanceKind, host: Ipv4Addr, port: u16) -> anyhow::Result<Instance> {
    let definition = Definition {
        id: format!("{service}-{host}-{port}").into(),
        service: Name::parse_service("service", service)?,
        kind,
        address: None,
        port,
        tags: vec!["v1".into()],
        meta: vec![("zone".into(), "zone-a".into())],
    };

    let check = Check {
        id: format!("service:{}", definition.id),
        name: format!("Service '{service}' check"),
        kind: CheckKind::Tcp,
        status: CheckStatus::Passing,
    };
    Ok(Instance { definition, checks: vec![check] })
}

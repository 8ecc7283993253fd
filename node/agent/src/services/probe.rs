//! Runs TCP and HTTP checks, and keeps them from reaching other hosts.
//!
//! Each run resolves its target once, and connects only to the allowed addresses in that result. A name that changes
//! after its registration therefore cannot redirect a check.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    catalog::{CheckStatus, is_usable_address},
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_base::{
    config::HostPort,
    http_probe::{HttpProbe, HttpProbeClient, HttpProbeError},
    network::Network,
};
use carrack_ports::error_chain::format_chain;
use tokio::time::timeout;

use super::{
    CheckTargets, ServiceError,
    fair_limit::FairLimit,
    record::{CheckMethod, CheckRecord, Probe},
};
use crate::state_cache::StateCache;

const CONCURRENT_PROBES_MAX: usize = 64;
/// Each lookup occupies a thread, which the agent also needs to resolve its servers.
const CONCURRENT_LOOKUPS_MAX: usize = 64;
/// Timeout for resolving a target during its registration.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of addresses that one run tries.
const ADDRESSES_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error(
        "checks may not connect to `{}`; use loopback, the agent's own address, or a unicast address in the agent's \
         checks.allowed_networks that is not link-local",
        Redacted::new(.0)
    )]
    Forbidden(String),
    #[error("cannot resolve the host name")]
    Lookup(#[source] io::Error),
    #[error("cannot connect")]
    Connect(#[source] io::Error),
    #[error(transparent)]
    Http(#[from] HttpProbeError),
}

pub(super) struct Prober {
    network: Arc<dyn Network>,
    state_cache: Arc<StateCache>,
    targets: CheckTargets,
    http: HttpProbeClient,
    probes: FairLimit,
    lookups: FairLimit,
}

impl Prober {
    pub(super) fn new(network: Arc<dyn Network>, state_cache: Arc<StateCache>, targets: CheckTargets) -> Self {
        Self {
            network,
            state_cache,
            targets,
            http: HttpProbeClient::default(),
            probes: FairLimit::new(CONCURRENT_PROBES_MAX),
            lookups: FairLimit::new(CONCURRENT_LOOKUPS_MAX),
        }
    }

    /// Returns whether checks may connect to `address`. The host's other interfaces do not count as its own addresses,
    /// because kube-proxy in IPVS mode assigns the address of every Kubernetes service to one of them.
    pub(super) fn allows(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let own = [self.targets.advertise_address, self.state_cache.local_address()];

        is_usable_address(address)
            && (address.is_loopback() || own.contains(&Some(address)) || self.targets.networks.contains(address))
    }

    /// Refuses a new check whose target has no allowed address.
    pub(super) async fn check_target(&self, tenant: &Name, check: &CheckRecord) -> Result<(), ServiceError> {
        let CheckMethod::Probe { probe, .. } = &check.method else { return Ok(()) };
        let lookup = async { self.resolve(tenant, &target_of(probe)?).await };

        match timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(ServiceError::invalid(protocol_of(probe), format_chain(&error))),
            Err(_) => Err(ServiceError::invalid(protocol_of(probe), "the lookup of the host name timed out")),
        }
    }

    /// Runs a check once, and returns its status and output. The wait for a permit does not count towards `limit`.
    pub(super) async fn run(&self, tenant: &Name, probe: &Probe, limit: Duration) -> (CheckStatus, String) {
        let _permit = self.probes.acquire(tenant).await;

        let (status, detail) = match timeout(limit, self.send(tenant, probe)).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => (CheckStatus::Critical, format_chain(&error)),
            Err(_) => (CheckStatus::Critical, "timed out".into()),
        };
        (status, format!("{} check: {detail}", protocol_of(probe)))
    }

    async fn send(&self, tenant: &Name, probe: &Probe) -> Result<(CheckStatus, String), ProbeError> {
        let addresses = self.resolve(tenant, &target_of(probe)?).await?;

        match probe {
            Probe::Tcp { .. } => {
                let address = self.connect(addresses).await.map_err(ProbeError::Connect)?;
                Ok((CheckStatus::Passing, format!("connected to {address}")))
            }
            Probe::Http { url, headers, skips_verification } => {
                let code = self.http.send(&HttpProbe::new(url, headers, *skips_verification)?, addresses).await?;
                Ok((status_for(code), format!("status {code}")))
            }
        }
    }

    /// Returns the first address that accepts a connection.
    async fn connect(&self, addresses: Vec<SocketAddr>) -> io::Result<SocketAddr> {
        let mut last_error = io::ErrorKind::AddrNotAvailable.into();
        for address in addresses {
            match self.network.connect(&address.to_string()).await {
                Ok(_) => return Ok(address),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Returns the allowed addresses of `target`. There is at least one.
    async fn resolve(&self, tenant: &Name, target: &HostPort) -> Result<Vec<SocketAddr>, ProbeError> {
        let resolved = match target.host.parse() {
            Ok(literal) => vec![SocketAddr::new(literal, target.port)],
            Err(_) => self.look_up(tenant, target).await.map_err(ProbeError::Lookup)?,
        };

        let allowed = resolved.iter().map(|address| address.ip().to_canonical()).filter(|ip| self.allows(*ip));
        let addresses: Vec<_> = allowed.take(ADDRESSES_MAX).map(|ip| SocketAddr::new(ip, target.port)).collect();
        if addresses.is_empty() {
            return Err(ProbeError::Forbidden(target.host.clone()));
        }
        Ok(addresses)
    }

    async fn look_up(&self, tenant: &Name, target: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let permit = self.lookups.acquire(tenant).await;
        let lookup = self.network.resolve(&target.to_string());

        // The system's resolver cannot be cancelled, so the permit must outlive a caller that times out.
        tokio::spawn(async move {
            let _permit = permit;
            lookup.await
        })
        .await?
    }
}

fn target_of(probe: &Probe) -> Result<HostPort, ProbeError> {
    Ok(match probe {
        Probe::Tcp { host, port } => HostPort { host: host.clone(), port: *port },
        Probe::Http { url, .. } => HttpProbe::new(url, &[], false)?.target().clone(),
    })
}

/// Returns the protocol's name, which is also the name of the check's field.
const fn protocol_of(probe: &Probe) -> &'static str {
    match probe {
        Probe::Tcp { .. } => "TCP",
        Probe::Http { .. } => "HTTP",
    }
}

/// Uses Consul's mapping.
const fn status_for(code: u16) -> CheckStatus {
    match code {
        200..=299 => CheckStatus::Passing,
        429 => CheckStatus::Warning,
        _ => CheckStatus::Critical,
    }
}

//! Resolves the targets of checks, so that names whose lookups hang do not affect the checks of other names.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    pin::pin,
    sync::Arc,
};

use carrack_authority::spiffe::Name;
use carrack_base::{
    config::HostPort,
    log,
    log_limiter::LogLimiter,
    network::{
        Network,
        lookup::{Lookup, PendingLookups},
    },
};
use tokio::time::timeout;

use super::fair_limit::{BACKLOG_DELAY, FairLimit, Permit};

/// Each name with a lookup in progress occupies a thread, and the agent must still be able to resolve its servers.
const CONCURRENT_LOOKUPS_MAX: usize = 64;

pub(super) const LOOPBACK_ADDRESSES: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

pub(super) struct Resolver {
    network: Arc<dyn Network>,
    permits: FairLimit,
    pending: PendingLookups,
    log_limiter: LogLimiter,
}

/// The addresses of a host, or the lookup that will return them.
pub(super) enum Resolution {
    Known(Vec<IpAddr>),
    Pending(Lookup),
}

impl Resolver {
    pub(super) fn new(network: Arc<dyn Network>) -> Self {
        let permits = FairLimit::new(CONCURRENT_LOOKUPS_MAX);
        Self { network, permits, pending: PendingLookups::default(), log_limiter: LogLimiter::default() }
    }

    /// Waits until `target` has a lookup in progress, if it needs one. `previous` has the addresses of the check's last
    /// run, which stay in use while other names hold every permit.
    pub(super) async fn start(
        &self,
        tenant: &Name,
        target: &HostPort,
        previous: Vec<IpAddr>,
    ) -> io::Result<Resolution> {
        if let Ok(literal) = target.host.parse() {
            return Ok(Resolution::Known(vec![literal]));
        }
        // RFC 6761 section 6.3.
        if target.host.trim_end_matches('.').eq_ignore_ascii_case("localhost") {
            return Ok(Resolution::Known(LOOPBACK_ADDRESSES.into()));
        }
        if let Some(lookup) = self.pending.join(&target.host) {
            return Ok(Resolution::Pending(lookup));
        }

        let mut acquire = pin!(self.permits.acquire(tenant));
        if let Ok(permit) = timeout(BACKLOG_DELAY, &mut acquire).await {
            return self.look_up(target, permit);
        }

        if let Some(suppressed) = self.log_limiter.admit("backlog") {
            log::warn!(service = %tenant, suppressed, "too many DNS lookups of health checks are in progress, so checks \
                use their previous addresses or wait; check this host's DNS servers");
        }
        if previous.is_empty() { self.look_up(target, acquire.await) } else { Ok(Resolution::Known(previous)) }
    }

    fn look_up(&self, target: &HostPort, permit: Permit) -> io::Result<Resolution> {
        let lookup = self.pending.join_or_start(&target.host, |responder| {
            let addresses = self.network.resolve(&target.to_string());

            // The system's resolver cannot be cancelled, so the permit must outlive a caller that times out.
            tokio::spawn(async move {
                let _permit = permit;
                responder.send(addresses.await);
            });
            Ok(())
        });
        lookup.map(Resolution::Pending)
    }
}

impl Resolution {
    pub(super) async fn addresses(self) -> io::Result<Vec<IpAddr>> {
        match self {
            Self::Known(addresses) => Ok(addresses),
            Self::Pending(lookup) => Ok(lookup.addresses().await?.iter().map(|address| address.ip()).collect()),
        }
    }
}

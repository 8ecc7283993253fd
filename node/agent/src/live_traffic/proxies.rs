//! The proxies that have a report stream to this agent.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{id::Serial, spiffe::Name};
use carrack_base::{
    limits::{FairCounter, FairPermit},
    live_traffic::{Counts, Failure, LISTED_MAX, Pair, age_ms, bounded_text, time_of_age},
};
use carrack_proto::traffic::{ProxyStatus, Sample, ServiceReport, Upstream, WaitingProxy};
use tokio::time::Instant;

use super::{Activity, LiveTraffic};

/// The limit of this agent, and the share that other services leave to each service.
const PROXIES_MAX: usize = 1024;
const PROXIES_PER_SERVICE: usize = 32;
/// Any local program can claim to wait for a certificate, so those have their own small limit.
const UNAUTHORIZED_MAX: usize = 8;
/// Maximum number of one proxy's pairs with open connections.
const OPEN_PAIRS_MAX: usize = 1024;
/// Maximum number of an upstream's datacenters that are reported.
const DATACENTERS_MAX: usize = 16;

/// Whether a proxy may act as the service that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxyLogin {
    Accepted,
    Refused(String),
}

pub(super) struct Proxies {
    by_number: BTreeMap<u64, Proxy>,
    last_number: u64,
    /// The services whose last proxy has exited.
    exited: BTreeSet<Name>,
    limit: FairCounter<Name>,
    /// Counts the changes, so that a stream can check whether it has sent the latest one.
    pub(super) version: u64,
}

struct Proxy {
    service: Name,
    status: ProxyStatus,
    changed_at: Instant,
    /// `None` while the proxy has never been allowed to act as its service.
    permit: Option<FairPermit<Name>>,
    open: BTreeMap<Pair, u32>,
}

impl Default for Proxies {
    fn default() -> Self {
        let limit = FairCounter::new(PROXIES_MAX, PROXIES_PER_SERVICE);
        Self { by_number: BTreeMap::new(), last_number: 0, exited: BTreeSet::new(), limit, version: 0 }
    }
}

impl Proxies {
    pub(super) fn forget_exited(&mut self, service: &Name) -> bool {
        let was_known = self.exited.remove(service);
        self.version += u64::from(was_known);
        was_known
    }

    pub(super) fn open_connections(&self) -> impl Iterator<Item = (&Pair, u32)> {
        self.by_number.values().flat_map(|proxy| &proxy.open).map(|(pair, open)| (pair, *open))
    }

    /// Returns each service's proxies.
    pub(super) fn to_reports(&self) -> BTreeMap<Name, ServiceReport> {
        let mut reports = BTreeMap::<Name, ServiceReport>::new();
        for service in &self.exited {
            reports.entry(service.clone()).or_default().has_exited_proxy = true;
        }

        for Proxy { service, status, changed_at, permit, .. } in self.by_number.values() {
            let report = reports.entry(service.clone()).or_default();
            if permit.is_some() && !status.serial.is_empty() {
                report.proxies.push(ProxyStatus { change_age_ms: age_ms(*changed_at), ..status.clone() });
                continue;
            }

            let is_login_refused = !status.login_refusal.is_empty();
            let reason = if is_login_refused { &status.login_refusal } else { &status.start_problem };
            report.waiting.push(WaitingProxy { reason: reason.clone(), is_login_refused });
        }
        reports
    }

    fn count_unauthorized(&self) -> usize {
        self.by_number.values().filter(|proxy| proxy.permit.is_none()).count()
    }
}

/// One proxy's stream. Dropping it records that the proxy has exited.
pub struct ProxyRegistration {
    traffic: Arc<LiveTraffic>,
    number: u64,
}

impl ProxyRegistration {
    pub(super) fn new(traffic: Arc<LiveTraffic>) -> Self {
        let mut proxies = traffic.proxies.lock();
        proxies.last_number += 1;
        let number = proxies.last_number;
        drop(proxies);

        Self { traffic, number }
    }

    /// Stores the proxy's state. Returns `false` if the agent has no room for it. `service` must never change.
    pub fn update(&self, service: &Name, status: &ProxyStatus, changed_at: Instant, login: &ProxyLogin) -> bool {
        let mut proxies = self.traffic.proxies.lock();
        let (mut permit, open) =
            proxies.by_number.remove(&self.number).map(|known| (known.permit, known.open)).unwrap_or_default();

        let mut status = bounded_status(status);
        match login {
            ProxyLogin::Accepted => permit = permit.or_else(|| proxies.limit.try_acquire(service.clone())),
            ProxyLogin::Refused(reason) => status.login_refusal = bounded_text(reason),
        }

        let is_refused = *login != ProxyLogin::Accepted;
        let has_room = permit.is_some() || (is_refused && proxies.count_unauthorized() < UNAUTHORIZED_MAX);
        if has_room {
            proxies.by_number.insert(self.number, Proxy { service: service.clone(), status, changed_at, permit, open });
        }

        proxies.version += 1;
        self.traffic.changes.send_replace(());
        has_room
    }

    /// Adds a proxy's counts. It ignores those of any other service, and of a proxy that may not act as its own.
    pub fn record(&self, sample: &Sample) {
        let Some(pair) = sample.pair.as_ref().and_then(Pair::from_wire) else { return };
        let mut counts = sample.counts.as_ref().map(Counts::from_wire).unwrap_or_default();

        let mut proxies = self.traffic.proxies.lock();
        let Some(proxy) = proxies.by_number.get_mut(&self.number) else { return };
        if proxy.service != pair.service || !proxy.status.login_refusal.is_empty() {
            proxy.open.remove(&pair);
            return;
        }

        // The number of open connections replaces the previous one, and is added to each report.
        let open = std::mem::take(&mut counts.open);
        proxy.open.remove(&pair);
        if open > 0 && proxy.open.len() < OPEN_PAIRS_MAX {
            proxy.open.insert(pair.clone(), open);
        }
        drop(proxies);

        let last_failure = sample.last_failure.as_ref().map(Failure::from_wire);
        let last_success = sample.success_age_ms.map(time_of_age);
        let has_earlier_success = sample.has_earlier_success;
        self.traffic.record(pair, Activity { counts, last_failure, last_success, has_earlier_success });
    }
}

impl Drop for ProxyRegistration {
    fn drop(&mut self) {
        let mut proxies = self.traffic.proxies.lock();
        let Some(proxy) = proxies.by_number.remove(&self.number) else { return };

        if proxy.permit.is_some() && proxies.exited.len() < PROXIES_MAX {
            proxies.exited.insert(proxy.service);
        }
        proxies.version += 1;
        self.traffic.changes.send_replace(());
    }
}

/// Limits the size of a status, and removes the field that only the agent may set.
fn bounded_status(status: &ProxyStatus) -> ProxyStatus {
    let upstreams = status.upstreams.iter().take(LISTED_MAX).map(|upstream| Upstream {
        service: bounded_text(&upstream.service),
        datacenters: upstream.datacenters.iter().take(DATACENTERS_MAX).map(|name| bounded_text(name)).collect(),
        problem: bounded_text(&upstream.problem),
        name: bounded_text(&upstream.name),
        ..*upstream
    });

    ProxyStatus {
        service: String::new(),
        serial: status.serial.iter().take(size_of::<Serial>()).copied().collect(),
        start_problem: bounded_text(&status.start_problem),
        ports: status.ports.iter().take(LISTED_MAX).copied().collect(),
        down_application: bounded_text(&status.down_application),
        upstreams: upstreams.collect(),
        has_more_upstreams: status.has_more_upstreams || status.upstreams.len() > LISTED_MAX,
        login_refusal: String::new(),
        ..*status
    }
}

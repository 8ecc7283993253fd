//! Keeps the last 15 minutes of live traffic in memory, outside of Raft. Each server has only what its own agents have
//! reported, so a read queries all servers through [`peers`]. [`proxy_reports`] has the state of the agents' proxies.

pub mod peers;
pub mod proxy_reports;
mod series;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{
    spiffe::{Name, TrustDomain},
    time::Timestamp,
};
use carrack_base::{
    limits::{FairCounter, FairPermit, KeyedCounter},
    live_traffic::{Counts, Pair, age_ms},
};
use carrack_proto::traffic::{Samples, SeriesQuery, SeriesResponse};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::series::Series;
pub(crate) use self::series::{HISTORY, MINUTE, MINUTES, WINDOW};
use crate::context::ServerContext;

/// The limit of this server, and the share that other namespaces leave to each one. Each side of a pair has its own
/// series, which takes at most 5 KiB. A full store refuses new pairs, and never evicts one.
const SERIES_MAX: usize = 16_000;
const SERIES_PER_NAMESPACE: usize = 1_000;
/// One service must leave room for the others in its namespace.
const SERIES_PER_SERVICE_MAX: usize = 1_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The same kind of limit for concurrent reads, each of which calls every other server.
const READS_MAX: usize = 64;
const READS_PER_NAMESPACE: usize = 8;

pub struct LiveTrafficStore {
    table: Mutex<Table>,
    by_namespace: FairCounter<Name>,
    by_service: KeyedCounter<Name>,
    reads: FairCounter<Name>,
    started_at: Instant,
}

struct Table {
    series: BTreeMap<Pair, Series>,
    /// The time at which a pair of each namespace was last refused.
    refused_at: BTreeMap<Name, Timestamp>,
    swept_at: Instant,
}

impl Default for LiveTrafficStore {
    fn default() -> Self {
        let started_at = Instant::now();
        Self {
            table: Mutex::new(Table { series: BTreeMap::new(), refused_at: BTreeMap::new(), swept_at: started_at }),
            by_namespace: FairCounter::new(SERIES_MAX, SERIES_PER_NAMESPACE),
            by_service: KeyedCounter::default(),
            reads: FairCounter::new(READS_MAX, READS_PER_NAMESPACE),
            started_at,
        }
    }
}

impl LiveTrafficStore {
    /// Takes the samples of the services whose certificates the agent holds, and ignores all others.
    pub fn add_report(&self, context: &ServerContext, agent: &Name, report: &Samples) {
        if report.samples.is_empty() {
            return;
        }

        let applied = context.replica.state();
        let services = applied.state.issuance().log().services_of_agent(agent);
        let now = context.now();

        for sample in &report.samples {
            let (Some(pair), Some(counts)) = (sample.pair.as_ref().and_then(Pair::from_wire), &sample.counts) else {
                continue;
            };
            if services.contains(&pair.service) {
                self.add(pair, &Counts::from_wire(counts), agent, now);
            }
        }

        for namespace in &report.full_namespaces {
            if let Some(service) = services.iter().find(|service| service.namespace() == namespace) {
                self.table.lock().refused_at.insert(service.to_namespace(), now);
            }
        }
    }

    fn add(&self, pair: Pair, counts: &Counts, agent: &Name, now: Timestamp) {
        let mut table = self.table.lock();
        table.sweep(now);

        if let Some(series) = table.series.get_mut(&pair) {
            return series.add(counts, agent, now);
        }

        let namespace = pair.service.to_namespace();
        let of_service = self.by_service.try_acquire(&[(pair.service.clone(), SERIES_PER_SERVICE_MAX)]);
        let (Ok(of_service), Some(of_namespace)) = (of_service, self.by_namespace.try_acquire(namespace.clone()))
        else {
            table.refused_at.insert(namespace, now);
            return;
        };

        let mut series = Series::new(agent, (of_service, of_namespace));
        series.add(counts, agent, now);
        table.series.insert(pair, series);
    }

    /// Returns `None` if the namespace has too many reads in progress.
    pub(crate) fn try_start_read(&self, namespace: Name) -> Option<FairPermit<Name>> {
        self.reads.try_acquire(namespace)
    }

    fn read(&self, query: &SeriesQuery, own_domain: &TrustDomain) -> SeriesResponse {
        let now = Timestamp(query.now_ms);
        let covers =
            |name: &Name| query.namespaces.is_empty() || query.namespaces.iter().any(|own| own == name.namespace());
        let has_service = |pair: &Pair| {
            query.service.is_empty()
                || pair.service.as_str() == query.service
                || pair.peer.service(own_domain).is_some_and(|(peer, _)| peer.as_str() == query.service)
        };

        let mut table = self.table.lock();
        table.sweep(now);

        let selected = table.series.iter().filter(|(pair, _)| covers(&pair.service) && has_service(pair));
        let full = table.refused_at.keys().map(Name::to_string);
        SeriesResponse {
            series: selected.filter_map(|(pair, series)| series.to_wire(pair, now)).collect(),
            uptime_ms: age_ms(self.started_at),
            full_namespaces: full
                .filter(|name| query.namespaces.is_empty() || query.namespaces.contains(name))
                .collect(),
        }
    }
}

impl Table {
    fn sweep(&mut self, now: Timestamp) {
        if self.swept_at.elapsed() < SWEEP_INTERVAL {
            return;
        }

        self.swept_at = Instant::now();
        self.series.retain(|_, series| series.is_current(now));
        self.refused_at.retain(|_, time| now.since(*time) < HISTORY);
    }
}

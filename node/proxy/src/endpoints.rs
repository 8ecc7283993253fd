//! Selects among the addresses of an upstream or of the local program. A failed address is skipped until a probe
//! succeeds. A slow attempt does not block the next address, as in Happy Eyeballs (RFC 8305). Addresses come in groups,
//! one per datacenter. A later group is used only while the earlier ones are down or unconfirmed.

mod catalog;
mod hosts;
mod probes;
mod state;
mod tried;

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::{config::networks::Networks, live_traffic::Cause, log};
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout, timeout_at},
};

pub(super) use self::catalog::ShuffleSeed;
use self::{
    catalog::{CatalogGroup, FIRST_LIST_TIMEOUT},
    hosts::Host,
    state::{Availability, Pick, State, Target},
};
use crate::{
    discovery::{EndpointList, Subscription},
    network::{BoxedRelayStream, RelayNetwork},
    tls::mesh::{CertificateRejected, NoGatewayRoute},
};

/// Timeout of one TCP connection attempt, and of one DNS lookup.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Total timeout for all attempts of one connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The next address is tried after this delay, while the previous attempts continue (RFC 8305 section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The upper limit of that delay when it follows the measured latency (RFC 8305 section 5).
const ATTEMPT_DELAY_MAX: Duration = Duration::from_secs(2);
/// The length of a group's turn. With a short one, a near datacenter would replace a healthy distant one.
const FAILOVER_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of handshakes with one address that presents rejected certificates, if it may be a gateway. A gateway
/// cannot see a certificate, but sends each new ClientHello to the next instance.
pub const GATEWAY_HANDSHAKES_MAX: usize = 8;
/// Maximum number of failures that one error message lists.
const REPORTED_FAILURES_MAX: usize = 4;

/// The order in which healthy addresses are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    RoundRobin,
    /// Round-robin, for addresses that can be gateways or across a WAN. A parallel attempt waits for twice the group's
    /// last latency, or else every connection would start a second handshake.
    Distant,
    /// Always the first healthy address, in the resolver's order.
    First,
}

/// A handshake error of an address that works, but has refused this one connection. The address is not marked as down.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Declined(pub(super) &'static str);

/// The error of a connection for which no address has worked.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct AllAttemptsFailed {
    cause: Cause,
    text: String,
}

/// The addresses of one destination.
pub(super) struct Endpoints {
    network: Arc<dyn RelayNetwork>,
    selection: Selection,
    /// The name of each group in messages. It can be empty.
    groups: Vec<String>,
    state: Mutex<State>,
    /// Signals the end of each DNS lookup, and each update from the catalog.
    resolved: watch::Sender<()>,
}

impl Endpoints {
    /// Each of `groups` is a name for messages, and a list of `host:port`.
    pub(super) fn new(network: Arc<dyn RelayNetwork>, groups: &[(&str, &[String])], selection: Selection) -> Arc<Self> {
        let hosts = groups.iter().enumerate();
        let hosts =
            hosts.flat_map(|(group, (_, names))| names.iter().map(move |name| Host::new(group, name))).collect();
        let state = Mutex::new(State::new(hosts, groups.len()));

        let groups = groups.iter().map(|(name, _)| (*name).to_owned()).collect();
        Arc::new(Self { network, selection, groups, state, resolved: watch::Sender::new(()) })
    }

    /// Takes the addresses of a group, which has no configured ones, from the catalog. The returned future applies the
    /// updates until it is dropped.
    pub(super) fn watch_catalog(
        self: &Arc<Self>,
        group: usize,
        subscription: Arc<Subscription>,
        seed: ShuffleSeed,
    ) -> impl Future<Output = ()> + use<> {
        self.add_catalog_group(group, subscription.service().clone(), seed);
        let endpoints = self.clone();

        async move {
            let mut lists = subscription.lists();
            lists.mark_changed();

            while lists.changed().await.is_ok() {
                let list = lists.borrow_and_update().clone();
                endpoints.update_catalog_group(group, list);
            }
        }
    }

    /// Limits the groups that already watch the catalog to addresses in `networks`, from the next attempt on.
    pub(super) fn restrict_catalog(&self, networks: &Arc<Networks>) {
        self.state.lock().catalog_groups.values_mut().for_each(|instances| instances.restrict(networks.clone()));
    }

    /// Skips the instances with a warning in a group that already watches the catalog.
    pub(super) fn skip_warnings(&self, group: usize) {
        self.state.lock().catalog_groups.entry(group).and_modify(CatalogGroup::skip_warnings);
    }

    /// Waits until the agent has sent or refused the list of every group that watches the catalog.
    pub(super) async fn wait_for_lists(&self) {
        // Cannot fail, because `self` holds the sender.
        let _ = self.resolved.subscribe().wait_for(|()| !self.state.lock().awaits_first_list()).await;
    }

    fn add_catalog_group(&self, group: usize, service: Name, seed: ShuffleSeed) {
        self.state.lock().catalog_groups.insert(group, CatalogGroup::new(service, seed));
    }

    fn update_catalog_group(&self, group: usize, list: EndpointList) {
        self.state.lock().catalog_groups.entry(group).and_modify(|instances| instances.update(list));
        self.resolved.send_replace(());
    }

    /// Returns the first connection for which `handshake` succeeds. The handshake gets the index of the group. Probes
    /// may repeat it after this method has returned.
    pub(super) async fn connect<T, F, H>(self: &Arc<Self>, handshake: H) -> io::Result<T>
    where
        H: Fn(BoxedRelayStream, usize) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: Send + 'static,
    {
        let connection = self.race_attempts(&handshake).await?;
        self.start_probes(&handshake);
        Ok(connection)
    }

    async fn race_attempts<T, F>(self: &Arc<Self>, handshake: &impl Fn(BoxedRelayStream, usize) -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let first_list_deadline = Instant::now() + FIRST_LIST_TIMEOUT;
        let mut resolved = self.resolved.subscribe();
        self.refresh_lookups().await;

        let mut tried = self.state.lock().start_connection();
        let mut running = Vec::<(Target, Availability)>::new();
        let mut failures = Vec::new();
        let mut cause = None;
        let mut attempts = FuturesUnordered::new();
        let mut next_at = Instant::now();
        let mut failover_at = Instant::now() + FAILOVER_DELAY;

        loop {
            let now = Instant::now();
            let is_resolving = self.state.lock().lookup_running_since().is_some();
            let awaits_list = now < first_list_deadline && self.state.lock().awaits_first_list();
            let current_group = tried.last_group();

            // Until `failover_at`, the other groups wait for a running attempt, a lookup or a first list. They do not
            // wait for an address that is down.
            let is_awaited = |group| {
                running
                    .iter()
                    .any(|(target, availability)| target.group == group && *availability != Availability::Down)
            };
            let allowed_groups = match current_group {
                Some(group) => is_awaited(group).then_some(group..=group),
                None => self.state.lock().unresolved_group().map(|group| 0..=group),
            };
            let allowed_groups = allowed_groups.filter(|_| now < failover_at);
            let is_allowed = |group| allowed_groups.as_ref().is_none_or(|groups| groups.contains(&group));

            let is_turn_over = now >= failover_at;
            if is_turn_over {
                tried.finish_turn();
            }

            if now >= next_at
                && let Some(pick) = self.state.lock().pick(self.selection, &tried, is_allowed)
            {
                let Pick { target, tier, delay } = pick;
                tried.insert(target, tier);
                running.push((target, tier.availability));
                attempts.push(self.attempt(target, handshake));

                next_at = now + delay;
                if is_turn_over || current_group != Some(target.group) {
                    failover_at = now + FAILOVER_DELAY;
                }
            }

            if attempts.is_empty() && !is_resolving && !awaits_list {
                return Err(self.error(failures, cause));
            }

            tokio::select! {
                biased;
                Some((target, result)) = attempts.next() => match result {
                    Ok((connection, latency)) => {
                        for (earlier, _) in running.iter().take_while(|(earlier, _)| *earlier != target) {
                            self.mark_down(*earlier, "this address was slow to connect; an address that was tried \
                                later connected first");
                        }
                        self.mark_up(target, latency);
                        return Ok(connection);
                    }
                    Err(error) => {
                        self.record_failure(target, &error);
                        failures.push(format!("{}: {error}", self.describe(target)));
                        if cause.is_none_or(|known| known == Cause::Unreachable) {
                            cause = Some(failure_cause(&error));
                        }
                        running.retain(|(other, _)| *other != target);
                        next_at = Instant::now();
                    }
                },
                () = sleep_until(deadline) => {
                    failures.insert(0, format!("the connection timed out after {} s", CONNECT_TIMEOUT.as_secs()));
                    return Err(self.error(failures, cause.or(Some(Cause::Unreachable))));
                }
                () = sleep_until(next_at), if now < next_at => {}
                () = sleep_until(failover_at), if now < failover_at && self.groups.len() > 1 => {}
                () = sleep_until(first_list_deadline), if awaits_list => {}
                Ok(()) = resolved.changed() => {}
            }
        }
    }

    /// Starts the DNS lookups that are due, and waits briefly for their results.
    async fn refresh_lookups(self: &Arc<Self>) {
        let mut resolved = self.resolved.subscribe();
        self.start_lookups();

        // Cached addresses can be arbitrarily old, so they are used only if DNS is slow or fails.
        let running_since = self.state.lock().lookup_running_since();
        if let Some(since) = running_since {
            let finished = resolved.wait_for(|()| self.state.lock().lookup_running_since().is_none());
            let _ = timeout_at(since + ATTEMPT_DELAY, finished).await;
        }
    }

    async fn attempt<T, F>(
        &self,
        target: Target,
        handshake: &impl Fn(BoxedRelayStream, usize) -> F,
    ) -> (Target, io::Result<(T, Duration)>)
    where
        F: Future<Output = io::Result<T>>,
    {
        let mut retries = if self.selection == Selection::Distant { GATEWAY_HANDSHAKES_MAX - 1 } else { 0 };

        loop {
            let started = Instant::now();
            let connected =
                async { handshake(within_timeout(self.network.connect(target.address)).await?, target.group).await };

            match connected.await {
                Err(error) if retries > 0 && is_caused_by::<CertificateRejected>(&error) => retries -= 1,
                result => return (target, result.map(|connection| (connection, started.elapsed()))),
            }
        }
    }

    fn describe(&self, Target { group, address }: Target) -> String {
        match self.groups[group].as_str() {
            "" => address.to_string(),
            name => format!("{address} for {name}"),
        }
    }

    /// Returns the reason why the catalog gives no group an address, and whether the agent has refused a subscription.
    pub(super) fn catalog_problem(&self) -> Option<(String, bool)> {
        let state = self.state.lock();
        let problems = state.catalog_groups.values().filter_map(|group| group.check_has_address().err());
        let problems = Vec::from_iter(problems);

        let first = problems.first().filter(|_| problems.len() == self.groups.len())?;
        Some((first.to_string(), first.is_refusal()))
    }

    /// `cause` is `None` if there was no address to try.
    fn error(&self, mut failures: Vec<String>, cause: Option<Cause>) -> io::Error {
        let lookup_error = |host: &Host| Some(format!("cannot resolve {}: {}", host.name, host.lookup_error.as_ref()?));
        failures.extend(self.state.lock().hosts.iter().filter_map(lookup_error));
        let cause = cause.unwrap_or(if failures.is_empty() { Cause::NoInstance } else { Cause::Unreachable });

        // Several datacenters share the list of gateways, and therefore its error.
        let catalog_error = |group: &CatalogGroup| Some(group.check_has_address().err()?.to_string());
        failures.extend(self.state.lock().catalog_groups.values().filter_map(catalog_error).collect::<BTreeSet<_>>());

        if failures.len() > REPORTED_FAILURES_MAX {
            let more = failures.split_off(REPORTED_FAILURES_MAX).len();
            failures.push(format!("and {more} more"));
        }
        io::Error::other(AllAttemptsFailed { cause, text: failures.join("; ") })
    }

    fn record_failure(&self, target: Target, error: &io::Error) {
        if !is_caused_by::<Declined>(error) {
            self.mark_down(target, &error.to_string());
        }
        if error.kind() == io::ErrorKind::ConnectionRefused {
            self.reset_backoff(target);
        }
    }

    fn mark_down(&self, target: Target, reason: &str) {
        let mut state = self.state.lock();
        let Some(health) = state.health_mut(target).filter(|health| health.down.is_none()) else { return };
        health.start_backoff();
        drop(state);

        if self.selection != Selection::First {
            let address = self.describe(target);
            log::warn!(%address, reason, "an upstream address is down; other addresses are preferred until it works again");
        }
    }

    /// A refused connection costs only one round trip, so a restarting instance is retried at the shortest interval.
    /// Behind a gateway, it may be the only instance whose certificate clients accept.
    fn reset_backoff(&self, target: Target) {
        if let Some(health) = self.state.lock().health_mut(target) {
            health.start_backoff();
        }
    }

    fn mark_up(&self, target: Target, latency: Duration) {
        let mut state = self.state.lock();
        state.latencies[target.group] = latency;

        let Some(health) = state.health_mut(target) else { return };
        health.connected_at = Some(Instant::now());
        let was_down = health.down.take().is_some();
        drop(state);

        if was_down && self.selection != Selection::First {
            log::info!(address = %self.describe(target), "an upstream address is up again");
        }
    }
}

pub(super) fn is_caused_by<E: std::error::Error + 'static>(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<E>())
}

/// Classifies the error of an outbound connection or of its handshake.
pub(super) fn failure_cause(error: &io::Error) -> Cause {
    if let Some(failed) = error.get_ref().and_then(|inner| inner.downcast_ref::<AllAttemptsFailed>()) {
        failed.cause
    } else if is_caused_by::<CertificateRejected>(error) {
        Cause::CertificateRejected
    } else if is_caused_by::<NoGatewayRoute>(error) {
        Cause::NoRoute
    } else if error.kind() == io::ErrorKind::InvalidData {
        // rustls reports an alert or a malformed record with this kind.
        Cause::Handshake
    } else {
        Cause::Unreachable
    }
}

pub(super) async fn within_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(ATTEMPT_TIMEOUT, operation).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

#[cfg(test)]
pub(crate) mod tests;

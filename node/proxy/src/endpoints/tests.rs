//! Address selection on a mock network with a paused clock. An address is identified by its port.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
};

use carrack_authority::catalog::{
    Endpoint,
    EndpointHealth::{self, Critical, Passing, Unconfirmed, Warning},
};
use carrack_ports::BoxedStream;
use futures::future::{BoxFuture, FutureExt, pending, ready};
use tokio::{
    io::{AsyncReadExt, empty, join, sink},
    time::sleep,
};

use super::{
    hosts::LOOKUP_TTL,
    probes::PROBES_MAX,
    state::{BACKOFF_MAX, BACKOFF_MIN},
    *,
};
use crate::{REMOTES_MAX, network::RelayListener};

#[derive(Clone, Copy)]
enum Fault {
    Refused,
    BlackHole,
    BadHandshake,
    SilentHandshake,
}

#[derive(Default)]
pub(crate) struct MockNetwork {
    faults: Mutex<BTreeMap<u16, Fault>>,
    /// The ports that every name resolves to. `None` is a resolver that does not respond.
    dns: Mutex<Option<Vec<u16>>>,
    attempts: Mutex<Vec<SocketAddr>>,
}

impl RelayNetwork for MockNetwork {
    fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>> {
        ready(Err(io::ErrorKind::Unsupported.into())).boxed()
    }

    fn resolve(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let Some(ports) = self.dns.lock().clone() else { return pending().boxed() };
        ready(Ok(ports.into_iter().map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect())).boxed()
    }

    /// The server's handshake is its port.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxedRelayStream>> {
        self.attempts.lock().push(address);
        let stream: BoxedStream = match self.faults.lock().get(&address.port()) {
            Some(Fault::Refused) => return ready(Err(io::ErrorKind::ConnectionRefused.into())).boxed(),
            Some(Fault::BlackHole) => return pending().boxed(),
            Some(Fault::BadHandshake) => Box::new(empty()),
            Some(Fault::SilentHandshake) => Box::new(join(tokio::io::simplex(1).0, sink())),
            None => Box::new(join(io::Cursor::new(address.port().to_be_bytes()), sink())),
        };
        ready(Ok(Box::new(stream) as BoxedRelayStream)).boxed()
    }
}

/// Groups are separated by `@`.
fn endpoints(names: &str, selection: Selection) -> (Arc<MockNetwork>, Arc<Endpoints>) {
    let network = Arc::new(MockNetwork::default());
    let lists: Vec<Vec<String>> = names.split('@').map(|list| list.split(',').map(str::to_owned).collect()).collect();
    let groups: Vec<(&str, &[String])> = lists.iter().map(|list| ("", &list[..])).collect();
    (network.clone(), Endpoints::new(network, &groups, selection))
}

pub(crate) async fn reach(endpoints: &Arc<Endpoints>) -> io::Result<u16> {
    endpoints.connect(|mut stream, _| async move { stream.read_u16().await }).await
}

pub(crate) async fn reach_often(endpoints: &Arc<Endpoints>, count: usize) -> Vec<u16> {
    let mut ports = Vec::new();
    for _ in 0..count {
        ports.push(reach(endpoints).await.unwrap());
    }
    ports
}

#[tokio::test(start_paused = true)]
async fn connections_are_balanced_across_listed_and_resolved_addresses() {
    let (network, endpoints) = endpoints("127.0.0.1:1,db.test:9", Selection::RoundRobin);
    *network.dns.lock() = Some(vec![2, 3]);
    assert_eq!(reach_often(&endpoints, 6).await, [1, 2, 3, 1, 2, 3]);

    *network.dns.lock() = Some(vec![4]);
    sleep(LOOKUP_TTL).await;
    assert_eq!(reach_often(&endpoints, 4).await, [4, 1, 4, 1]);
    assert_eq!(endpoints.state.lock().health.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_dead_address_delays_only_the_first_connection_after_an_idle_period_and_is_used_again_later() {
    for fault in [Fault::Refused, Fault::BlackHole, Fault::BadHandshake, Fault::SilentHandshake] {
        let (network, endpoints) = endpoints("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", Selection::RoundRobin);
        network.faults.lock().insert(1, fault);

        for _ in 0..5 {
            let started = Instant::now();
            assert_eq!(BTreeSet::from_iter(reach_often(&endpoints, 4).await), [2, 3].into());
            assert!(started.elapsed() <= ATTEMPT_DELAY);
            sleep(2 * BACKOFF_MAX).await;
        }

        network.faults.lock().clear();
        assert_eq!(reach(&endpoints).await.unwrap(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn addresses_that_are_down_are_tried_when_no_other_is_left() {
    let (network, endpoints) = endpoints("127.0.0.1:1,127.0.0.1:2", Selection::RoundRobin);
    *network.faults.lock() = BTreeMap::from([(1, Fault::Refused), (2, Fault::BlackHole)]);
    let error = reach(&endpoints).await.unwrap_err().to_string();
    assert_eq!(error, "127.0.0.1:1: connection refused; 127.0.0.1:2: timed out");

    network.faults.lock().remove(&2);
    assert_eq!(reach(&endpoints).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_dns_outage_keeps_the_last_addresses() {
    let (network, endpoints) = endpoints("db.test:9", Selection::RoundRobin);
    assert_eq!(reach(&endpoints).await.unwrap_err().to_string(), "cannot resolve db.test:9: timed out");

    *network.dns.lock() = Some(vec![1]);
    sleep(LOOKUP_TTL).await;
    assert_eq!(reach(&endpoints).await.unwrap(), 1);

    *network.dns.lock() = None;
    for _ in 0..3 {
        sleep(ATTEMPT_TIMEOUT + LOOKUP_TTL).await;
        let started = Instant::now();
        assert_eq!(reach_often(&endpoints, 3).await, [1, 1, 1]);
        assert!(started.elapsed() <= ATTEMPT_DELAY);
    }
}

#[tokio::test(start_paused = true)]
async fn localhost_means_both_loopback_addresses_without_dns() {
    let (network, endpoints) = endpoints("localhost:1", Selection::First);
    reach_often(&endpoints, 2).await;

    network.faults.lock().insert(1, Fault::Refused);
    reach(&endpoints).await.unwrap_err();
    let attempts: Vec<String> = network.attempts.lock().iter().map(ToString::to_string).collect();
    assert_eq!(attempts, ["127.0.0.1:1", "127.0.0.1:1", "127.0.0.1:1", "[::1]:1"]);
}

#[tokio::test(start_paused = true)]
async fn a_later_group_is_used_only_while_all_earlier_addresses_are_down() {
    for fault in [Fault::Refused, Fault::BlackHole, Fault::BadHandshake, Fault::SilentHandshake] {
        let (network, endpoints) = endpoints("127.0.0.1:1,127.0.0.1:2@127.0.0.1:3@127.0.0.1:4", Selection::Distant);
        assert_eq!(reach_often(&endpoints, 2).await, [1, 2]);

        for (port, replacement) in [(1, 2), (2, 3), (3, 4)] {
            network.faults.lock().insert(port, fault);
            for _ in 0..3 {
                let started = Instant::now();
                assert_eq!(reach(&endpoints).await.unwrap(), replacement);
                assert!(started.elapsed() <= 2 * FAILOVER_DELAY);
            }
        }

        network.faults.lock().remove(&2);
        sleep(BACKOFF_MAX).await;
        // This connection starts the probes.
        reach(&endpoints).await.unwrap();
        sleep(ATTEMPT_DELAY).await;
        assert_eq!(reach_often(&endpoints, 3).await, [2; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_distant_group_is_preferred_to_a_near_one_and_needs_one_attempt_per_connection() {
    let (network, endpoints) = endpoints("127.0.0.1:1,127.0.0.1:2@127.0.0.1:1", Selection::Distant);
    let handshake = |_, group| async move {
        sleep(Duration::from_millis(if group == 0 { 600 } else { 1 })).await;
        Ok(group)
    };

    for expected_attempts in [2, 1, 1, 1] {
        assert_eq!(endpoints.connect(handshake).await.unwrap(), 0);
        assert_eq!(network.attempts.lock().drain(..).count(), expected_attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_without_dns_delays_the_next_group_only_during_its_first_lookup() {
    let (_, endpoints) = endpoints("db.test:9@127.0.0.1:3", Selection::Distant);
    for expected in [ATTEMPT_DELAY + FAILOVER_DELAY, ATTEMPT_DELAY] {
        let started = Instant::now();
        assert_eq!((reach(&endpoints).await.unwrap(), started.elapsed()), (3, expected));
        sleep(ATTEMPT_TIMEOUT + LOOKUP_TTL).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_certificate_is_retried_on_a_gateway_before_the_next_group_is_used() {
    for (selection, rejections, expected_group, expected_attempts) in [
        (Selection::Distant, GATEWAY_HANDSHAKES_MAX - 1, 0, GATEWAY_HANDSHAKES_MAX),
        (Selection::Distant, usize::MAX, 1, GATEWAY_HANDSHAKES_MAX + 1),
        (Selection::RoundRobin, 1, 1, 2),
    ] {
        let (network, endpoints) = endpoints("127.0.0.1:1@127.0.0.1:2", selection);
        let attempts = || network.attempts.lock().len();
        let observed = network.clone();
        let handshake = move |_, group| {
            let is_rejected = group == 0 && observed.attempts.lock().len() <= rejections;
            ready(if is_rejected { Err(io::Error::other(CertificateRejected("revoked".into()))) } else { Ok(group) })
        };

        assert_eq!(endpoints.connect(handshake.clone()).await.unwrap(), expected_group);
        assert_eq!(attempts(), expected_attempts);
        assert_eq!(endpoints.connect(handshake).await.unwrap(), expected_group, "the next connection");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_instance_is_used_again_after_the_shortest_backoff() {
    let (network, endpoints) = endpoints("127.0.0.1:1,127.0.0.1:2", Selection::Distant);
    network.faults.lock().insert(1, Fault::Refused);
    for _ in 0..9 {
        assert_eq!(reach(&endpoints).await.unwrap(), 2);
        sleep(BACKOFF_MIN).await;
    }

    network.faults.lock().clear();
    assert_eq!(reach(&endpoints).await.unwrap(), 2, "this connection starts the probe");
    sleep(ATTEMPT_DELAY).await;
    assert_eq!(reach(&endpoints).await.unwrap(), 1);
}

/// Returns a destination whose first group comes from the catalog, and whose second group is `fallback`.
fn catalog_endpoints(fallback: &[String], seed: u8) -> (Arc<MockNetwork>, Arc<Endpoints>) {
    let network = Arc::new(MockNetwork::default());
    let endpoints = Endpoints::new(network.clone(), &[("", &[]), ("", fallback)], Selection::RoundRobin);
    endpoints.add_catalog_group(0, Name::parse("service", "web").unwrap(), [seed; 32]);
    (network, endpoints)
}

fn publish(endpoints: &Endpoints, instances: impl IntoIterator<Item = (u16, EndpointHealth)>) {
    let list =
        instances.into_iter().map(|(port, health)| Endpoint { address: (Ipv4Addr::LOCALHOST, port).into(), health });
    endpoints.update_catalog_group(0, EndpointList { endpoints: Some(list.collect()), error: None });
}

#[tokio::test(start_paused = true)]
async fn catalog_health_orders_instances_and_an_update_keeps_their_backoff() {
    let (network, endpoints) = catalog_endpoints(&[], 0);
    let instances = [(1, Critical), (2, Unconfirmed), (3, Warning)];
    publish(&endpoints, instances);
    assert_eq!(reach_often(&endpoints, 2).await, [3, 3]);

    network.faults.lock().insert(3, Fault::Refused);
    assert_eq!(reach(&endpoints).await.unwrap(), 2);

    network.faults.lock().clear();
    publish(&endpoints, instances);
    assert_eq!(reach(&endpoints).await.unwrap(), 2);

    publish(&endpoints, [(1, Critical)]);
    assert!(reach(&endpoints).await.unwrap_err().to_string().contains("fails its health check"));
    publish(&endpoints, []);
    assert!(reach(&endpoints).await.unwrap_err().to_string().contains("no instance of web"));
}

#[tokio::test(start_paused = true)]
async fn catalog_connections_wait_for_the_first_list_for_a_limited_time() {
    let (_, endpoints) = catalog_endpoints(&[], 0);
    let started = Instant::now();
    assert!(reach(&endpoints).await.unwrap_err().to_string().contains("has not sent"));
    assert_eq!(started.elapsed(), FIRST_LIST_TIMEOUT);

    let (_, endpoints) = catalog_endpoints(&["127.0.0.1:9".into()], 0);
    let mut waiting = reach(&endpoints).boxed();
    assert!((&mut waiting).now_or_never().is_none());
    publish(&endpoints, [(1, Passing)]);
    assert_eq!(waiting.await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn catalog_with_many_dead_instances_leaves_attempts_for_the_next_group() {
    let (network, endpoints) = catalog_endpoints(&["127.0.0.1:9000".into()], 0);
    publish(&endpoints, (1..=2_000).map(|port| (port, Passing)));
    network.faults.lock().extend((1..=2_000).map(|port| (port, Fault::Refused)));

    assert_eq!(reach(&endpoints).await.unwrap(), 9000);
    assert_eq!(network.attempts.lock().len(), REMOTES_MAX + 1);
}

/// Returns the port that a connection reaches, and how long it takes.
async fn reach_timed(endpoints: &Arc<Endpoints>) -> (u16, Duration) {
    let started = Instant::now();
    (reach(endpoints).await.unwrap(), started.elapsed())
}

#[tokio::test(start_paused = true)]
async fn the_number_of_silent_instances_does_not_affect_the_time_to_fail_over() {
    for count in [1, 10, 2_000] {
        for (health, expected_delay) in [(Passing, FAILOVER_DELAY), (Unconfirmed, Duration::ZERO)] {
            let (network, endpoints) = catalog_endpoints(&["127.0.0.1:9000".into()], 0);
            publish(&endpoints, (1..=count).map(|port| (port, health)));
            network.faults.lock().extend((1..=count).map(|port| (port, Fault::BlackHole)));

            assert_eq!(reach_timed(&endpoints).await, (9000, expected_delay), "{count} {health:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_instance_is_reached_after_one_turn_of_each_group() {
    let (network, endpoints) = catalog_endpoints(&["127.0.0.1:9000".into()], 0);
    publish(&endpoints, (1..=500).map(|port| (port, Passing)).chain([(501, Unconfirmed)]));
    network.faults.lock().extend((1..=500).chain([9000]).map(|port| (port, Fault::BlackHole)));

    assert_eq!(reach_timed(&endpoints).await, (501, 2 * FAILOVER_DELAY));
}

#[tokio::test(start_paused = true)]
async fn the_instance_that_has_worked_last_is_the_second_attempt() {
    let (network, endpoints) = catalog_endpoints(&[], 0);
    publish(&endpoints, (1..=500).map(|port| (port, Passing)));
    let survivor = reach(&endpoints).await.unwrap();
    network.faults.lock().extend((1..=500).filter(|port| *port != survivor).map(|port| (port, Fault::BlackHole)));

    for _ in 0..10 {
        assert_eq!(reach_timed(&endpoints).await, (survivor, ATTEMPT_DELAY));
    }
}

#[tokio::test(start_paused = true)]
async fn bounded_probes_find_a_recovered_instance_and_delay_no_connection() {
    let (network, endpoints) = catalog_endpoints(&["127.0.0.1:9000".into()], 0);
    publish(&endpoints, (1..=60).map(|port| (port, Passing)));
    network.faults.lock().extend((1..=60).map(|port| (port, Fault::Refused)));
    assert_eq!(reach(&endpoints).await.unwrap(), 9000);

    network.faults.lock().values_mut().for_each(|fault| *fault = Fault::BlackHole);
    for _ in 0..30 {
        network.attempts.lock().clear();
        assert_eq!(reach_timed(&endpoints).await, (9000, Duration::ZERO));
        sleep(BACKOFF_MIN).await;
        assert!(network.attempts.lock().len() <= 1 + PROBES_MAX);
    }

    network.faults.lock().remove(&60);
    for _ in 0..30 {
        assert_eq!(reach_timed(&endpoints).await.1, Duration::ZERO);
        sleep(BACKOFF_MIN).await;
    }
    assert_eq!(reach(&endpoints).await.unwrap(), 60);
}

#[tokio::test(start_paused = true)]
async fn an_instance_is_used_as_soon_as_its_agent_confirms_it_again() {
    let (network, endpoints) = catalog_endpoints(&["127.0.0.1:9000".into()], 0);
    publish(&endpoints, [(1, Passing)]);
    network.faults.lock().insert(1, Fault::BlackHole);
    assert_eq!(reach(&endpoints).await.unwrap(), 9000);

    publish(&endpoints, [(1, Unconfirmed)]);
    network.faults.lock().clear();
    publish(&endpoints, [(1, Passing)]);
    assert_eq!(reach(&endpoints).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn catalog_clients_use_every_instance_in_their_own_order() {
    let order_for = async |seed| {
        let (_, endpoints) = catalog_endpoints(&[], seed);
        publish(&endpoints, (1..=10).map(|port| (port, Passing)));
        reach_often(&endpoints, 10).await
    };

    assert_eq!(BTreeSet::from_iter(order_for(0).await).len(), 10);
    assert_ne!(order_for(0).await, order_for(1).await);
}

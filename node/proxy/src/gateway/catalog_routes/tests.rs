//! Catalog routes against an in-memory agent and network, with a paused clock.

use carrack_authority::catalog::{Endpoint, EndpointHealth};
use carrack_proto::convert::catalog::endpoints_to_wire;
use tokio::time::sleep;
use tonic::Status;

use super::*;
use crate::{
    discovery::tests::{MockAgent, next_call, service, wait_until},
    endpoints::tests::{MockNetwork, reach, reach_often},
};

const ROUTE: &str = "*.dc1.internal.test";

fn route_to(network: &str) -> BTreeMap<String, Arc<Networks>> {
    [(ROUTE.into(), Arc::new(network.parse().unwrap()))].into()
}

/// Returns routes that have received two instances of service 0, on a stream that the agent has then closed.
async fn with_one_service(agent: &MockAgent) -> (CatalogRoutes, Arc<Endpoints>) {
    let mut routes = CatalogRoutes::new(Arc::new(MockNetwork::default()), agent.socket(), [0; 32]);
    routes.set_routes(route_to("127.0.0.1/32"));
    let endpoints = routes.endpoints(ROUTE, &service(0)).unwrap();

    let passing = |address: &str| Endpoint { address: address.parse().unwrap(), health: EndpointHealth::Passing };
    let instances = ["127.0.0.1:1", "[::ffff:127.0.0.2]:2"].map(passing);
    next_call(&agent.watches).await.try_send(Ok(endpoints_to_wire(&instances))).unwrap();

    assert_eq!(reach_often(&endpoints, 3).await, [1; 3]);
    (routes, endpoints)
}

#[tokio::test(start_paused = true)]
async fn a_reload_applies_its_networks_immediately_and_keeps_the_list() {
    let (mut routes, endpoints) = with_one_service(&MockAgent::default()).await;

    routes.set_routes(route_to("127.0.0.2/32"));
    assert_eq!(reach_often(&endpoints, 3).await, [2; 3]);

    for excluding in [route_to("::/0"), BTreeMap::new()] {
        routes.set_routes(excluding);
        reach(&endpoints).await.unwrap_err();
    }

    routes.set_routes(route_to("127.0.0.1/32"));
    assert_eq!(reach_often(&routes.endpoints(ROUTE, &service(0)).unwrap(), 3).await, [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn unknown_names_are_limited_expire_and_evict_no_subscription() {
    let agent = MockAgent::default();
    let (mut routes, _) = with_one_service(&agent).await;
    let _resubscribed = next_call(&agent.watches).await;

    let admitted = (1..=SUBSCRIPTIONS_MAX).take_while(|number| routes.endpoints(ROUTE, &service(*number)).is_ok());
    assert_eq!(admitted.count(), LOOKUPS_MAX);
    assert_eq!(reach(&routes.endpoints(ROUTE, &service(0)).unwrap()).await.unwrap(), 1);

    sleep(LOOKUP_TTL).await;
    routes.sweep();
    wait_until(|| agent.watches.lock().iter().filter(|watch| watch.is_closed()).count() == LOOKUPS_MAX).await;
    assert!(routes.endpoints(ROUTE, &service(SUBSCRIPTIONS_MAX)).is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_subscription_survives_an_outage_but_not_a_lasting_refusal() {
    let agent = MockAgent::default();
    let (mut routes, _) = with_one_service(&agent).await;

    for (status, remaining) in [(Status::unavailable("no server"), 1), (Status::permission_denied("denied"), 0)] {
        next_call(&agent.watches).await.try_send(Err(status)).unwrap();
        sleep(UNROUTABLE_TTL).await;

        routes.sweep();
        assert_eq!(routes.subscribed.len(), remaining);
    }
}

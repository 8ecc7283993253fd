//! The discovery clients against an in-memory agent, with a paused clock.

use std::{io, path::Path, sync::Arc};

use carrack_authority::{
    catalog::{Endpoint, EndpointHealth},
    spiffe::Name,
};
use carrack_base::{
    cgroup::Inspection,
    local_sockets::{LocalListener, LocalSockets},
};
use carrack_ports::BoxedStream;
use carrack_proto::{
    catalog::{
        DeregisterRequest, Deregistered, EndpointSelector, Endpoints, PodState, QueryState, Registration,
        RegistrationState, SidecarState, WatchEndpointsRequest, WatchPodRequest, WatchQueryRequest,
        WatchSidecarRequest,
        discovery_server::{Discovery, DiscoveryServer},
    },
    convert::catalog::endpoints_to_wire,
    envoy_auth::{
        CheckRequest, CheckResponse,
        authorization_server::{Authorization, AuthorizationServer},
    },
};
use futures::{
    FutureExt, StreamExt,
    channel::mpsc,
    future::{BoxFuture, ready},
    stream,
};
use parking_lot::Mutex;
use tokio::{
    io::{copy_bidirectional, duplex},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Request, Response, Streaming, transport::Server};

use super::{subscriptions::SUBSCRIPTIONS_PER_CONNECTION_MAX, *};
use crate::agent::AgentSocket;

type Responder<T> = mpsc::Sender<Result<T, Status>>;
type RegisterCall = (Streaming<Registration>, Responder<RegistrationState>);

/// Collects the calls, so that a test can respond to them.
#[derive(Clone, Default)]
pub(crate) struct MockAgent {
    pub(crate) watches: Arc<Mutex<Vec<Responder<Endpoints>>>>,
    pub(crate) selected_watches: Arc<Mutex<Vec<Responder<Endpoints>>>>,
    pub(crate) queries: Arc<Mutex<Vec<Responder<QueryState>>>>,
    registrations: Arc<Mutex<Vec<RegisterCall>>>,
    connections: Arc<Mutex<JoinSet<bool>>>,
}

impl MockAgent {
    pub(crate) fn socket(&self) -> AgentSocket {
        AgentSocket { path: "/mock".into(), sockets: Arc::new(self.clone()) }
    }

    pub(crate) fn restart(&self) {
        self.connections.lock().abort_all();
    }
}

impl LocalSockets for MockAgent {
    fn listen(&self, _: &Path, _: Inspection) -> io::Result<Box<dyn LocalListener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn connect(&self, _: &Path) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let (client, mut from_client) = duplex(1 << 16);
        let (server, mut to_server) = duplex(1 << 16);
        let relay = async move { copy_bidirectional(&mut from_client, &mut to_server).await.is_ok() };
        self.connections.lock().spawn(relay);

        let incoming = stream::iter([io::Result::Ok(server)]).chain(stream::pending());
        let router = Server::builder()
            .add_service(DiscoveryServer::new(self.clone()))
            .add_service(AuthorizationServer::new(self.clone()));
        tokio::spawn(router.serve_with_incoming(incoming));
        ready(Ok(Box::new(client) as BoxedStream)).boxed()
    }
}

#[tonic::async_trait]
impl Authorization for MockAgent {
    async fn check(&self, _: Request<CheckRequest>) -> Result<Response<CheckResponse>, Status> {
        Ok(Response::new(CheckResponse::default()))
    }
}

#[tonic::async_trait]
impl Discovery for MockAgent {
    type RegisterStream = mpsc::Receiver<Result<RegistrationState, Status>>;
    type WatchEndpointsStream = mpsc::Receiver<Result<Endpoints, Status>>;
    type RegisterWithTagsStream = Self::RegisterStream;
    type WatchSelectedEndpointsStream = Self::WatchEndpointsStream;
    type WatchSidecarStream = mpsc::Receiver<Result<SidecarState, Status>>;
    type WatchQueryStream = mpsc::Receiver<Result<QueryState, Status>>;
    type WatchPodStream = mpsc::Receiver<Result<PodState, Status>>;

    async fn watch_pod(&self, _: Request<WatchPodRequest>) -> Result<Response<Self::WatchPodStream>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn register(
        &self,
        request: Request<Streaming<Registration>>,
    ) -> Result<Response<Self::RegisterStream>, Status> {
        let (responder, responses) = mpsc::channel(4);
        self.registrations.lock().push((request.into_inner(), responder));
        Ok(Response::new(responses))
    }

    async fn register_with_tags(
        &self,
        _: Request<Streaming<Registration>>,
    ) -> Result<Response<Self::RegisterStream>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn watch_sidecar(
        &self,
        _: Request<WatchSidecarRequest>,
    ) -> Result<Response<Self::WatchSidecarStream>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn watch_selected_endpoints(
        &self,
        _: Request<EndpointSelector>,
    ) -> Result<Response<Self::WatchEndpointsStream>, Status> {
        let (responder, responses) = mpsc::channel(4);
        self.selected_watches.lock().push(responder);
        Ok(Response::new(responses))
    }

    async fn deregister(&self, _: Request<DeregisterRequest>) -> Result<Response<Deregistered>, Status> {
        Err(Status::not_found(""))
    }

    async fn watch_query(&self, _: Request<WatchQueryRequest>) -> Result<Response<Self::WatchQueryStream>, Status> {
        let (responder, responses) = mpsc::channel(4);
        self.queries.lock().push(responder);
        Ok(Response::new(responses))
    }

    async fn watch_endpoints(
        &self,
        _: Request<WatchEndpointsRequest>,
    ) -> Result<Response<Self::WatchEndpointsStream>, Status> {
        let (responder, responses) = mpsc::channel(4);
        self.watches.lock().push(responder);
        Ok(Response::new(responses))
    }
}

pub(crate) async fn wait_until(condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), polling).await.expect("the condition did not become true");
}

pub(crate) async fn next_call<T>(calls: &Mutex<Vec<T>>) -> T {
    wait_until(|| !calls.lock().is_empty()).await;
    calls.lock().remove(0)
}

pub(crate) fn service(number: usize) -> Name {
    Name::parse("service", &format!("web{number}")).unwrap()
}

#[tokio::test(start_paused = true)]
async fn only_an_observed_deregistration_empties_a_list() {
    let agent = MockAgent::default();
    let subscription = Subscriptions::new(agent.socket()).subscribe(&service(0));
    let has_list = |expected: &[Endpoint]| subscription.lists().borrow().endpoints.as_deref() == Some(expected);
    let passing = Endpoint { address: ([127, 0, 0, 1], 1).into(), health: EndpointHealth::Passing };

    let mut responder = next_call(&agent.watches).await;
    responder.try_send(Ok(endpoints_to_wire(&[passing]))).unwrap();
    wait_until(|| has_list(&[passing])).await;

    agent.restart();
    next_call(&agent.watches).await.try_send(Err(Status::permission_denied("denied"))).unwrap();
    let mut responder = next_call(&agent.watches).await;
    assert!(has_list(&[passing]));

    responder.try_send(Ok(Endpoints::default())).unwrap();
    wait_until(|| has_list(&[Endpoint { health: EndpointHealth::Unconfirmed, ..passing }])).await;

    responder.try_send(Ok(endpoints_to_wire(&[passing]))).unwrap();
    responder.try_send(Ok(Endpoints::default())).unwrap();
    wait_until(|| has_list(&[])).await;
}

#[tokio::test(start_paused = true)]
async fn subscriptions_are_shared_and_spread_over_connections() {
    let agent = MockAgent::default();
    let mut subscriptions = Subscriptions::new(agent.socket());

    let open: Vec<_> =
        (0..=SUBSCRIPTIONS_PER_CONNECTION_MAX).map(|number| subscriptions.subscribe(&service(number))).collect();
    assert!(Arc::ptr_eq(&open[0], &subscriptions.subscribe(&service(0))));
    wait_until(|| agent.watches.lock().len() == open.len()).await;
    assert_eq!(agent.connections.lock().len(), 2);

    drop(open);
    wait_until(|| agent.watches.lock().iter().all(Responder::is_closed)).await;
}

#[tokio::test(start_paused = true)]
async fn a_withdrawal_is_confirmed_and_stops_the_registrar() {
    let agent = MockAgent::default();
    let registrar = Registrar::new(agent.socket());
    let (_sender, registrations) = watch::channel(Registration::default());

    let withdraw = async {
        let (mut requests, mut responder) = next_call(&agent.registrations).await;
        responder.try_send(Ok(RegistrationState { is_withdrawn: true, ..RegistrationState::default() })).unwrap();
        while requests.message().await.unwrap().is_some() {}
        agent.restart();
    };
    let both = async { tokio::join!(registrar.run(registrations), withdraw) };
    timeout(Duration::from_secs(60), both).await.expect("the registrar kept running");

    assert_eq!(registrar.check_registered(), Err(Unregistered::Withdrawn));
}

#[tokio::test(start_paused = true)]
async fn deregistering_stops_waiting_for_a_missing_registration() {
    let AgentSocket { path, sockets } = MockAgent::default().socket();

    let result = timeout(Duration::from_secs(6), deregister(path, sockets, &RegistrationSelector::default())).await;
    assert!(matches!(result, Ok(Err(DeregisterError::NotRegistered))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn a_registration_survives_a_restart_reports_refusals_and_closes_on_drop() {
    let agent = MockAgent::default();
    let registrar = Arc::new(Registrar::new(agent.socket()));
    let (sender, registrations) = watch::channel(Registration::default());
    let running = registrar.clone();
    let task = tokio::spawn(async move { running.run(registrations).await });

    let (_requests, mut responder) = next_call(&agent.registrations).await;
    assert_eq!(registrar.check_registered(), Err(Unregistered::Pending));
    responder.try_send(Ok(RegistrationState { is_stored: true, ..RegistrationState::default() })).unwrap();
    wait_until(|| registrar.check_registered().is_ok()).await;

    sender.send_modify(|registration| registration.output = "latest".into());
    agent.restart();
    let (mut requests, mut responder) = next_call(&agent.registrations).await;
    assert_eq!(requests.message().await.unwrap().unwrap().output, "latest");
    assert_eq!(registrar.check_registered(), Ok(()));

    responder.try_send(Err(Status::unimplemented(""))).unwrap();
    let (requests, _responder) = next_call(&agent.registrations).await;
    let Err(Unregistered::Failed(DiscoveryError::Refused(reason))) = registrar.check_registered() else {
        panic!("a missing call must count as a refusal");
    };
    assert!(reason.ends_with("upgrade it"), "{reason}");

    task.abort();
    let until_closed = requests.take_while(|request| ready(request.is_ok())).count();
    timeout(Duration::from_secs(60), until_closed).await.expect("the stream stayed open");
}

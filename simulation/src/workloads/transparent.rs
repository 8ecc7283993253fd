//! The containers of a transparent pod: its proxy, and an application that serves its number and requests that of every
//! other address. The operator's host has a plaintext client.

use std::{
    future::pending,
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use carrack_authority::transparent::EXPLICIT_PORT;
use carrack_proxy::{
    HttpOptions, Proxy, ProxyOptions, ProxyPorts, RegistrationOptions, TransparentOptions,
    network::{BoxedRelayStream, RelayNetwork},
};
use futures::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::spawn_local,
    time::{sleep, timeout},
};

use super::POLL_INTERVAL;
use crate::{
    invariants::transparent::{client_accepts_only_placed_pods, strict_mode_has_no_plaintext},
    world::{
        agent::SOCKET,
        injected_pod::InjectedPod,
        network::SimulatedRelayNetwork,
        pod_network::{APPLICATION_PORT, POD_NETWORK, PodNetwork, SERVICE_NETWORK, inbound_address},
        shared::RunContext,
    },
};

/// This pod registers the address of [`VICTIM`] in the catalog.
pub(super) const ATTACKER: InjectedPod = InjectedPod(2);
pub(super) const VICTIM: InjectedPod = InjectedPod(1);

const REQUEST_INTERVAL: Duration = Duration::from_secs(3);
/// It exceeds every wait of the proxy, so that two requests for one address never overlap.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST: u8 = b'?';

/// Runs the containers until the host is crashed.
pub(crate) async fn run(shared: &Arc<RunContext>, pod: InjectedPod) {
    let network = PodNetwork::new(shared.clone(), pod);
    let mut proxy = start_proxy(shared, pod, &network).await;

    spawn_local(serve(pod));
    spawn_local(request_all(shared.clone(), pod, network.clone()));

    loop {
        sleep(POLL_INTERVAL).await;
        let must_restart = shared.workload_record().transparent.restarting_proxies.contains(&pod.0);
        if !must_restart {
            continue;
        }

        proxy.drain(Duration::ZERO).await;
        proxy = start_proxy(shared, pod, &network).await;
        shared.workload_record().transparent.restarting_proxies.remove(&pod.0);
    }
}

async fn start_proxy(shared: &RunContext, pod: InjectedPod, network: &PodNetwork) -> Proxy {
    let transparent = TransparentOptions {
        addresses: vec![pod.address()],
        account: pod.name(),
        pod_networks: POD_NETWORK.parse().expect("the pod network is invalid"),
        service_networks: SERVICE_NETWORK.parse().expect("the Service network is invalid"),
        probes: Vec::new(),
    };

    let is_attacker = pod.0 == ATTACKER.0;
    let options = ProxyOptions {
        service: None,
        namespace: None,
        inbound: is_attacker
            .then(|| ((Ipv4Addr::UNSPECIFIED, EXPLICIT_PORT).into(), format!("127.0.0.1:{APPLICATION_PORT}"))),
        pod_addresses: Vec::new(),
        http: HttpOptions::default(),
        registration: is_attacker.then(|| RegistrationOptions {
            address: Some(VICTIM.address()),
            check: None,
            follow_pod: None,
            tags: Vec::new(),
            meta: Default::default(),
        }),
        upstreams: Vec::new(),
        sidecar_for: None,
        transparent: Some(transparent),
        socket: SOCKET.into(),
    };

    let host = pod.agent(shared);
    let ports = ProxyPorts {
        wall_clock: Arc::new(host.clock.clone()),
        network: Arc::new(network.clone()),
        sockets: Arc::new(host.sockets.clone()),
    };

    let mut proxy = Proxy::new(options, ports);
    proxy.start().await.expect("failed to start the transparent proxy");
    proxy
}

/// Responds to each request with the pod's number.
async fn serve(pod: InjectedPod) {
    let listener = SimulatedRelayNetwork.listen((Ipv4Addr::UNSPECIFIED, APPLICATION_PORT).into()).await;
    let mut listener = listener.expect("failed to listen on the application's port");

    while let Ok((mut stream, _)) = listener.accept().await {
        spawn_local(timeout(REQUEST_TIMEOUT, async move {
            stream.read_u8().await?;
            stream.write_u64(pod.0 as u64).await?;
            stream.shutdown().await
        }));
    }
    pending().await
}

/// Returns the number of the pod that responds.
async fn request(mut stream: BoxedRelayStream) -> io::Result<usize> {
    let exchange = async {
        stream.write_u8(REQUEST).await?;
        usize::try_from(stream.read_u64().await?).map_err(io::Error::other)
    };
    timeout(REQUEST_TIMEOUT, exchange).await?
}

async fn request_all(shared: Arc<RunContext>, pod: InjectedPod, network: PodNetwork) {
    let request_one = async |address: IpAddr| {
        let result = async { request(network.connect_redirected((address, APPLICATION_PORT).into())?).await }.await;
        shared.count_operation("request of a transparent pod", result.is_ok());

        if let Ok(responder) = result
            && !network.was_plaintext(address)
        {
            client_accepts_only_placed_pods::check(&shared, pod.0, address, responder);
            shared.workload_record().transparent.reached.insert((pod.0, address), responder);
        }
    };

    loop {
        let routes = shared.workload_record().transparent.routes.clone();
        let others = routes.into_iter().filter(|(address, owner)| *owner != pod.0 && *address != pod.address());

        join_all(others.map(|(address, _)| request_one(address))).await;
        sleep(REQUEST_INTERVAL).await;
    }
}

/// Sends plaintext to one pod, as a client without a proxy does, until the future is dropped.
pub(super) async fn request_in_plaintext(shared: Arc<RunContext>, pod: InjectedPod) {
    loop {
        let connected = timeout(REQUEST_INTERVAL, SimulatedRelayNetwork.connect(inbound_address(&shared, pod))).await;

        if let Ok(Ok(stream)) = connected
            && let Ok(responder) = request(stream).await
        {
            strict_mode_has_no_plaintext::check_accepted(&shared, responder);
            shared.workload_record().transparent.reached_in_plaintext.insert(responder);
        }
        sleep(REQUEST_INTERVAL).await;
    }
}

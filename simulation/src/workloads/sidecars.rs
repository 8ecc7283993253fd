//! The containers of a pod with its own agent: an application, a proxy that registers it, and a program that uses the agent's key
//! to request other identities and to report their traffic.

use std::{future::pending, sync::Arc, time::Duration};

use carrack_agent::server_connection::ServerLink;
use carrack_agent_api::agent::Agent;
use carrack_authority::spiffe::Name;
use carrack_base::{config::agent::SocketSettings, live_traffic::REPORT_INTERVAL};
use carrack_proto::{
    agent::{Caller, PodCaller, Traffic, agents_client::AgentsClient},
    convert::mesh::encode,
    traffic::{Counts, Pair, Sample, Samples},
};
use carrack_proxy::{
    FollowPod, HttpOptions, Proxy, ProxyOptions, ProxyPorts, RegistrationOptions, network::RelayNetwork,
};
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, RESPONSE_TIMEOUT};
use crate::{
    invariants::pod_agents::{
        outage_removes_no_pod, pod_agent_is_restricted, traffic_is_reported_by_its_service::FORGED_SERVICE,
    },
    trace::Kind,
    world::{
        agent::{AgentHost, SOCKET},
        injected_pod::{InjectedPod, POD_AUTH_METHOD, POD_COUNT},
        kubernetes::{PodState, pod_uid},
        network::SimulatedRelayNetwork,
        shared::RunContext,
    },
};

const MESH_PORT: u16 = 20_000;
const APPLICATION_PORT: u16 = 8080;
const LOGIN_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the socket settings of `carrack agent --sidecar`.
pub(crate) fn socket_settings(pod: InjectedPod) -> SocketSettings {
    let method = Name::parse("auth method", POD_AUTH_METHOD).expect("the auth method name is invalid");
    let bearer_token_file = Some(pod.token_file());

    SocketSettings { bearer_token_file, is_sidecar: true, ..SocketSettings::new(SOCKET.into(), method) }
}

/// Runs the containers until the pod stops gracefully. The agent keeps running if the servers reject it.
pub(crate) async fn run(shared: &RunContext, pod: InjectedPod, agent: &Agent) {
    let host = pod.agent(shared);
    let sigterm = async {
        while pod.state(shared) != Some(PodState::Stopping) {
            sleep(POLL_INTERVAL).await;
        }
    };

    tokio::select! {
        biased;
        () = sigterm => {}
        () = run_application() => {}
        () = run_proxy(shared, &host) => {}
        () = outage_removes_no_pod::monitor(shared, pod, &agent.api_state().registry) => {}
        () = request_other_identities(shared, pod, &agent.api_state().link) => {}
        () = report_forged_traffic(shared, pod, &agent.api_state().link) => {}
    }

    agent.stop().await;
    agent.leave().await;
}

/// Accepts each connection, and closes it.
async fn run_application() {
    let listener = SimulatedRelayNetwork.listen(([0, 0, 0, 0], APPLICATION_PORT).into()).await;
    let mut listener = listener.expect("failed to listen on the application's port");

    while listener.accept().await.is_ok() {}
}

async fn run_proxy(shared: &RunContext, host: &AgentHost) {
    let address = turmoil::lookup(host.host.as_str());
    let registration =
        RegistrationOptions { address: Some(address), follow_pod: Some(FollowPod::Always), ..Default::default() };

    loop {
        let options = ProxyOptions {
            service: None,
            namespace: None,
            inbound: Some((([0, 0, 0, 0], MESH_PORT).into(), format!("127.0.0.1:{APPLICATION_PORT}"))),
            pod_addresses: vec![address],
            sidecar_for: None,
            transparent: None,
            http: HttpOptions::default(),
            registration: Some(registration.clone()),
            upstreams: Vec::new(),
            socket: SOCKET.into(),
        };
        let ports = ProxyPorts {
            wall_clock: Arc::new(host.clock.clone()),
            network: Arc::new(SimulatedRelayNetwork),
            sockets: Arc::new(host.sockets.clone()),
        };

        let mut proxy = Proxy::new(options, ports);
        let Err(error) = proxy.start().await else { return pending().await };

        shared.note(&host.host, Kind::Client, format!("the proxy failed to start: {error}"));
        sleep(LOGIN_INTERVAL).await;
    }
}

/// Requests the identities of the root user and of another pod on the same node.
async fn request_other_identities(shared: &RunContext, pod: InjectedPod, link: &ServerLink) {
    let root_user = Caller { auth_method: "unix".into(), ..Caller::default() };
    let neighbor = PodCaller { auth_method: POD_AUTH_METHOD.into(), pod_uid: pod_uid((pod.0 + 1) % POD_COUNT) };

    loop {
        if let Some(mut client) = link.channel(RESPONSE_TIMEOUT).await.map(AgentsClient::new) {
            if let Ok(response) = timeout(RESPONSE_TIMEOUT, client.log_in(root_user.clone())).await {
                pod_agent_is_restricted::check(shared, pod, "LogIn", response.map(drop));
            }
            if let Ok(response) = timeout(RESPONSE_TIMEOUT, client.log_in_pod(neighbor.clone())).await {
                pod_agent_is_restricted::check(shared, pod, "LogInPod", response.map(drop));
            }
        }

        sleep(LOGIN_INTERVAL).await;
    }
}

/// Reports traffic for the pod's own service, and for one that it does not have.
async fn report_forged_traffic(shared: &RunContext, pod: InjectedPod, link: &ServerLink) {
    let samples = [pod.name(), FORGED_SERVICE.into()].map(|service| Sample {
        pair: Some(Pair { service, ..Pair::default() }),
        counts: Some(Counts { connections: 1, ..Counts::default() }),
        ..Sample::default()
    });
    let report =
        Traffic { samples: encode(&Samples { samples: samples.into(), ..Samples::default() }), ..Traffic::default() };

    loop {
        sleep(REPORT_INTERVAL).await;

        if let Some(mut client) = link.channel(RESPONSE_TIMEOUT).await.map(AgentsClient::new) {
            let response = timeout(RESPONSE_TIMEOUT, client.report(report.clone())).await;
            shared.count_operation("traffic report of a pod", matches!(response, Ok(Ok(_))));
        }
    }
}

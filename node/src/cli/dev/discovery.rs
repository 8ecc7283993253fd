//! The second part of the demo, in the first datacenter. One proxy registers the sample service, and another connects
//! to it by name. The demo leaves no instance, agent or binding rule that could affect the user's own programs.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
};

use carrack_authority::{catalog::EndpointHealth, spiffe::Name};
use carrack_cli::{client::Client, error::CliError};
use carrack_client::{
    acl::BindingRuleRequest,
    endpoints::{CREATE_BINDING_RULE, DELETE_BINDING_RULE},
};
use carrack_proxy::{HttpOptions, Proxy, ProxyOptions, ProxyPorts, RegistrationOptions};
use carrack_server::service::login::unix::UNIX;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    CALLER, DevError, Progress, SERVICE, STARTUP_TIMEOUT,
    formation::{AgentLayout, Datacenter, POLL_INTERVAL, wait_until},
    layout::Dev,
};

/// The node name of the demo's own agent. When it leaves, the servers delete the proxies' token and release their
/// certificates, which later rotations would otherwise report as not renewed.
const DEMO_NODE: &str = "demo";
const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// The sample application sends this to each client.
const GREETING: &[u8] = b"hello\n";

impl Dev {
    pub(super) async fn run_discovery_demo(
        &self,
        datacenter: &Datacenter,
        token: &str,
        progress: &mut dyn Progress,
    ) -> Result<(), DevError> {
        let client = self.client(datacenter.position, Some(token))?;
        let rule_ids = grant_sample_identities(&client).await?;

        let name = &datacenter.name;
        let data_dir = self.directory.join(name.as_str()).join(DEMO_NODE);
        let socket = self.socket(name.as_str())?.with_extension(DEMO_NODE);
        let layout =
            AgentLayout { node: DEMO_NODE, data_dir: data_dir.clone(), http: ANY_PORT, socket: socket.clone() };
        let agent = self.start_agent(layout, name, datacenter.position, &datacenter.servers[0], progress).await?;

        progress.begin(&format!("registering {SERVICE} in {name}, and connecting {CALLER} to it by name"));
        let (listener, application) = listen_on_free_port().await?;
        tokio::select! {
            error = greet_clients(listener) => return Err(DevError::Discovery(error)),
            result = connect_by_name(datacenter, &socket, application) => result?,
        }

        wait_for_deregistration(datacenter).await?;
        agent.stop().await;
        agent.leave().await;

        for id in rule_ids {
            client.send(DELETE_BINDING_RULE.request().variable(&id)).await?;
        }
        fs::remove_dir_all(&data_dir).map_err(|source| DevError::File { path: data_dir, source })
    }
}

/// Lets the proxies on the demo's agent act as either sample service. Returns the IDs of the binding rules.
async fn grant_sample_identities(client: &Client) -> Result<Vec<String>, DevError> {
    let uid = rustix::process::geteuid().as_raw();
    let mut rule_ids = Vec::new();

    for service in [SERVICE, CALLER] {
        let rule = BindingRuleRequest {
            auth_method: Some(UNIX.into()),
            bind_type: "service".into(),
            bind_name: Some(service.into()),
            selector: format!("unix.uid == {uid} and node.name == {DEMO_NODE}"),
            ..BindingRuleRequest::default()
        };
        rule_ids.push(client.send(CREATE_BINDING_RULE.with_body(&rule)).await?.value.id);
    }
    Ok(rule_ids)
}

async fn connect_by_name(datacenter: &Datacenter, socket: &Path, application: SocketAddr) -> Result<(), DevError> {
    let (_, inbound) = listen_on_free_port().await?;
    let mut options = proxy_options(socket, SERVICE);
    options.inbound = Some((inbound, application.to_string()));
    options.registration = Some(RegistrationOptions::default());
    let _service_proxy = start_proxy(datacenter, options).await?;
    wait_for_registration(datacenter).await?;

    let (_, outbound) = listen_on_free_port().await?;
    let mut options = proxy_options(socket, CALLER);
    options.upstreams.push(format!("{SERVICE}={outbound}").parse().expect("the sample upstream is valid"));
    let _caller_proxy = start_proxy(datacenter, options).await?;

    wait_for_greeting(outbound).await.map_err(DevError::Discovery)
}

fn proxy_options(socket: &Path, service: &str) -> ProxyOptions {
    ProxyOptions {
        service: Some(sample_name(service)),
        namespace: None,
        inbound: None,
        pod_addresses: Vec::new(),
        sidecar_for: None,
        transparent: None,
        http: HttpOptions::default(),
        registration: None,
        upstreams: Vec::new(),
        socket: socket.to_owned(),
    }
}

fn sample_name(service: &str) -> Name {
    Name::parse("service", service).expect("the sample service names are valid")
}

async fn listen_on_free_port() -> Result<(TcpListener, SocketAddr), DevError> {
    let listener = TcpListener::bind(ANY_PORT).await.map_err(DevError::Discovery)?;
    let address = listener.local_addr().map_err(DevError::Discovery)?;
    Ok((listener, address))
}

/// Starts a proxy, which runs until it is dropped.
async fn start_proxy(datacenter: &Datacenter, options: ProxyOptions) -> Result<Proxy, DevError> {
    let mut proxy = Proxy::new(options, ProxyPorts::for_host());

    let started = timeout(STARTUP_TIMEOUT, proxy.start()).await.map_err(|_| DevError::NotReady {
        name: datacenter.name.clone(),
        state: "the sample proxy has not received a certificate from the agent's socket".into(),
    })?;
    started.map_err(CliError::Proxy)?;

    Ok(proxy)
}

async fn wait_for_registration(datacenter: &Datacenter) -> Result<(), DevError> {
    let service = sample_name(SERVICE);
    let is_registered = || {
        datacenter.servers.iter().all(|server| {
            let endpoints = server.context().replica.state().state.catalog().endpoints(&service);
            endpoints.iter().any(|endpoint| endpoint.health == EndpointHealth::Passing)
        })
    };

    wait_until(&datacenter.name, is_registered, || format!("the catalog has no passing instance of {SERVICE}")).await
}

async fn wait_for_deregistration(datacenter: &Datacenter) -> Result<(), DevError> {
    let replica = &datacenter.servers[0].context().replica;
    let is_deregistered = || replica.state().state.catalog().is_empty();

    wait_until(&datacenter.name, is_deregistered, || format!("the demo's {SERVICE} is still registered")).await
}

/// Runs the sample application until its listener fails.
async fn greet_clients(listener: TcpListener) -> io::Error {
    loop {
        match listener.accept().await {
            Ok((mut stream, _)) => {
                // The proxy's health check closes its connection without reading.
                let _ = stream.write_all(GREETING).await;
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => return error,
        }
    }
}

/// Retries until the proxy at `address` has received the registration, and relays the greeting.
async fn wait_for_greeting(address: SocketAddr) -> io::Result<()> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;

    loop {
        match timeout_at(deadline, read_greeting(address)).await? {
            Err(_) if Instant::now() + POLL_INTERVAL < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

async fn read_greeting(address: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.read_exact(&mut [0; GREETING.len()]).await.map(drop)
}

//! `carrack proxy`: runs the built-in mTLS sidecar proxy for one service.

pub mod mesh_args;
pub mod transparent;

use std::{
    collections::BTreeMap,
    io::Write,
    net::{IpAddr, SocketAddr},
    num::{NonZeroU8, NonZeroU16},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{spiffe::Name, text::duration};
use carrack_base::{
    config::{LogFormat, LogSettings},
    local_sockets::UnixSockets,
    log,
    open_files::OpenFileLimit,
    telemetry::hardening::harden_process,
};
use carrack_proxy::{
    CheckUrl, DeregisterError, FollowPod, HttpOptions, MonitoringServer, Proxy, ProxyOptions, ProxyPorts,
    RegistrationOptions, RegistrationSelector, Remotes, UpstreamTarget,
};
use clap::{ArgGroup, Args};
use serde_json::json;

use self::{mesh_args::MeshArgs, transparent::TransparentArgs};
use super::{
    error::CliError,
    output::{Format, Output, visible},
};
use crate::{
    namespace::{NamespaceSelection, ServiceArg, ServiceNameFormat},
    process::{block_on, runtime_with_threads, setup, start_logs},
    settings::parse_assignment,
    signals::{ReloadSignal, ShutdownSignals},
};

/// The arguments of `carrack proxy`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("inbound").args(["to", "addresses", "sidecar_for"]).multiple(true)))]
#[command(group(ArgGroup::new("http").args(["http_ports", "sidecar_for"]).multiple(true)))]
#[command(mut_arg("sidecar_for", |argument| argument.conflicts_with_all(["register", "deregister", "addresses"])))]
pub struct ProxyArgs {
    /// Name of the service; default: the service that the binding rules assign to this process, if there is exactly one
    #[arg(long, value_name = "SERVICE")]
    pub service: Option<ServiceArg>,
    /// The proxy's listener, upstreams and agent socket.
    #[command(flatten)]
    pub mesh: MeshArgs,
    /// The settings of a transparent pod.
    #[command(flatten)]
    pub transparent: TransparentArgs,
    /// Address of this pod, on which the proxy tries the port of --to first, so that the application sees no loopback
    /// client; may be repeated
    #[arg(long = "pod-address", value_name = "IP", env = "CARRACK_POD_ADDRESSES", value_delimiter = ',')]
    pub pod_addresses: Vec<IpAddr>,
    /// Port of the application that serves HTTP/1, HTTP/2 or gRPC without TLS. The proxy then authorizes and counts each
    /// request; may be repeated
    #[arg(long = "http-port", value_name = "PORT", requires = "inbound")]
    pub http_ports: Vec<NonZeroU16>,
    /// Close HTTP connections gracefully at about this age, so that clients leave an instance in maintenance and reach
    /// new ones; 0s is unlimited
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse, requires = "http")]
    pub http_connection_age: Duration,
    /// Register the service in the catalog while the proxy runs, so that other proxies find it by name
    #[arg(long)]
    pub register: bool,
    /// IP address to register; default: the address of --listen unless it is a wildcard, or else the agent's
    /// advertise.address
    #[arg(long, value_name = "IP", requires = "register")]
    pub register_address: Option<IpAddr>,
    /// Tag of the registered application and its sidecar; may be repeated
    #[arg(long = "tag", value_name = "TAG", requires = "register")]
    pub tags: Vec<String>,
    /// Metadata of the registered application and its sidecar; may be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "register", value_parser = parse_assignment)]
    pub meta: Vec<(String, String)>,
    /// Check the registered application with an HTTP GET of this URL, on the host of --to or a loopback address;
    /// default: a TCP connection to --to
    #[arg(long, value_name = "URL", requires = "register")]
    pub check: Option<CheckUrl>,
    /// Let --check pass on a redirect, as a Kubernetes probe does
    #[arg(long, requires = "check")]
    pub check_allow_redirects: bool,
    /// With --register and a pod agent: pass the check only while the pod is ready, and selected by its Service.
    /// once-ready uses the proxy's own check until the pod is first ready
    #[arg(long, value_name = "always|once-ready", env = "CARRACK_FOLLOW_POD")]
    pub follow_pod: Option<FollowPod>,
    /// Withdraw the registration of this user's or pod's running proxy, and exit. That proxy keeps serving; --service
    /// and --listen select among several
    #[arg(long, conflicts_with_all = ["register", "register_address", "check", "to", "upstreams", "listen_metrics"])]
    pub deregister: bool,
    /// Address on which the proxy serves its own /metrics, /livez, /startupz and /readyz
    #[arg(long, value_name = "IP:PORT")]
    pub listen_metrics: Option<SocketAddr>,
    /// How long open connections may continue after SIGTERM or SIGINT; 0s resets them immediately
    #[arg(long, value_name = "DURATION", default_value = "8s", value_parser = duration::parse)]
    pub drain_timeout: Duration,
    /// Number of worker threads; default: one per CPU
    #[arg(long, value_name = "NUMBER")]
    pub threads: Option<NonZeroU8>,
}

impl ProxyArgs {
    pub fn run(
        &self,
        selection: &NamespaceSelection,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        if self.deregister {
            return self.withdraw_registration(selection, environment, output);
        }

        let options = self.options(selection, environment)?;
        self.mesh.print_warnings(environment, output);
        warn_about_undeclared_port(&options, output);
        if let Some(service) = &options.service {
            self.mesh.hint_at_bare_upstreams(service, selection, output);
        }

        run_until_shutdown(&options, self.listen_metrics, self.drain_timeout, self.threads, &mut |service| {
            // Without --service, the namespace is known only after the agent has sent the certificate.
            if options.service.is_none() {
                self.mesh.hint_at_bare_upstreams(service, selection, output);
            }
            announce_proxy(&options, service, ServiceNameFormat::for_selection(selection), &mut output.writer())
        })
    }

    fn withdraw_registration(
        &self,
        selection: &NamespaceSelection,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        let socket = self.mesh.socket(environment)?;
        let service = self.service.as_ref().map(|service| service.resolve_in(selection)).transpose()?;
        let selector = RegistrationSelector { service, listen: self.mesh.listen };

        // Hardening hides a process's executable from an unprivileged agent, which must see the same caller as for
        // the proxy.
        harden_process();
        let deregistration = carrack_proxy::deregister(socket, Arc::new(UnixSockets), &selector);
        let service = block_on(async { deregistration.await.map_err(map_deregister_error) })?;

        if output.format() == Format::Json {
            return output.json(&json!({ "Deregistered": service }));
        }
        output.line(&format!("The proxy of {} is deregistered until it restarts.", visible(&service)))
    }

    fn options(
        &self,
        selection: &NamespaceSelection,
        environment: &BTreeMap<String, String>,
    ) -> Result<ProxyOptions, CliError> {
        let transparent = self.transparent.options()?;
        let inbound = match (self.mesh.listen, &self.mesh.to) {
            (Some(listen), Some(to)) => Some((listen, to.clone())),
            (None, None)
                if !self.mesh.upstreams.is_empty() || transparent.is_some() || self.mesh.sidecar_for.is_some() =>
            {
                None
            }
            _ => {
                return Err(CliError::usage(
                    "the proxy needs both --listen and --to, an --upstream, or --sidecar-for",
                    "for example --listen 0.0.0.0:8443 --to 127.0.0.1:8080",
                ));
            }
        };

        // clap cannot require this, because `--deregister` runs with the proxy's variables.
        if self.follow_pod.is_some() && !self.register {
            return Err(CliError::usage("--follow-pod needs --register", "add --register, or remove --follow-pod"));
        }

        let check = self.check.clone().map(|url| url.allow_redirects(self.check_allow_redirects));
        let registration = RegistrationOptions {
            address: self.register_address,
            check,
            follow_pod: self.follow_pod,
            tags: self.tags.clone(),
            meta: self.meta.iter().cloned().collect(),
        };
        let registration = self.register.then_some(registration);
        if let Some(registration) = &registration
            && let Err(error) = registration.validate(inbound.as_ref())
        {
            return Err(CliError::usage(error.to_string(), "see docs/reference/proxy.md"));
        }

        Ok(ProxyOptions {
            service: self.service.as_ref().map(|service| service.resolve_in(selection)).transpose()?,
            namespace: selection.non_default().cloned(),
            inbound,
            pod_addresses: self.pod_addresses.clone(),
            http: HttpOptions {
                ports: self.http_ports.iter().map(|port| port.get()).collect(),
                connection_age: self.http_connection_age,
            },
            registration,
            upstreams: self.mesh.resolve_upstreams(selection)?,
            sidecar_for: self.mesh.sidecar_selector(selection)?,
            transparent,
            socket: self.mesh.socket(environment)?,
        })
    }
}

fn warn_about_undeclared_port(options: &ProxyOptions, output: &mut Output<'_>) {
    let Some((_, to)) = &options.inbound else { return };

    if options.transparent.is_none() && !options.http.ports.is_empty() && options.http.declared_port(to).is_none() {
        output.warning(&format!(
            "no --http-port is the port of --to {to}, so the proxy parses no HTTP; HTTP rules deny every connection, \
             and the application must not trust x-forwarded-client-cert"
        ));
    }
}

fn map_deregister_error(error: DeregisterError) -> CliError {
    match error {
        DeregisterError::NotRegistered => CliError::NothingToDelete {
            what: error.to_string(),
            next: "if the proxy is still registered, run this command as its user, and in its pod or unit".into(),
        },
        error => CliError::Deregister(error),
    }
}

/// Prints the proxy's service, listener and upstreams, once the proxy has its certificate.
fn announce_proxy(
    options: &ProxyOptions,
    service: &Name,
    name_format: ServiceNameFormat,
    output: &mut (dyn Write + Send),
) -> std::io::Result<()> {
    writeln!(output, "proxy of {}", name_format.format(service.as_str()))?;
    if let Some((listen, to)) = &options.inbound {
        let protocol = if options.http.declared_port(to).is_some() { " (HTTP)" } else { "" };
        writeln!(output, "{listen} => {to}{protocol}")?;
    }

    if let Some(selector) = &options.sidecar_for {
        writeln!(output, "the listeners follow the registration of {}", visible(&selector.id))?;
    }
    if options.transparent.is_some() {
        writeln!(output, "the pod's connections are intercepted")?;
    }

    for upstream in &options.upstreams {
        let target = match &upstream.target {
            UpstreamTarget::Service(name) => name_format.format(name.as_str()).to_string(),
            UpstreamTarget::Id(id) => id.to_string(),
            UpstreamTarget::Query(name) => {
                writeln!(output, "{} => the prepared query {name}", upstream.listen)?;
                continue;
            }
        };
        let groups = upstream.groups.iter().map(|group| {
            let datacenter = group.datacenter.as_ref().map(|name| format!("in {name} ")).unwrap_or_default();
            match &group.remotes {
                Remotes::Listed(addresses) => format!("{datacenter}at {}", addresses.join(", ")),
                Remotes::Catalog => format!("{datacenter}from the catalog"),
            }
        });
        writeln!(output, "{} => {target} {}", upstream.listen, groups.collect::<Vec<_>>().join(", then "))?;
    }
    output.flush()
}

/// Runs a service's sidecar proxy until SIGINT or SIGTERM.
fn run_until_shutdown(
    options: &ProxyOptions,
    monitoring_address: Option<SocketAddr>,
    drain_timeout: Duration,
    threads: Option<NonZeroU8>,
    on_ready: &mut (dyn FnMut(&Name) -> std::io::Result<()> + Send),
) -> Result<(), CliError> {
    start_logs(&LogSettings { format: LogFormat::Auto, level: "info".into() })?;
    harden_process();
    OpenFileLimit::raise();

    let runtime = runtime_with_threads(threads)?;
    let result = runtime.block_on(async {
        // The proxy has nothing to reload, but SIGHUP must not terminate it.
        let _reloads = ReloadSignal::new().map_err(|source| setup("the signal handlers", source))?;
        let mut shutdown = ShutdownSignals::new().map_err(|source| setup("the signal handlers", source))?;

        let mut proxy = Proxy::new(options.clone(), ProxyPorts::for_host());
        let _monitoring =
            MonitoringServer::start(monitoring_address, proxy.monitoring_router()).await.map_err(CliError::Proxy)?;
        let service = tokio::select! {
            started = proxy.start() => started.map_err(CliError::Proxy)?,
            () = shutdown.recv() => return Ok(()),
        };
        let written = on_ready(&service);

        shutdown.recv().await;
        log::info!("stopping");
        tokio::select! {
            () = proxy.drain(drain_timeout) => {}
            () = shutdown.recv_interrupt() => {}
        }

        written.map_err(|source| setup("standard output", source))
    });

    // Dropping the runtime would wait for a DNS lookup that hangs.
    runtime.shutdown_background();
    result
}

//! `carrack envoy bootstrap`: generates an Envoy configuration for a service's sidecar proxy. Envoy gets certificates
//! (SDS), authorization decisions (`ext_authz`) and the addresses of registered instances (EDS) from the agent.

mod clusters;
mod health_checks;
mod keep_alive;
mod queries;
mod sidecar;
mod upstreams;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use carrack_agent_api::socket::{DISABLE_SPIFFE_VALIDATION, ENFORCES_CRLS, PORT_KEY, ROOTS_BY_DOMAIN};
use carrack_authority::{
    spiffe::{Name, TrustDomain},
    text::duration,
};
use carrack_base::address::Address;
use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::{NamespaceSelection, ServiceArg},
    output::Output,
    process::block_on,
    proxy::mesh_args::MeshArgs,
};
use carrack_client::endpoints::LIST_AGENT_ROOTS;
use carrack_ports::error_chain::format_chain;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use self::{
    clusters::{Endpoints, circuit_breakers, keepalive_socket_options, retry_backoff, with_http2},
    keep_alive::{close_after_503_filter, limit_connection_age},
    queries::ReadableQueries,
};

const AGENT: &str = "carrack_agent";
const PROGRAM: &str = "local_program";
/// The cluster for gRPC requests to the local application.
const GRPC_PROGRAM: &str = "local_program_grpc";
/// Time for a client to complete its TLS handshake. By default, Envoy waits indefinitely.
const HANDSHAKE_TIMEOUT: &str = "10s";
/// Idle timeout for HTTP streams. It matches the default idle timeout of Envoy's TCP proxy.
const STREAM_IDLE_TIMEOUT: &str = "3600s";
/// Maximum amount of client data that Envoy buffers while it connects to the application. Beyond that, Envoy stops
/// reading until the connection is established.
const EARLY_DATA_BYTES_MAX: u32 = 64 * 1024;

const CLIENT_FIRST_NOTE: &str = "Envoy connects to the application only after the client has sent data and an intention has allowed it. If the \
     server speaks first, as in MySQL, SMTP, FTP or NATS, clients will hang; use `carrack proxy` for such a protocol";
const SERVER_FIRST_RISK: &str = "--insecure-server-first lets a denied client read everything that the application sends, for as long as the \
     client sends nothing. This includes any client with a certificate from a federated trust domain. `carrack \
     proxy` supports such protocols without this risk";

/// The subcommands of `carrack envoy`.
#[derive(Clone, Debug, Subcommand)]
pub enum EnvoyCommand {
    /// Print an Envoy bootstrap configuration for a service's sidecar proxy, ready for `envoy -c FILE`
    Bootstrap(BootstrapArgs),
}

/// The protocol of the application behind the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// HTTP, including gRPC and WebSockets; both connection-level and request-level (L7) intentions apply
    Http,
    /// Any protocol in which the client speaks first; only connection-level intentions apply. If the server speaks
    /// first, use `carrack proxy`
    Tcp,
}

/// Help for `--listen`. The inbound listener is exposed to the network, so it is omitted if the user specifies only
/// upstreams.
const LISTEN_HELP: &str = "Address on which to accept mTLS connections from other services [default: 0.0.0.0:8443, or no listener if only \
     --upstream is given]";
const TO_HELP: &str =
    "Address of the local application, to which the proxy forwards traffic in plaintext [default: 127.0.0.1:8080]";

/// The arguments of `carrack envoy bootstrap`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("listen", |argument| argument.help(LISTEN_HELP)), mut_arg("to", |argument| argument.help(TO_HELP)))]
pub struct BootstrapArgs {
    /// Name of the service
    #[arg(value_name = "SERVICE", required_unless_present = "sidecar_for")]
    pub service: Option<ServiceArg>,
    /// The proxy's listener, upstreams and agent socket.
    #[command(flatten)]
    pub mesh: MeshArgs,
    /// Protocol of the application behind the proxy [default: http, or with --sidecar-for the registration's]
    #[arg(long, value_enum)]
    pub protocol: Option<Protocol>,
    /// With --protocol tcp, connect to the application before authorization so that it can speak first. A denied client
    /// that sends nothing can then read everything the application sends; prefer `carrack proxy`
    #[arg(long)]
    pub insecure_server_first: bool,
    /// Close HTTP connections gracefully at this age, such as 30s, so that clients leave an instance in maintenance and
    /// reach new ones; 0s is unlimited. Needs Envoy 1.32
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration::parse)]
    pub http_connection_age: Duration,
    /// Serve requests that offer an upgrade to TLS, as Java's Apache HttpClient does, instead of responding with 403.
    /// Needs Envoy 1.34
    #[arg(long)]
    pub ignore_tls_upgrade: bool,
    /// Interval between Envoy's health checks of each address, for upstreams that can have several; 0s disables them
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration::parse)]
    pub upstream_check_interval: Duration,
    /// Reject revoked certificates in the TLS handshake, also those of upstreams, with CRLs from the agent
    #[arg(long)]
    pub crl: bool,
    /// Trust domain for the SNI of upstreams that name a datacenter; default: the one that the agent or server at
    /// --http-addr reports
    #[arg(long, value_name = "NAME")]
    pub trust_domain: Option<TrustDomain>,
    /// Address of Envoy's admin interface
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:19000")]
    pub admin: SocketAddr,
}

impl EnvoyCommand {
    pub(crate) fn run(
        &self,
        selection: &NamespaceSelection,
        environment: &BTreeMap<String, String>,
        connect: impl Fn() -> Result<Client, CliError>,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        let Self::Bootstrap(arguments) = self;
        let arguments = arguments.with_registration(selection, environment, output)?;

        let configuration = arguments.configuration(
            selection,
            environment,
            || read_trust_domain(&connect),
            |names| ReadableQueries::read(&connect, names),
        )?;

        arguments.mesh.print_warnings(environment, output);
        arguments.mesh.hint_at_bare_upstreams(&arguments.service(selection)?, selection, output);
        if arguments.protocol() == Protocol::Tcp && arguments.has_inbound_listener() {
            output.note(if arguments.insecure_server_first { SERVER_FIRST_RISK } else { CLIENT_FIRST_NOTE });
        }
        output.json(&configuration)
    }
}

fn read_trust_domain(connect: impl FnOnce() -> Result<Client, CliError>) -> Result<TrustDomain, CliError> {
    let roots = block_on(async { connect()?.unscoped().send(LIST_AGENT_ROOTS.request()).await });
    let name = roots.map_err(|error| format_chain(&error)).map(|roots| roots.value.trust_domain.to_string());

    name.and_then(|name| name.parse::<TrustDomain>().map_err(|error| error.to_string())).map_err(|reason| {
        let message = format!("cannot get the trust domain, which is part of an upstream's SNI: {reason}");
        CliError::usage(message, "pass --trust-domain, or set --http-addr to the address of an agent or a server")
    })
}

fn extension(name: &str, kind: &str, mut settings: Value) -> Value {
    settings["@type"] = format!("type.googleapis.com/{kind}").into();
    json!({ "name": name, "typed_config": settings })
}

fn protobuf_duration(duration: Duration) -> String {
    format!("{}s", duration.as_secs_f64())
}

fn socket_address(address: SocketAddr) -> Value {
    json!({ "socket_address": { "address": address.ip().to_string(), "port_value": address.port() } })
}

fn listener(name: &str, address: SocketAddr, filter_chain: &Value) -> Value {
    json!({
        "name": name,
        "address": socket_address(address),
        "socket_options": keepalive_socket_options(),
        "filter_chains": [filter_chain],
    })
}

/// Builds the service that authorizes the clients of the application at `to`.
fn authorization_service(to: &str) -> Value {
    let mut service = json!({ "envoy_grpc": { "cluster_name": AGENT }, "timeout": "5s" });

    if let Some(port) = Address::split(to).port() {
        service["initial_metadata"] = json!([{ "key": PORT_KEY, "value": port.to_string() }]);
    }
    service
}

/// Builds the configuration source for the agent's discovery services.
fn agent_config_source() -> Value {
    // By default Envoy waits up to 30 s before it reconnects to a restarted agent, and misses updates for that long.
    let retry_policy = json!({ "retry_back_off": { "base_interval": "0.25s", "max_interval": "2s" } });
    let service = json!({ "envoy_grpc": { "cluster_name": AGENT, "retry_policy": retry_policy } });
    let source = json!({ "api_type": "GRPC", "transport_api_version": "V3", "grpc_services": [service] });
    json!({ "resource_api_version": "V3", "api_config_source": source })
}

fn secret(name: &str) -> Value {
    json!({ "name": name, "sds_config": agent_config_source() })
}

/// Builds a validation context that accepts every identity of the local and federated trust domains. `ext_authz`
/// authorizes the client afterwards.
fn inbound_validation() -> Value {
    json!({ "default_validation_context": {}, "validation_context_sds_secret_config": secret(ROOTS_BY_DOMAIN) })
}

fn tls_parameters() -> Value {
    json!({ "tls_minimum_protocol_version": "TLSv1_3", "tls_maximum_protocol_version": "TLSv1_3" })
}

fn tls(service: &Name, validation: &Value) -> Value {
    json!({
        "tls_params": tls_parameters(),
        "tls_certificate_sds_secret_configs": [secret(service.as_str())],
        "combined_validation_context": validation,
    })
}

/// Builds a TCP proxy filter. With `connects_on_data`, the upstream connection is delayed until client data has passed
/// the earlier filters. With `attempts`, a failed connection or TLS handshake is retried.
fn tcp_proxy(name: &str, cluster: &str, attempts: Option<usize>, connects_on_data: bool) -> Value {
    let mut settings = json!({ "stat_prefix": name, "cluster": cluster });
    if let Some(attempts) = attempts {
        settings["max_connect_attempts"] = attempts.into();
        settings["backoff_options"] = retry_backoff();
    }
    if connects_on_data {
        settings["upstream_connect_mode"] = "ON_DOWNSTREAM_DATA".into();
        settings["max_early_data_bytes"] = EARLY_DATA_BYTES_MAX.into();
    }
    extension("envoy.filters.network.tcp_proxy", "envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy", settings)
}

impl BootstrapArgs {
    fn service(&self, selection: &NamespaceSelection) -> Result<Name, CliError> {
        self.service.as_ref().expect("--sidecar-for has supplied a missing service").resolve_in(selection)
    }

    fn protocol(&self) -> Protocol {
        self.protocol.unwrap_or(Protocol::Http)
    }

    const fn has_inbound_listener(&self) -> bool {
        self.mesh.upstreams.is_empty() || self.mesh.listen.is_some() || self.mesh.to.is_some()
    }

    fn check_protocol_flags(&self) -> Result<(), CliError> {
        if self.insecure_server_first && self.protocol() != Protocol::Tcp {
            let message = "--insecure-server-first applies only to TCP";
            return Err(CliError::usage(message, "add --protocol tcp, or remove --insecure-server-first"));
        }

        let has_http_flag = self.ignore_tls_upgrade || !self.http_connection_age.is_zero();
        let serves_http = self.protocol() == Protocol::Http && self.has_inbound_listener();
        if has_http_flag && !serves_http {
            let message = "--http-connection-age and --ignore-tls-upgrade apply only to an inbound HTTP listener";
            return Err(CliError::usage(message, "pass them for the destination's sidecar, without --protocol tcp"));
        }
        Ok(())
    }

    fn configuration(
        &self,
        selection: &NamespaceSelection,
        environment: &BTreeMap<String, String>,
        read_trust_domain: impl FnOnce() -> Result<TrustDomain, CliError>,
        read_queries: impl FnOnce(&[&Name]) -> Result<ReadableQueries, CliError>,
    ) -> Result<Value, CliError> {
        self.check_protocol_flags()?;

        let service = &self.service(selection)?;
        let mesh = &self.mesh;
        let upstreams = queries::resolve_all(mesh.resolve_upstreams(selection)?, read_queries)?;

        let mut listeners = Vec::new();
        let mut clusters = vec![agent(&mesh.socket(environment)?.display().to_string())];
        if self.has_inbound_listener() {
            let program = Endpoints::for_program(self.application_address());
            listeners.push(self.inbound(service, mesh.listen.unwrap_or_else(|| ([0, 0, 0, 0], 8443).into()), &program));
            clusters.push(program.cluster(PROGRAM));
            if self.protocol() == Protocol::Http {
                clusters.push(with_http2(program.cluster(GRPC_PROGRAM), json!({})));
            }
        }

        let trust_domain = match &self.trust_domain {
            None if upstreams.iter().any(upstreams::needs_trust_domain) => Some(read_trust_domain()?),
            configured => configured.clone(),
        };
        for upstream in &upstreams {
            let (listener, upstream_clusters) =
                upstreams::build(service, upstream, &upstreams, trust_domain.as_ref(), self.upstream_check_interval)?;
            listeners.push(listener);
            clusters.extend(upstream_clusters);
        }

        for cluster in &mut clusters {
            cluster["circuit_breakers"] = circuit_breakers();
        }

        // This makes the agent serve the local roots as a SPIFFE validator, which `upstream_validation` relies on.
        let mut metadata = json!({ DISABLE_SPIFFE_VALIDATION: false });
        if self.crl {
            metadata[ENFORCES_CRLS] = true.into();
        }

        Ok(json!({
            "node": { "id": service.as_str(), "cluster": service.as_str(), "metadata": metadata },
            "admin": { "address": socket_address(self.admin) },
            "static_resources": { "listeners": listeners, "clusters": clusters },
        }))
    }

    fn application_address(&self) -> &str {
        self.mesh.to.as_deref().unwrap_or("127.0.0.1:8080")
    }

    fn inbound(&self, service: &Name, listen: SocketAddr, program: &Endpoints<'_>) -> Value {
        let mut context = tls(service, &inbound_validation());
        if self.protocol() == Protocol::Http {
            // gRPC clients that do their own TLS require ALPN.
            context["alpn_protocols"] = json!(["h2", "http/1.1"]);
        }

        // Disable session resumption, because a resumed session skips certificate verification.
        let tls = json!({
            "common_tls_context": context,
            "require_client_certificate": true,
            "disable_stateless_session_resumption": true,
            "disable_stateful_session_resumption": true,
        });
        let tls = extension(
            "envoy.transport_sockets.tls",
            "envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
            tls,
        );

        let filters = match self.protocol() {
            Protocol::Http => vec![http(program, self)],
            Protocol::Tcp => {
                let authorization = json!({
                    "stat_prefix": "inbound",
                    "grpc_service": authorization_service(self.application_address()),
                    "transport_api_version": "V3",
                    "include_peer_certificate": true,
                });
                let kind = "envoy.extensions.filters.network.ext_authz.v3.ExtAuthz";
                // The `ext_authz` network filter checks a connection only when the client first sends data, and never
                // holds back data from the application.
                let proxy = tcp_proxy("inbound", PROGRAM, program.connect_attempts(), !self.insecure_server_first);
                vec![extension("envoy.filters.network.ext_authz", kind, authorization), proxy]
            }
        };

        let filter_chain = json!({
            "transport_socket": tls,
            "transport_socket_connect_timeout": HANDSHAKE_TIMEOUT,
            "filters": filters,
        });
        listener("inbound", listen, &filter_chain)
    }
}

/// Builds the cluster for the agent's socket. HTTP/2 keepalives detect a dead SDS stream, which would otherwise leave
/// Envoy with a stale secret indefinitely.
fn agent(socket: &str) -> Value {
    let endpoint = json!({ "address": { "pipe": { "path": socket } } });
    let cluster = json!({
        "name": AGENT,
        "type": "STATIC",
        "connect_timeout": "1s",
        "load_assignment": { "cluster_name": AGENT, "endpoints": [{ "lb_endpoints": [{ "endpoint": endpoint }] }] },
    });
    with_http2(cluster, json!({ "connection_keepalive": { "interval": "30s", "timeout": "5s" } }))
}

/// Builds the HTTP connection manager, which normalizes each request's path and authorizes the request with the agent.
fn http(program: &Endpoints<'_>, arguments: &BootstrapArgs) -> Value {
    let authorization = json!({
        "grpc_service": authorization_service(arguments.application_address()),
        "transport_api_version": "V3",
        "include_peer_certificate": true,
        "encode_raw_headers": true,
        // Respond with 503 if the authorization request fails. Envoy's default is 403, which clients treat as a denial
        // and do not retry.
        "status_on_error": { "code": "ServiceUnavailable" },
        "metadata_context_namespaces": ["envoy.filters.http.jwt_authn"],
    });
    let authorization =
        extension("envoy.filters.http.ext_authz", "envoy.extensions.filters.http.ext_authz.v3.ExtAuthz", authorization);
    let router = extension("envoy.filters.http.router", "envoy.extensions.filters.http.router.v3.Router", json!({}));

    let route = |cluster: &str| {
        let mut route = json!({ "cluster": cluster, "timeout": "0s", "idle_timeout": STREAM_IDLE_TIMEOUT });
        program.add_request_retries(&mut route);
        route
    };
    // gRPC requires HTTP/2. Other applications may support only HTTP/1.1, regardless of the client's HTTP version.
    let routes = json!([
        { "match": { "prefix": "/", "grpc": {} }, "route": route(GRPC_PROGRAM) },
        { "match": { "prefix": "/" }, "route": route(PROGRAM) },
    ]);

    let mut manager = json!({
        "stat_prefix": "inbound",
        "route_config": { "name": "inbound", "virtual_hosts": [{ "name": "all", "domains": ["*"], "routes": routes }] },
        "http_filters": [close_after_503_filter(), authorization, router],
        "upgrade_configs": [{ "upgrade_type": "websocket" }],
        "normalize_path": true,
        "merge_slashes": true,
        "path_with_escaped_slashes_action": "REJECT_REQUEST",
        "forward_client_cert_details": "SANITIZE_SET",
        // The agent needs the client's chain while an issuer is revoked. It strips the chain and passes only the
        // identity to the application.
        "set_current_client_cert_details": { "uri": true, "chain": true },
    });

    // Older versions of Envoy reject these fields, so they are opt-in.
    if !arguments.http_connection_age.is_zero() {
        limit_connection_age(&mut manager, arguments.http_connection_age);
    }
    if arguments.ignore_tls_upgrade {
        manager["http_protocol_options"] = json!({ "ignore_http_11_upgrade": [{ "prefix": "TLS/" }] });
    }

    let kind = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";
    extension("envoy.filters.network.http_connection_manager", kind, manager)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        arguments: BootstrapArgs,
    }

    fn queries() -> ReadableQueries {
        let failover = json!({ "Datacenters": ["dc2"] });
        let service = json!({ "Service": "b", "Namespace": "n", "OnlyPassing": true, "Failover": failover });
        let entries = serde_json::from_value(json!([{ "Name": "nearest", "Service": service }])).unwrap();
        ReadableQueries { datacenter: "dc1".into(), entries }
    }

    fn printed(arguments: &[&str]) -> Value {
        let line = CommandLine::parse_from([&["bootstrap", "web", "--socket", "/run/a.sock"], arguments].concat());
        let trust_domain = || Ok("agent.test".parse().unwrap());
        line.arguments
            .configuration(&NamespaceSelection::Unnamed, &BTreeMap::new(), trust_domain, |_| Ok(queries()))
            .unwrap()
    }

    fn names(configuration: &Value, kind: &str) -> Vec<String> {
        let resources = configuration["static_resources"][kind].as_array().unwrap();
        resources.iter().map(|resource| resource["name"].as_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn upstream_names_are_unique() {
        let upstreams =
            ["b=127.0.0.1:1@h:1", "b=127.0.0.1:2@h:2", "n/c=[::1]:3@h:3", "n_c=127.0.0.1:4@h:4", "d=127.0.0.1:5@h:5"];
        let arguments: Vec<&str> = upstreams.iter().flat_map(|upstream| ["--upstream", upstream]).collect();

        let expected = [
            "upstream_b@127-0-0-1:1",
            "upstream_b@127-0-0-1:2",
            "upstream_n_c@[::1]:3",
            "upstream_n_c@127-0-0-1:4",
            "upstream_d",
        ];

        assert_eq!(names(&printed(&arguments), "listeners"), expected);
        assert_eq!(names(&printed(&arguments), "clusters")[1..], expected);
    }

    #[test]
    fn an_upstream_with_a_spiffe_id_is_named_after_the_id() {
        let configuration = printed(&["--upstream", "spiffe://partner.test/billing/v1=127.0.0.1:1@h:1"]);
        assert_eq!(names(&configuration, "listeners"), ["upstream_partner-test_billing_v1"]);
    }

    #[test]
    fn only_an_upstream_with_a_datacenter_or_an_override_sends_sni() {
        let upstreams = ["--upstream=a=127.0.0.1:1@h:1", "--upstream=n/b=127.0.0.1:2@dc2/h:1@dc3/h:1,sni=other.test"];
        for (flags, expected) in
            [(&[][..], "b.n.dc2.internal.agent.test"), (&["--trust-domain=x"], "b.n.dc2.internal.x")]
        {
            let configuration = printed(&[&upstreams, flags].concat());

            let clusters = &configuration["static_resources"]["clusters"];
            let sni = [1, 2, 3].map(|index| clusters[index]["transport_socket"]["typed_config"]["sni"].as_str());
            assert_eq!(sni, [None, Some(expected), Some("other.test")]);
            assert_eq!(
                names(&configuration, "clusters")[2..],
                ["upstream_n_b@dc2", "upstream_n_b@dc3", "upstream_n_b"]
            );
        }
    }

    #[test]
    fn a_catalog_upstream_uses_eds_and_verifies_the_same_identity() {
        let catalog = printed(&["--upstream=a=127.0.0.1:1", "--upstream=n/b=127.0.0.1:2@dc1,dc2/catalog@dc3/h:1"]);
        let listed = printed(&["--upstream=a=127.0.0.1:1@h:1", "--upstream=n/b=127.0.0.1:2@dc1,dc2,dc3/h:1"]);
        assert_eq!(names(&catalog, "clusters"), names(&listed, "clusters"));

        for (index, resource) in (1_usize..).zip([Some("a"), Some("n/b@dc1"), Some("n/b@dc2"), None]) {
            let cluster = &catalog["static_resources"]["clusters"][index];
            assert_eq!(cluster["eds_cluster_config"]["service_name"].as_str(), resource);
            assert_eq!(cluster["load_assignment"].is_null(), resource.is_some());
            assert_eq!(cluster["transport_socket"], listed["static_resources"]["clusters"][index]["transport_socket"]);
        }
    }

    #[test]
    fn a_query_becomes_the_catalog_upstream_of_its_service() {
        let query = printed(&["--upstream=query:Nearest=127.0.0.1:1"]).to_string();
        let catalog = printed(&["--upstream=n/b=127.0.0.1:1@dc1,dc2/catalog"]).to_string();

        assert!(query.contains("n/b@dc1?passing"), "{query}");
        assert_eq!(query.replace("?passing", ""), catalog);
    }

    #[test]
    fn only_a_query_needs_a_server_and_an_unknown_one_is_an_error() {
        let upstreams = |text: &str| vec![text.parse().unwrap()];
        assert!(queries::resolve_all(upstreams("db=127.0.0.1:1"), |_| panic!("contacted a server")).is_ok());

        let error = queries::resolve_all(upstreams("query:db=127.0.0.1:1"), |_| Ok(queries())).err().unwrap();
        assert!(error.report().contains("query:read"), "{error}");
    }

    #[test]
    fn only_upstreams_with_a_choice_of_addresses_are_checked() {
        let checked = |flags: &[&str]| {
            let upstreams =
                ["--upstream=a=127.0.0.1:1@10.0.0.1:1", "--upstream=b=127.0.0.1:2@dc1/catalog@dc2/10.0.0.1:1"];
            let configuration = printed(&[&["--to=program.test:1"], &upstreams[..], flags].concat());

            let clusters = configuration["static_resources"]["clusters"].as_array().unwrap();
            let checked = clusters.iter().filter(|cluster| cluster["health_checks"].is_array());
            checked.map(|cluster| cluster["name"].clone()).collect::<Value>()
        };

        assert_eq!(checked(&[]), json!(["upstream_b@dc1", "upstream_b@dc2"]));
        assert_eq!(checked(&["--upstream-check-interval=0s"]), json!([]));
    }

    #[test]
    fn fields_of_newer_envoys_need_a_flag_and_an_http_listener() {
        for (flag, field) in [
            ("--http-connection-age=30s", "http1_safe_max_connection_duration"),
            ("--ignore-tls-upgrade", "ignore_http_11_upgrade"),
        ] {
            assert!(!printed(&[]).to_string().contains(field));
            assert!(printed(&[flag]).to_string().contains(field));

            for conflict in ["--protocol=tcp", "--upstream=db=127.0.0.1:1"] {
                let line = CommandLine::parse_from(["bootstrap", "web", flag, conflict]);
                assert!(line.arguments.check_protocol_flags().is_err(), "{flag} {conflict}");
            }
        }
    }

    #[test]
    fn every_cluster_raises_its_circuit_breakers() {
        let configuration = printed(&["--to=localhost:1", "--upstream=db=127.0.0.1:2@dc1,dc2/10.0.0.1:1"]);
        let clusters = configuration["static_resources"]["clusters"].as_array().unwrap();
        assert_eq!(clusters.len(), 6);

        for cluster in clusters {
            let thresholds = &cluster["circuit_breakers"]["thresholds"][0];
            for limit in ["max_connections", "max_pending_requests", "max_requests", "max_retries"] {
                assert!(thresholds[limit].as_u64() > Some(1024), "{limit} of {}", cluster["name"]);
            }
        }
    }

    #[test]
    fn inbound_listener_is_omitted_if_only_upstreams_are_configured() {
        let upstream = ["--upstream", "db=127.0.0.1:5433@h:8443"];
        assert_eq!(names(&printed(&upstream), "listeners"), ["upstream_db"]);
        for inbound_flags in [&["--listen", "127.0.0.1:1"][..], &["--to", "127.0.0.1:1"]] {
            assert_eq!(names(&printed(&[inbound_flags, &upstream].concat()), "listeners"), ["inbound", "upstream_db"]);
        }

        let without_flags = printed(&[]);
        assert_eq!(names(&without_flags, "listeners"), ["inbound"]);
        let address = &without_flags["static_resources"]["listeners"][0]["address"]["socket_address"];
        assert_eq!((&address["address"], &address["port_value"]), (&json!("0.0.0.0"), &json!(8443)));

        let help = CommandLine::command().render_help().to_string();
        assert!(help.contains("0.0.0.0:8443") && help.contains("127.0.0.1:8080"), "{help}");
    }
}

//! `carrack envoy bootstrap`: a configuration with which Envoy is the proxy of a service, with secrets and decisions from the agent.

use std::{collections::BTreeMap, net::SocketAddr};

use carrack_api::socket::ROOTS_BY_DOMAIN;
use carrack_authority::spiffe::Name;
use carrack_roles::proxy::Upstream;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use super::{
    error::CliError,
    mesh::PlaceArgs,
    output::Output,
    scope::{NamespaceSelection, ServiceArg},
};

const AGENT: &str = "carrack_agent";
const PROGRAM: &str = "local_program";
/// The same for gRPC.
const GRPC_PROGRAM: &str = "local_program_grpc";
/// How long a stream may be silent: as long as a connection through Envoy's TCP proxy.
const SILENT_FOR: &str = "3600s";

/// Envoy.
#[derive(Clone, Debug, Subcommand)]
pub enum EnvoyCommand {
    /// Print a configuration for the proxy of a service: `envoy -c FILE` runs it as it is
    Bootstrap(BootstrapArgs),
}

/// What is spoken with the program behind the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// HTTP, also gRPC and WebSockets: intentions about requests are decided, too
    Http,
    /// Anything else: intentions about connections are decided
    Tcp,
}

/// The listener is open to the network, so nobody who names upstreams alone gets one.
const LISTEN_HELP: &str = "Address at which other services reach this one, by mutual TLS [default: none with --upstream alone, else 0.0.0.0:8443]";
const TO_HELP: &str = "The program behind it, which is reached in plain text [default: 127.0.0.1:8080]";

/// The proxy's place.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("listen", |argument| argument.help(LISTEN_HELP)), mut_arg("to", |argument| argument.help(TO_HELP)))]
pub struct BootstrapArgs {
    /// Name of the service
    #[arg(value_name = "SERVICE")]
    pub service: ServiceArg,
    /// Where the service is, and what it reaches.
    #[command(flatten)]
    pub place: PlaceArgs,
    /// What the program speaks
    #[arg(long, value_enum, default_value = "http")]
    pub protocol: Protocol,
    /// Address of Envoy's own administration
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:19000")]
    pub admin: SocketAddr,
}

impl EnvoyCommand {
    pub(super) fn run(
        &self,
        selection: &NamespaceSelection,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        let Self::Bootstrap(arguments) = self;
        let configuration = arguments.configuration(selection, environment)?;
        arguments.place.hint_at_bare_upstreams(&arguments.service.resolve_in(selection)?, selection, output);
        output.json(&configuration)
    }
}

fn extension(name: &str, kind: &str, mut settings: Value) -> Value {
    settings["@type"] = format!("type.googleapis.com/{kind}").into();
    json!({ "name": name, "typed_config": settings })
}

fn socket_address(address: SocketAddr) -> Value {
    json!({ "socket_address": { "address": address.ip().to_string(), "port_value": address.port() } })
}

/// Another service, or the program, by its host and port, which the command line has looked at.
fn cluster(name: &str, address: &str) -> Value {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let (host, port) = (host.trim_start_matches('[').trim_end_matches(']'), port.parse::<u16>().unwrap_or_default());
    let endpoint = json!({ "address": { "socket_address": { "address": host, "port_value": port } } });
    json!({
        "name": name,
        "type": "STRICT_DNS",
        "connect_timeout": "5s",
        "load_assignment": { "cluster_name": name, "endpoints": [{ "lb_endpoints": [{ "endpoint": endpoint }] }] },
    })
}

/// Lets a cluster be spoken to by HTTP/2.
fn by_http_2(mut cluster: Value, options: Value) -> Value {
    cluster["typed_extension_protocol_options"] = json!({
        "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
            "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
            "explicit_http_config": { "http2_protocol_options": options },
        },
    });
    cluster
}

/// What an upstream is called in Envoy's configuration and metrics: after its service, and where another one is called so, after its address too.
fn name_of(upstream: &Upstream, all: &[Upstream]) -> String {
    let name = |upstream: &Upstream| format!("upstream_{}", upstream.service.as_str().replace('/', "_"));
    let own = name(upstream);
    match all.iter().filter(|other| name(other) == own).count() {
        // Envoy's metrics take a dot for the end of the name.
        2.. => format!("{own}@{}", upstream.listen.to_string().replace('.', "-")),
        _ => own,
    }
}

fn asked_of_agent() -> Value {
    json!({ "envoy_grpc": { "cluster_name": AGENT }, "timeout": "5s" })
}

fn secret(name: &str) -> Value {
    let source = json!({ "api_type": "GRPC", "transport_api_version": "V3", "grpc_services": [{ "envoy_grpc": { "cluster_name": AGENT } }] });
    json!({ "name": name, "sds_config": { "resource_api_version": "V3", "api_config_source": source } })
}

/// Who is shown, and who is believed: with `peer`, this service alone.
fn tls(own: &Name, peer: Option<&Name>) -> Value {
    let named = |service: &Name| {
        let (namespace, service) = (regex::escape(service.namespace()), regex::escape(service.local()));
        let regex = format!("spiffe://[^/]+/ns/{namespace}/dc/[^/]+/svc/{service}");
        json!({ "match_typed_subject_alt_names": [{ "san_type": "URI", "matcher": { "safe_regex": { "regex": regex } } }] })
    };
    let validation = json!({
        "default_validation_context": peer.map_or_else(|| json!({}), named),
        "validation_context_sds_secret_config": secret(ROOTS_BY_DOMAIN),
    });
    json!({
        "tls_params": { "tls_minimum_protocol_version": "TLSv1_3", "tls_maximum_protocol_version": "TLSv1_3" },
        "tls_certificate_sds_secret_configs": [secret(own.as_str())],
        "combined_validation_context": validation,
    })
}

fn tcp_proxy(name: &str, cluster: &str) -> Value {
    let settings = json!({ "stat_prefix": name, "cluster": cluster });
    extension("envoy.filters.network.tcp_proxy", "envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy", settings)
}

impl BootstrapArgs {
    fn configuration(
        &self,
        selection: &NamespaceSelection,
        environment: &BTreeMap<String, String>,
    ) -> Result<Value, CliError> {
        let (service, place) = (&self.service.resolve_in(selection)?, &self.place);
        let upstreams = place.resolve_upstreams(selection)?;
        let mut listeners = Vec::new();
        let mut clusters = vec![agent(&place.socket(environment)?.display().to_string())];
        if place.upstreams.is_empty() || place.listen.is_some() || place.to.is_some() {
            listeners.push(self.inbound(service, place.listen.unwrap_or_else(|| ([0, 0, 0, 0], 8443).into())));
            let to = place.to.as_deref().unwrap_or("127.0.0.1:8080");
            clusters.push(cluster(PROGRAM, to));
            if self.protocol == Protocol::Http {
                clusters.push(by_http_2(cluster(GRPC_PROGRAM, to), json!({})));
            }
        }
        for upstream in &upstreams {
            let Upstream { service: other, listen, remote } = upstream;
            let name = name_of(upstream, &upstreams);
            let filters = json!([{ "filters": [tcp_proxy(&name, &name)] }]);
            listeners.push(json!({ "name": name, "address": socket_address(*listen), "filter_chains": filters }));
            let mut cluster = cluster(&name, remote);
            let tls = json!({ "common_tls_context": tls(service, Some(other)) });
            let kind = "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext";
            cluster["transport_socket"] = extension("envoy.transport_sockets.tls", kind, tls);
            clusters.push(cluster);
        }
        Ok(json!({
            "node": { "id": service.as_str(), "cluster": service.as_str() },
            "admin": { "address": socket_address(self.admin) },
            "static_resources": { "listeners": listeners, "clusters": clusters },
        }))
    }

    fn inbound(&self, service: &Name, listen: SocketAddr) -> Value {
        let mut context = tls(service, None);
        if self.protocol == Protocol::Http {
            // A gRPC client that speaks TLS itself insists on it.
            context["alpn_protocols"] = json!(["h2", "http/1.1"]);
        }
        // A resumed session would not be verified again.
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
        let filters = match self.protocol {
            Protocol::Http => vec![http()],
            Protocol::Tcp => {
                let asked = json!({
                    "stat_prefix": "inbound", "grpc_service": asked_of_agent(), "transport_api_version": "V3", "include_peer_certificate": true,
                });
                let kind = "envoy.extensions.filters.network.ext_authz.v3.ExtAuthz";
                vec![extension("envoy.filters.network.ext_authz", kind, asked), tcp_proxy("inbound", PROGRAM)]
            }
        };
        let chains = json!([{ "transport_socket": tls, "filters": filters }]);
        json!({ "name": "inbound", "address": socket_address(listen), "filter_chains": chains })
    }
}

/// The agent. A stream that is silent is probed: one that is dead would keep a secret for good.
fn agent(socket: &str) -> Value {
    let endpoint = json!({ "address": { "pipe": { "path": socket } } });
    let cluster = json!({
        "name": AGENT,
        "type": "STATIC",
        "connect_timeout": "1s",
        "load_assignment": { "cluster_name": AGENT, "endpoints": [{ "lb_endpoints": [{ "endpoint": endpoint }] }] },
    });
    by_http_2(cluster, json!({ "connection_keepalive": { "interval": "30s", "timeout": "5s" } }))
}

/// Requests in one canonical form, each asked about.
fn http() -> Value {
    let asked = json!({
        "grpc_service": asked_of_agent(),
        "transport_api_version": "V3",
        "include_peer_certificate": true,
        "encode_raw_headers": true,
        "metadata_context_namespaces": ["envoy.filters.http.jwt_authn"],
    });
    let asked = extension("envoy.filters.http.ext_authz", "envoy.extensions.filters.http.ext_authz.v3.ExtAuthz", asked);
    let router = extension("envoy.filters.http.router", "envoy.extensions.filters.http.router.v3.Router", json!({}));
    let route = |cluster: &str| json!({ "cluster": cluster, "timeout": "0s", "idle_timeout": SILENT_FOR });
    // gRPC needs HTTP/2, and programs that speak something else may know HTTP/1.1 alone, whatever their clients speak.
    let routes = json!([
        { "match": { "prefix": "/", "grpc": {} }, "route": route(GRPC_PROGRAM) },
        { "match": { "prefix": "/" }, "route": route(PROGRAM) },
    ]);
    let manager = json!({
        "stat_prefix": "inbound",
        "route_config": { "name": "inbound", "virtual_hosts": [{ "name": "all", "domains": ["*"], "routes": routes }] },
        "http_filters": [asked, router],
        "upgrade_configs": [{ "upgrade_type": "websocket" }],
        "normalize_path": true,
        "merge_slashes": true,
        "path_with_escaped_slashes_action": "REJECT_REQUEST",
        "forward_client_cert_details": "SANITIZE_SET",
        // The agent needs the chain while an issuer is revoked, and leaves the program the name alone.
        "set_current_client_cert_details": { "uri": true, "chain": true },
    });
    let kind = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";
    extension("envoy.filters.network.http_connection_manager", kind, manager)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: BootstrapArgs,
    }

    fn printed(arguments: &[&str]) -> Value {
        let line = Line::parse_from([&["bootstrap", "web", "--socket", "/run/a.sock"], arguments].concat());
        line.arguments.configuration(&NamespaceSelection::Unnamed, &BTreeMap::new()).unwrap()
    }

    fn names(configuration: &Value, of: &str) -> Vec<String> {
        let all = configuration["static_resources"][of].as_array().unwrap();
        all.iter().map(|one| one["name"].as_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn each_upstream_has_a_name_of_its_own() {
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
    fn who_names_upstreams_alone_is_no_server() {
        let upstream = ["--upstream", "db=127.0.0.1:5433@h:8443"];
        assert_eq!(names(&printed(&upstream), "listeners"), ["upstream_db"]);
        for place in [&["--listen", "127.0.0.1:1"][..], &["--to", "127.0.0.1:1"]] {
            assert_eq!(names(&printed(&[place, &upstream].concat()), "listeners"), ["inbound", "upstream_db"]);
        }
        let alone = printed(&[]);
        assert_eq!(names(&alone, "listeners"), ["inbound"]);
        let address = &alone["static_resources"]["listeners"][0]["address"]["socket_address"];
        assert_eq!((&address["address"], &address["port_value"]), (&json!("0.0.0.0"), &json!(8443)));
        let help = Line::command().render_help().to_string();
        assert!(help.contains("0.0.0.0:8443") && help.contains("127.0.0.1:8080"), "{help}");
    }
}

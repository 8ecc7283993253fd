//! Envoy clusters for the local application and for upstreams: address resolution, load balancing, failover and TCP
//! keep-alive.

use std::net::IpAddr;

use carrack_agent_api::socket::{EndpointResource, OVERPROVISIONING_PERCENT};
use carrack_base::address::Address;
use serde_json::{Value, json};

use super::{agent_config_source, extension};

/// Idle seconds before the first keep-alive probe.
const KEEPALIVE_IDLE: u32 = 30;
/// Seconds between keep-alive probes.
const KEEPALIVE_INTERVAL: u32 = 10;
/// Unanswered probes after which the kernel closes the connection.
const KEEPALIVE_PROBES: u32 = 3;
/// Connection attempts for a DNS name or a service in the catalog, whose number of addresses is unknown when the
/// configuration is generated.
pub(super) const ATTEMPTS_PER_NAME: usize = 16;
/// Connection attempts for each IP address of a list. Concurrent connections share one round-robin position, so an
/// attempt can repeat an address that has not been ejected yet.
const ATTEMPTS_PER_ADDRESS: usize = 3;
/// The connect timeout if there are several addresses. A client waits this long for each one that drops packets.
pub(super) const FAILOVER_CONNECT_TIMEOUT: &str = "2s";
/// The limit of each circuit breaker. Envoy's defaults are 1,024 connections or requests, and 3 retries.
const CIRCUIT_BREAKER_LIMIT: u32 = 65_536;
/// How long Envoy delays its startup for a cluster's first list. It still accepts a later list. Without a limit, one
/// refused upstream would keep every listener closed.
const FIRST_LIST_TIMEOUT: &str = "5s";

/// The addresses of a cluster.
pub(super) enum Endpoints<'a> {
    /// A port on 127.0.0.1, or on ::1 if nothing listens on 127.0.0.1.
    Localhost(u16),
    /// IP addresses or DNS names, each with a port.
    Hosts(Vec<(&'a str, u16)>),
}

/// Splits a `host:port` that the command line has validated.
fn split(address: &str) -> (&str, u16) {
    let address = Address::split(address);
    (address.host(), address.port().unwrap_or_default())
}

fn is_ip_address(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

fn address(host: &str, port: u16) -> Value {
    json!({ "address": { "socket_address": { "address": host, "port_value": port } } })
}

pub(super) fn retry_backoff() -> Value {
    json!({ "base_interval": "0.01s", "max_interval": "0.1s" })
}

impl<'a> Endpoints<'a> {
    pub(super) fn for_program(address: &'a str) -> Self {
        match split(address) {
            (host, port) if host.eq_ignore_ascii_case("localhost") => Self::Localhost(port),
            other => Self::Hosts(vec![other]),
        }
    }

    pub(super) fn for_upstream(addresses: &'a [String]) -> Self {
        Self::Hosts(addresses.iter().map(|address| split(address)).collect())
    }

    /// Returns the number of connection attempts, or `None` if there is only one endpoint.
    pub(super) fn connect_attempts(&self) -> Option<usize> {
        match self {
            Self::Localhost(_) => None,
            Self::Hosts(hosts) if matches!(hosts[..], [(host, _)] if is_ip_address(host)) => None,
            Self::Hosts(hosts) => {
                let attempts = |host| if is_ip_address(host) { ATTEMPTS_PER_ADDRESS } else { ATTEMPTS_PER_NAME };
                Some(hosts.iter().map(|(host, _)| attempts(host)).sum())
            }
        }
    }

    pub(super) fn cluster(&self, name: &str) -> Value {
        let (has_names, endpoints) = match self {
            Self::Localhost(port) => {
                let mut endpoint = address("127.0.0.1", *port);
                endpoint["additional_addresses"] = json!([address("::1", *port)]);
                (false, vec![endpoint])
            }
            Self::Hosts(hosts) => (
                hosts.iter().any(|(host, _)| !is_ip_address(host)),
                hosts.iter().map(|(host, port)| address(host, *port)).collect(),
            ),
        };
        let endpoints: Vec<Value> = endpoints.iter().map(|endpoint| json!({ "endpoint": endpoint })).collect();

        let mut cluster = base_cluster(name, if has_names { "STRICT_DNS" } else { "STATIC" });
        cluster["load_assignment"] = json!({ "cluster_name": name, "endpoints": [{ "lb_endpoints": endpoints }] });

        if has_names {
            // By default Envoy ignores the IPv4 addresses of a name that also has an IPv6 address.
            cluster["dns_lookup_family"] = "ALL".into();
        }
        if self.connect_attempts().is_some() {
            add_failover(&mut cluster);
        }
        cluster
    }

    /// Builds the cluster of one datacenter in a [`failover_cluster`].
    pub(super) fn failover_member(&self, name: &str) -> Value {
        let mut cluster = self.cluster(name);
        add_failover(&mut cluster);
        cluster["load_assignment"]["policy"] = json!({ "overprovisioning_factor": OVERPROVISIONING_PERCENT });
        cluster
    }

    /// Makes an HTTP route try another address when a connection fails. A request that has been sent is never repeated.
    pub(super) fn add_request_retries(&self, route: &mut Value) {
        if let Some(attempts) = self.connect_attempts() {
            let kind = "envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate";
            route["retry_policy"] = json!({
                "retry_on": "connect-failure",
                "num_retries": attempts - 1,
                "retry_back_off": retry_backoff(),
                "retry_host_predicate": [extension("envoy.retry_host_predicates.previous_hosts", kind, json!({}))],
            });
        }
    }
}

fn base_cluster(name: &str, discovery_type: &str) -> Value {
    let keepalive = json!({
        "keepalive_time": KEEPALIVE_IDLE, "keepalive_interval": KEEPALIVE_INTERVAL, "keepalive_probes": KEEPALIVE_PROBES,
    });
    json!({
        "name": name,
        "type": discovery_type,
        "connect_timeout": "5s",
        "upstream_connection_options": { "tcp_keepalive": keepalive },
    })
}

/// Builds a cluster that gets its addresses and its overprovisioning factor from the agent.
pub(super) fn catalog_cluster(name: &str, resource: &EndpointResource) -> Value {
    let mut source = agent_config_source();
    source["initial_fetch_timeout"] = FIRST_LIST_TIMEOUT.into();

    let mut cluster = base_cluster(name, "EDS");
    cluster["eds_cluster_config"] = json!({ "service_name": resource.to_string(), "eds_config": source });
    add_failover(&mut cluster);
    cluster
}

/// Builds a cluster that uses the first of `members` that has a healthy address.
pub(super) fn failover_cluster(name: &str, members: &[Value]) -> Value {
    let names: Vec<&Value> = members.iter().map(|member| &member["name"]).collect();
    let kind = "envoy.extensions.clusters.aggregate.v3.ClusterConfig";
    json!({
        "name": name,
        "lb_policy": "CLUSTER_PROVIDED",
        "cluster_type": extension("envoy.clusters.aggregate", kind, json!({ "clusters": names })),
        "common_lb_config": load_balancer_settings(),
    })
}

fn load_balancer_settings() -> Value {
    json!({
        // With this threshold, Envoy uses ejected addresses only when all are ejected. By default it does so once half
        // of them are. Envoy truncates the value to a whole percent, and never uses them with 0.
        "healthy_panic_threshold": { "value": 1 },
        // By default an ejection reaches the worker threads up to a second later, and retries can run out meanwhile.
        "update_merge_window": "0s",
    })
}

/// Configures outlier detection to eject an address after one failed connection. Error responses from the application
/// do not count.
fn add_failover(cluster: &mut Value) {
    cluster["connect_timeout"] = FAILOVER_CONNECT_TIMEOUT.into();
    cluster["outlier_detection"] = json!({
        "split_external_local_origin_errors": true,
        "consecutive_local_origin_failure": 1,
        "enforcing_consecutive_5xx": 0,
        "enforcing_success_rate": 0,
        "enforcing_local_origin_success_rate": 0,
        "max_ejection_percent": 100,
        "interval": "1s",
        "base_ejection_time": "5s",
        "max_ejection_time": "30s",
    });
    cluster["common_lb_config"] = load_balancer_settings();
}

/// Returns whether Envoy has an alternative to an address of this cluster.
pub(super) fn has_failover(cluster: &Value) -> bool {
    cluster.get("outlier_detection").is_some()
}

pub(super) fn circuit_breakers() -> Value {
    json!({
        "thresholds": [{
            "max_connections": CIRCUIT_BREAKER_LIMIT,
            "max_pending_requests": CIRCUIT_BREAKER_LIMIT,
            "max_requests": CIRCUIT_BREAKER_LIMIT,
            "max_retries": CIRCUIT_BREAKER_LIMIT,
        }],
    })
}

/// Configures a cluster to use HTTP/2.
pub(super) fn with_http2(mut cluster: Value, options: Value) -> Value {
    cluster["typed_extension_protocol_options"] = json!({
        "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
            "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
            "explicit_http_config": { "http2_protocol_options": options },
        },
    });
    cluster
}

/// Returns the socket options that enable TCP keep-alive on a listener, whose connections inherit them. The option
/// numbers are specific to Linux. Raw options are used because older versions of Envoy reject a listener's
/// `tcp_keepalive` field.
pub(super) fn keepalive_socket_options() -> Value {
    let socket_level = 1;
    let tcp_level = 6;
    let option = |description: &str, level: u32, name: u32, value: u32| json!({ "description": description, "level": level, "name": name, "int_value": value });

    json!([
        option("SO_KEEPALIVE", socket_level, 9, 1),
        option("TCP_KEEPIDLE", tcp_level, 4, KEEPALIVE_IDLE),
        option("TCP_KEEPINTVL", tcp_level, 5, KEEPALIVE_INTERVAL),
        option("TCP_KEEPCNT", tcp_level, 6, KEEPALIVE_PROBES),
    ])
}

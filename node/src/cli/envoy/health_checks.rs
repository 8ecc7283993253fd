//! Envoy's active health checks of an upstream's addresses.
//!
//! Outlier detection finds a dead address only with a client's connection, and forgets it after a few seconds. With
//! enough dead addresses, one of them is always eligible, and no connection reaches the next datacenter. An address that
//! has failed a check stays excluded until it passes one.

use std::time::Duration;

use serde_json::{Value, json};

use super::{clusters::FAILOVER_CONNECT_TIMEOUT, extension, protobuf_duration, tls_parameters};

/// The longest interval between checks of an address that is down.
const UNHEALTHY_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Spreads the checks of Envoys that started together.
const JITTER_PERCENT: u32 = 20;

/// Makes Envoy check each address of the cluster with a TLS handshake.
pub(super) fn add_health_checks(cluster: &mut Value, sni: Option<&str>, interval: Duration) {
    // A check presents no certificate, so the destination neither authorizes it nor counts it as traffic. In TLS 1.3,
    // the client completes its handshake before the server rejects it. It sends no data, so it verifies nothing either.
    let mut context = json!({ "common_tls_context": { "tls_params": tls_parameters() } });
    if let Some(sni) = sni {
        context["sni"] = sni.into();
    }

    // No endpoint has this metadata, so only the checks use the socket.
    let selector = json!({ "health_check": true });
    let kind = "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext";
    let socket = extension("envoy.transport_sockets.tls", kind, context);
    cluster["transport_socket_matches"] =
        json!([{ "name": "health_check", "match": selector, "transport_socket": socket }]);

    let healthy_interval = protobuf_duration(interval);
    let unhealthy_interval = protobuf_duration(interval.min(UNHEALTHY_INTERVAL_MAX));
    cluster["health_checks"] = json!([{
        "tcp_health_check": {},
        "transport_socket_match_criteria": selector,
        "timeout": FAILOVER_CONNECT_TIMEOUT,
        "healthy_threshold": 1,
        "unhealthy_threshold": 1,
        "interval": healthy_interval,
        "unhealthy_interval": unhealthy_interval,
        "interval_jitter_percent": JITTER_PERCENT,
        // A failover datacenter has no traffic until it is needed. By default, Envoy then checks only once a minute.
        "no_traffic_healthy_interval": healthy_interval,
        "no_traffic_interval": unhealthy_interval,
    }]);

    // By default Envoy keeps a critical or deregistered instance for as long as it passes these checks.
    cluster["ignore_health_on_host_removal"] = true.into();
}

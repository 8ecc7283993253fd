//! The Envoy listeners and clusters of upstreams. Each datacenter has its own cluster, because it has its own SNI and
//! SPIFFE ID, even if the addresses are those of the same gateways.

use std::time::Duration;

use carrack_agent_api::socket::{EndpointResource, ROOTS};
use carrack_authority::spiffe::{Name, TrustDomain};
use carrack_cli::{error::CliError, proxy::mesh_args::sni_error};
use carrack_proxy::{GATEWAY_HANDSHAKES_MAX, RemoteGroup, Remotes, Upstream, UpstreamTarget};
use serde_json::{Value, json};

use super::{
    clusters::{ATTEMPTS_PER_NAME, Endpoints, catalog_cluster, failover_cluster, has_failover},
    extension,
    health_checks::add_health_checks,
    listener, secret, tcp_proxy, tls,
};

/// An upstream whose target is a service or a SPIFFE ID, but not a prepared query.
pub(super) struct ResolvedUpstream {
    pub(super) upstream: Upstream,
    /// Whether the upstream came from a query that omits instances with a warning.
    pub(super) only_passing: bool,
}

/// Returns whether an upstream sends the default SNI, which contains the trust domain.
pub(super) fn needs_trust_domain(resolved: &ResolvedUpstream) -> bool {
    resolved.upstream.groups.iter().any(|group| group.datacenter.is_some() && group.sni.is_none())
}

/// Builds the listener and the clusters of one of the service's upstreams.
pub(super) fn build(
    service: &Name,
    resolved: &ResolvedUpstream,
    all_upstreams: &[ResolvedUpstream],
    trust_domain: Option<&TrustDomain>,
    check_interval: Duration,
) -> Result<(Value, Vec<Value>), CliError> {
    let upstream = &resolved.upstream;
    let name = upstream_name(upstream, all_upstreams);

    let mut clusters = Vec::new();
    for group in &upstream.groups {
        let mut cluster = group_cluster(&name, resolved, group);

        let validation = upstream_validation(&upstream.target, group.datacenter.as_ref());
        let mut context = json!({ "common_tls_context": tls(service, &validation) });
        let sni = trust_domain.map_or_else(|| Ok(group.sni.clone()), |domain| upstream.sni(group, domain));
        if let Some(sni) = sni.map_err(sni_error)? {
            context["sni"] = sni.as_str().into();
        }

        if has_failover(&cluster) && !check_interval.is_zero() {
            add_health_checks(&mut cluster, context["sni"].as_str(), check_interval);
        }

        let kind = "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext";
        cluster["transport_socket"] = extension("envoy.transport_sockets.tls", kind, context);
        clusters.push(cluster);
    }

    if clusters.len() > 1 {
        clusters.push(failover_cluster(&name, &clusters));
    }

    let filter_chain = json!({ "filters": [tcp_proxy(&name, &name, connect_attempts(upstream), false)] });
    Ok((listener(&name, upstream.listen, &filter_chain), clusters))
}

/// Builds the cluster for one group of an upstream's addresses, without its TLS settings.
fn group_cluster(upstream_name: &str, resolved: &ResolvedUpstream, group: &RemoteGroup) -> Value {
    let upstream = &resolved.upstream;
    let failover_datacenter = group.datacenter.as_ref().filter(|_| upstream.groups.len() > 1);
    let name = match failover_datacenter {
        Some(datacenter) => format!("{upstream_name}@{datacenter}"),
        None => upstream_name.to_owned(),
    };

    if let (UpstreamTarget::Service(service), Remotes::Catalog) = (&upstream.target, &group.remotes) {
        let resource = EndpointResource {
            service: service.clone(),
            datacenter: group.datacenter.clone(),
            only_passing: resolved.only_passing,
        };
        return catalog_cluster(&name, &resource);
    }

    let endpoints = Endpoints::for_upstream(group.remotes.listed());
    if failover_datacenter.is_some() { endpoints.failover_member(&name) } else { endpoints.cluster(&name) }
}

/// Returns the number of attempts for one connection, or `None` if a retry would be useless.
fn connect_attempts(upstream: &Upstream) -> Option<usize> {
    let addresses: Vec<String> = upstream.groups.iter().flat_map(|group| group.remotes.listed().to_vec()).collect();
    let mut attempts = Endpoints::for_upstream(&addresses).connect_attempts();

    if upstream.uses_catalog() {
        let catalog_groups = upstream.groups.iter().filter(|group| group.remotes == Remotes::Catalog).count();
        attempts = Some(attempts.unwrap_or(1) + catalog_groups * ATTEMPTS_PER_NAME);
    }

    // With SNI, even a single address can be a gateway that leads to several instances.
    let sends_sni = upstream.groups.iter().any(|group| group.datacenter.is_some() || group.sni.is_some());
    attempts.max(sends_sni.then_some(GATEWAY_HANDSHAKES_MAX * upstream.groups.len()))
}

/// Returns an upstream's name in Envoy's configuration and metrics. The name is based on the service, plus the listen
/// address if several upstreams would otherwise share it.
fn upstream_name(upstream: &Upstream, all_upstreams: &[ResolvedUpstream]) -> String {
    let name = |upstream: &Upstream| match &upstream.target {
        UpstreamTarget::Service(service) => format!("upstream_{}", service.as_str().replace('/', "_")),
        UpstreamTarget::Id(id) => {
            format!("upstream_{}{}", id.trust_domain(), id.path()).replace('/', "_").replace('.', "-")
        }
        UpstreamTarget::Query(_) => unreachable!("a resolved upstream is never a query"),
    };

    let base_name = name(upstream);
    match all_upstreams.iter().filter(|other| name(&other.upstream) == base_name).count() {
        // Replace dots, which Envoy treats as separators in metric names.
        2.. => format!("{base_name}@{}", upstream.listen.to_string().replace('.', "-")),
        _ => base_name,
    }
}

/// Builds an Envoy TLS validation context that accepts only the identity of the upstream `target`.
///
/// The command can run without knowing the local trust domain, so the SAN pattern matches any trust domain. The
/// SDS secret pins the trust domain instead: each of these secrets is a SPIFFE validator for exactly one trust domain.
fn upstream_validation(target: &UpstreamTarget, datacenter: Option<&Name>) -> Value {
    let (matcher, roots) = match target {
        UpstreamTarget::Service(service) => {
            let namespace = regex::escape(service.namespace());
            let service = regex::escape(service.local());
            let datacenter = datacenter.map_or_else(|| "[^/]+".into(), |name| regex::escape(name.as_str()));
            let regex = format!("spiffe://[^/]+/ns/{namespace}/dc/{datacenter}/svc/{service}");
            (json!({ "safe_regex": { "regex": regex } }), ROOTS.to_owned())
        }
        UpstreamTarget::Id(id) => (json!({ "exact": id.as_str() }), format!("spiffe://{}", id.trust_domain())),
        UpstreamTarget::Query(_) => unreachable!("a resolved upstream is never a query"),
    };

    json!({
        "default_validation_context": { "match_typed_subject_alt_names": [{ "san_type": "URI", "matcher": matcher }] },
        "validation_context_sds_secret_config": secret(&roots),
    })
}

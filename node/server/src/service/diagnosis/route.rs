//! Checks the path of a connection: the source's proxy and its upstream, the gateways, and the destination's proxy.

use carrack_authority::{
    catalog::{EndpointHealth, GATEWAY_SERVICE},
    spiffe::Name,
};
use carrack_base::live_traffic::Role;
use carrack_client::diagnosis::{
    FindingStatus::{Failed, Note, Passed, Unknown},
    Step,
};
use carrack_proto::traffic::ProxyStatus;

use super::{Diagnoser, Side, report::Findings, side::list_locations};

/// `destination` is `None` if it is in another datacenter.
pub(super) fn check_source(
    diagnoser: &Diagnoser<'_>,
    source: &Side<'_>,
    destination: Option<&Side<'_>>,
    datacenter: &Name,
    findings: &mut Findings,
) {
    if source.report_if_unreadable(Step::Route, findings) || report_stopped(source, findings) {
        return;
    }

    let service = source.service;
    let target = &diagnoser.connection.destination;
    if let Some((holder, upstream)) = source.upstreams_to(datacenter).next() {
        let message =
            format!("the proxy of {service} {} has an upstream for {target} in {datacenter}", holder.location);
        findings.add(Step::Route, Passed, "upstream_configured", message);

        if upstream.datacenters.len() > 1 {
            let message =
                format!("the upstream fails over between several datacenters, of which only {datacenter} was checked");
            findings
                .add(Step::Route, Note, "failover_unchecked", message)
                .advise("check another one with --destination-dc");
        }
        return;
    }

    if let Some(destination) = destination.filter(|_| source.proxies().any(|(_, proxy)| proxy.is_transparent)) {
        return check_transparent(source, destination, findings);
    }

    if let Some((holder, query)) = source.upstreams().find(|(_, upstream)| upstream.service.is_empty()) {
        let message =
            format!("the upstream {} of {service} {} does not work: {}", query.name, holder.location, query.problem);
        findings
            .add(Step::Route, Failed, "query_unusable", message)
            .advise("create the prepared query, or correct its name");
        return;
    }

    // Any host without a report may have the upstream.
    let mut is_unknown = false;
    for holder in source
        .holders
        .iter()
        .filter(|holder| holder.agent.is_some() && holder.proxies().is_empty() && !holder.has_exited())
    {
        is_unknown |= holder.report_if_silent(diagnoser, service, Step::Route, Unknown, findings);
    }
    if is_unknown {
        return;
    }

    if source.proxies().next().is_none() || source.proxies().any(|(_, proxy)| proxy.has_more_upstreams) {
        findings.add(
            Step::Route,
            Unknown,
            "not_reported",
            format!("no proxy of {service} reports an upstream for {target}"),
        );
        return;
    }

    let locations = list_locations(source.proxies().map(|(holder, _)| holder));
    let suffix = if destination.is_some() { String::new() } else { format!("@{datacenter}/catalog") };
    let [service_argument, target_argument] = [service, target].map(|name| diagnoser.argument(name));
    findings
        .add(
            Step::Route,
            Failed,
            "no_upstream",
            format!("the proxy of {service} {locations} has no upstream for {target} in {datacenter}"),
        )
        .advise("add the upstream to that proxy's flags or registration, unless the application uses mTLS itself")
        .run(format!("carrack proxy --service {service_argument} --upstream {target_argument}=127.0.0.1:PORT{suffix}"));
}

fn check_transparent(source: &Side<'_>, destination: &Side<'_>, findings: &mut Findings) {
    let service = source.service;
    let target = destination.service;

    if destination.proxies().any(|(_, proxy)| proxy.is_transparent) {
        findings.add(Step::Route, Passed, "transparent", format!("{service} and {target} both have transparent pods"));
    } else if destination.is_readable {
        let message =
            format!("{target} has no transparent pod, so {service} connects to it in plaintext, which was not checked");
        findings
            .add(Step::Route, Unknown, "plaintext", message)
            .advise("enroll its pods")
            .run("carrack mtls status".into());
    } else {
        destination.report_if_unreadable(Step::Route, findings);
    }
}

pub(super) fn check_destination(diagnoser: &Diagnoser<'_>, destination: &Side<'_>, findings: &mut Findings) {
    if report_stopped(destination, findings) || !destination.is_fully_reported() {
        return;
    }

    let service = destination.service;
    let port = diagnoser.connection.port.map(|port| u32::from(port.get()));
    let serves_port = |proxy: &ProxyStatus| {
        proxy.is_transparent || proxy.ports.iter().any(|served| port.is_none_or(|port| served.number == port))
    };

    // A proxy for the upstreams can run next to an application that accepts mTLS itself.
    let inbound =
        Vec::from_iter(destination.proxies().filter(|(_, proxy)| proxy.is_transparent || !proxy.ports.is_empty()));
    if let Some(port) = port
        && !inbound.is_empty()
        && !inbound.iter().any(|(_, proxy)| serves_port(proxy))
    {
        let locations = list_locations(inbound.iter().map(|(holder, _)| *holder));
        findings
            .add(
                Step::Route,
                Failed,
                "port_not_served",
                format!("the proxy of {service} {locations} does not forward to the port {port}"),
            )
            .advise("name the application's own port, which is the one in the proxy's --to");
    }
}

/// Reports a side none of whose proxies is running and listening. Returns whether it did.
fn report_stopped(side: &Side<'_>, findings: &mut Findings) -> bool {
    let service = side.service;
    if let Some(locations) = side.exited_everywhere() {
        let message = format!("the proxy of {service} {locations} has exited");
        findings
            .add(Step::Route, Failed, "proxy_exited", message)
            .advise("start it again, unless it is restarting; if its process still exists, it has stopped responding");
        return true;
    }

    let Some((holder, proxy)) = side.proxies().next() else { return false };
    if side.proxies().any(|(_, proxy)| proxy.start_problem.is_empty()) {
        return false;
    }

    let message = format!("the proxy of {service} {} has not started: {}", holder.location, proxy.start_problem);
    findings.add(Step::Route, Failed, "proxy_not_started", message).advise("read its log");
    true
}

/// Checks this datacenter's gateways. Every token may discover their addresses and health.
pub(super) fn check_gateways(diagnoser: &Diagnoser<'_>, role: Role, findings: &mut Findings) {
    let datacenter = &diagnoser.context.identity.datacenter;
    let service = Name::parse("service", GATEWAY_SERVICE).expect("the gateways' service name is valid");
    let gateways = diagnoser.state.published_endpoints(&service);

    if let Some(gateway) = gateways.endpoints.iter().find(|gateway| gateway.health != EndpointHealth::Critical) {
        findings.add(
            Step::Route,
            Passed,
            "gateway_available",
            format!("{datacenter} has a gateway at {}", gateway.address),
        );
    } else if !gateways.endpoints.is_empty() {
        findings
            .add(Step::Route, Failed, "no_gateway", format!("every gateway in {datacenter} is critical"))
            .advise("repair the cause of their failing checks")
            .run(format!("carrack service list {GATEWAY_SERVICE}"));
    } else if role == Role::Source || gateways.is_withdrawn {
        findings
            .add(Step::Route, Failed, "no_gateway", format!("no gateway is registered in {datacenter}"))
            .advise(format!("start `carrack gateway --register` in {datacenter}"));
    } else {
        // The source's gateway reaches this one by its address, so it works without a registration.
        findings.add(Step::Route, Unknown, "not_reported", "no gateway has registered, so none was checked".into());
    }
}

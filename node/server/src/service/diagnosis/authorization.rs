//! Checks the intentions for each port that the source may be using.

use std::{collections::BTreeSet, num::NonZeroU16};

use carrack_authority::{
    access::intention::{Decider, Decision, Intention, L7Verdict, Party, Source, Target, decide},
    spiffe::Name,
    transparent::edge::EdgeClient,
};
use carrack_client::diagnosis::{
    FindingStatus::{Failed, Passed, Unknown},
    Step,
};

use super::{Connection, Diagnoser, Side, report::Findings, side::list_locations};

/// Maximum number of ports that are checked if the caller names none.
const PORTS_MAX: usize = 8;

pub(super) fn check(diagnoser: &Diagnoser<'_>, destination: &Side<'_>, findings: &mut Findings) {
    let Connection { source, destination: service, .. } = diagnoser.connection;

    // The permission on either end lists every intention that matches the pair.
    let may_read = |name: &Name| diagnoser.authorizer.intention_read(&Party::Service(name.clone()));
    if !may_read(source) && !may_read(service) {
        let message = format!("checking the intentions needs intention:read on {source} or on {service}");
        findings.add(Step::Authorization, Unknown, "not_permitted", message);
        return;
    }

    let rows = matching_intentions(diagnoser);
    let ports = ports_in_use(diagnoser, destination);
    if ports.is_empty()
        && rows.iter().any(|row| row.destination.port().is_some())
        && !decide_port(diagnoser, &rows, None).is_allowed
    {
        let message = format!("the intentions differ between the ports of {service}, and the port in use is unknown");
        findings
            .add(Step::Authorization, Unknown, "port_required", message)
            .advise(format!("name the port, as in {service}:PORT"));
        return;
    }

    let permissive_in =
        diagnoser.context.agent_feed.pod_watch.mesh().permissive_namespace_of(service).map(String::from);
    let permissive_in = permissive_in.filter(|_| may_read(service) || destination.is_readable);

    let ports = if ports.is_empty() { vec![None] } else { Vec::from_iter(ports.into_iter().map(Some)) };
    for port in ports {
        let decision = decide_port(diagnoser, &rows, port);
        let check = PortCheck { diagnoser, destination, port, decision };

        match &permissive_in {
            Some(namespace) if !check.decision.is_allowed => check.report_permissive(namespace, findings),
            _ => check.report(findings),
        }
    }
}

pub(super) fn matching_intentions<'a>(diagnoser: &Diagnoser<'a>) -> Vec<&'a Intention> {
    let Connection { source, destination, .. } = diagnoser.connection;
    diagnoser.state.access().intentions().matching(&Source::Service(source), destination).map(|row| &**row).collect()
}

pub(super) fn decide_port<'a>(
    diagnoser: &Diagnoser<'a>,
    rows: &[&'a Intention],
    port: Option<NonZeroU16>,
) -> Decision<'a> {
    let Connection { source, destination, request, .. } = diagnoser.connection;
    let source = Source::Service(source);
    let target = Target { service: destination, port };
    decide(rows.iter().copied(), &source, target, request.as_ref(), diagnoser.context.settings.default_policy)
}

/// Returns the requested port, or else those that the destination's proxies serve or have seen the source use.
fn ports_in_use(diagnoser: &Diagnoser<'_>, destination: &Side<'_>) -> BTreeSet<NonZeroU16> {
    let Connection { source, destination: service, port, .. } = diagnoser.connection;
    if port.is_some() || !destination.is_readable {
        return port.iter().copied().collect();
    }

    let explicit = destination.proxies().filter(|(_, proxy)| !proxy.is_transparent);
    let mut numbers = Vec::from_iter(explicit.flat_map(|(_, proxy)| &proxy.ports).map(|port| port.number));

    let reports = destination.holders.iter().filter_map(|holder| holder.report.as_ref().ok());
    let failures = reports.flat_map(|report| &report.failures).filter_map(|listed| listed.failure.as_ref());
    numbers.extend(failures.map(|failure| failure.port));

    let client = EdgeClient::Mtls(source.clone());
    let edges = diagnoser.state.access().port_flows().all().map(|flow| &flow.observation.edge);
    numbers.extend(
        edges.filter(|edge| edge.service == *service && edge.client == client).map(|edge| u32::from(edge.port)),
    );

    let ports = numbers.into_iter().filter_map(|number| NonZeroU16::new(number.try_into().ok()?));
    BTreeSet::from_iter(ports).into_iter().take(PORTS_MAX).collect()
}

/// The decision for one port, or for all of them.
struct PortCheck<'c, 'a> {
    diagnoser: &'c Diagnoser<'a>,
    destination: &'c Side<'c>,
    port: Option<NonZeroU16>,
    decision: Decision<'c>,
}

impl PortCheck<'_, '_> {
    fn report(&self, findings: &mut Findings) {
        if let Decider::L7(_, verdict) = &self.decision.decider {
            return self.report_http_rules(verdict, findings);
        }

        if self.decision.is_allowed {
            findings.add(Step::Authorization, Passed, "allowed", self.describe("allows"));
        } else {
            findings
                .add(Step::Authorization, Failed, "denied", self.describe("denies"))
                .advise("if the connection is wanted, allow it")
                .run(self.allow_command());
        }
    }

    fn report_permissive(&self, namespace: &str, findings: &mut Findings) {
        let message = format!(
            "the Kubernetes namespace {namespace} is in permissive mode, so its transparent pods enforce no intentions; in strict mode, {}",
            self.describe(if matches!(self.decision.decider, Decider::L7(..)) {
                "has HTTP rules for"
            } else {
                "denies"
            })
        );
        findings
            .add(Step::Authorization, Passed, "permissive", message)
            .advise("review the traffic before you enable strict mode")
            .run("carrack mtls status".into());
    }

    fn report_http_rules(&self, verdict: &L7Verdict, findings: &mut Findings) {
        let has_rules = self.describe("has HTTP rules for");
        if self.report_undeclared_port(&has_rules, findings) {
            return;
        }

        let detail = self.decision.detail();
        match verdict {
            L7Verdict::NoRequest => {
                let message = format!("{has_rules}, which decide each request");
                findings
                    .add(Step::Authorization, Passed, "http_rules", message)
                    .advise("to check one request, add --path and --method");
            }
            L7Verdict::JwtMissing => {
                let message = format!("{has_rules}, and requires a JWT, which this check does not have");
                findings.add(Step::Authorization, Unknown, "jwt_required", message);
            }
            _ if self.decision.is_allowed => {
                findings.add(Step::Authorization, Passed, "allowed", format!("{has_rules}; {detail}"));
            }
            _ => findings
                .add(Step::Authorization, Failed, "request_denied", format!("{has_rules}; {detail}"))
                .advise(
                    "if the request is wanted, add a rule for it with `carrack intention create --permissions FILE`",
                )
                .run(format!("carrack intention match {}", self.diagnoser.argument(self.destination.service))),
        }
    }

    /// HTTP rules deny every connection to a port that the proxy does not parse. Returns whether the check is finished.
    fn report_undeclared_port(&self, has_rules: &str, findings: &mut Findings) -> bool {
        let number = self.port.map(|port| u32::from(port.get()));
        let proxies = self.destination.proxies().filter(|(_, proxy)| {
            proxy.is_transparent || proxy.ports.iter().any(|served| Some(served.number) == number)
        });
        let proxies = Vec::from_iter(proxies);

        let Some(port) = self.port.filter(|_| !proxies.is_empty()) else {
            let message = format!("{has_rules}, and it is unknown whether the destination's proxy can enforce them");
            findings.add(Step::Authorization, Unknown, "not_reported", message);

            // The rules can still deny a request, but without one, there is nothing more to check.
            return self.diagnoser.connection.request.is_none();
        };

        let undeclared = proxies
            .iter()
            .filter(|(_, proxy)| !proxy.ports.iter().any(|served| Some(served.number) == number && served.is_http));
        let undeclared = Vec::from_iter(undeclared);
        let Some((holder, _)) = undeclared.first() else { return false };

        let is_pod = holder.agent.is_some_and(|agent| self.diagnoser.state.cluster().pod_of_agent(agent).is_some());
        let advice = if is_pod {
            format!("add {port} to the pod's annotation carrack.internal/http-ports")
        } else {
            format!("restart that proxy with --http-port {port}")
        };
        let locations = list_locations(undeclared.iter().map(|(holder, _)| *holder));
        let message = format!(
            "{has_rules}, but the proxy {locations} has not declared the port {port} as HTTP, so it denies every connection"
        );
        findings.add(Step::Authorization, Failed, "undeclared_http_port", message).advise(advice);
        true
    }

    fn describe(&self, verb: &str) -> String {
        let Connection { source, destination, .. } = self.diagnoser.connection;
        let port = self.port.map(|port| format!(" on port {port}")).unwrap_or_default();

        match self.decision.intention() {
            Some(row) => {
                format!(
                    "the intention {} => {} {verb} connections from {source} to {destination}{port}",
                    row.source, row.destination
                )
            }
            None => format!(
                "no intention matches, and the default policy {verb} connections from {source} to {destination}{port}"
            ),
        }
    }

    /// An intention for the whole service cannot override one for a port.
    fn allow_command(&self) -> String {
        let Connection { source, destination, .. } = self.diagnoser.connection;
        let has_port_rules = matching_intentions(self.diagnoser).iter().any(|row| row.destination.port().is_some());
        let port = self.port.filter(|_| has_port_rules).map(|port| format!(":{port}")).unwrap_or_default();

        let [source, destination] = [source, destination].map(|name| self.diagnoser.argument(name));
        format!("carrack intention create --allow {source} {destination}{port}")
    }
}

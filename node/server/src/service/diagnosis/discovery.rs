//! Checks that the source can find a healthy instance of the destination.

use carrack_authority::spiffe::Name;
use carrack_client::{
    catalog::InstanceSummary,
    diagnosis::{
        FindingStatus::{Failed, Note, Passed, Skipped, Unknown},
        Step,
    },
};

use super::{Diagnoser, Side, report::Findings};
use crate::service::catalog::summary::list_instances;

/// Where the source gets the destination's addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AddressSource {
    Catalog,
    /// The upstream lists them.
    Listed,
    /// The source is a transparent pod.
    Kubernetes,
    Unknown,
}

impl AddressSource {
    pub(super) fn for_source(source: &Side<'_>, datacenter: &Name) -> Self {
        let upstreams = Vec::from_iter(source.upstreams_to(datacenter).map(|(_, upstream)| upstream));

        if upstreams.iter().any(|upstream| upstream.uses_catalog) {
            Self::Catalog
        } else if !upstreams.is_empty() {
            Self::Listed
        } else if source.proxies().any(|(_, proxy)| proxy.is_transparent) {
            Self::Kubernetes
        } else {
            Self::Unknown
        }
    }
}

/// Reports each proxy of the source whose agent refuses to send the destination's addresses.
pub(super) fn check_subscription(source: &Side<'_>, findings: &mut Findings) {
    for (holder, upstream) in source.upstreams().filter(|(_, upstream)| upstream.is_refused) {
        let message = format!("{} {} {}", source.service, holder.location, upstream.problem);
        findings
            .add(Step::Discovery, Failed, "discovery_refused", message)
            .advise("grant service:read on the destination, as the message describes");
    }
}

pub(super) fn check(
    diagnoser: &Diagnoser<'_>,
    destination: &Side<'_>,
    addresses: AddressSource,
    findings: &mut Findings,
) {
    let service = destination.service;
    if addresses == AddressSource::Kubernetes {
        let message = "Kubernetes selects the pod for a transparent source".into();
        findings.add(Step::Discovery, Skipped, "catalog_unused", message);
        return;
    }
    if addresses == AddressSource::Listed {
        findings.add(Step::Discovery, Skipped, "catalog_unused", describe_listed(diagnoser, service));
        return;
    }

    if !diagnoser.authorizer.service_read(service) {
        let message = format!("checking the instances needs service:read on {service}");
        findings.add(Step::Discovery, Unknown, "not_permitted", message);
        return;
    }

    let instances = list_instances(&diagnoser.catalog, service);
    let (in_mesh, outside_mesh): (Vec<_>, Vec<_>) =
        instances.iter().partition(|instance| instance.mesh_address.is_some());
    let (critical, usable): (Vec<_>, Vec<_>) = in_mesh.into_iter().partition(|instance| instance.health == "critical");

    if usable.is_empty() && !diagnoser.catalog.omissions().is_empty() {
        let message = format!("checking the instances of {service} needs node:read on their hosts");
        findings.add(Step::Discovery, Unknown, "not_permitted", message);
        return;
    }

    let list_command = format!("carrack service list {}", diagnoser.argument(service));
    for instance in &critical {
        let status = if usable.is_empty() { Failed } else { Note };
        findings
            .add(Step::Discovery, status, "instance_critical", describe_critical(instance))
            .advise(
                "start or repair what the check tests, or end a maintenance; the instance then returns automatically",
            )
            .run(list_command.clone());
    }

    if let Some(first) = usable.iter().find(|instance| instance.disconnected_at.is_none()) {
        let count = usable.len();
        let total = usable.len() + critical.len();
        let message =
            format!("{count} of {total} instances of {service} can be used, such as {} on {}", first.id, first.node);
        findings.add(Step::Discovery, Passed, "instances_available", message);
    } else if let Some(first) = usable.first() {
        let message = format!(
            "the health of {service} is unconfirmed, because the agent on the host {} is disconnected",
            first.node
        );
        findings
            .add(Step::Discovery, Unknown, "agent_disconnected", message)
            .advise("start that agent")
            .run(list_command);
    } else if critical.is_empty() {
        report_no_instance(diagnoser, destination, addresses, outside_mesh.first().copied(), findings);
    }
}

/// Names a registered address, with which the operator can compare a wrong one.
fn describe_listed(diagnoser: &Diagnoser<'_>, service: &Name) -> String {
    let listed = "the source's --upstream has fixed addresses, so it does not use the catalog";
    let instances = list_instances(&diagnoser.catalog, service);

    match instances.iter().find_map(|instance| Some((instance.mesh_address.as_ref()?, &instance.node))) {
        Some((address, node)) => format!("{listed}, in which {service} has the address {address} on {node}"),
        None => listed.into(),
    }
}

fn describe_critical(instance: &InstanceSummary) -> String {
    let checks = instance.failing_checks.iter().map(|check| match check.output.as_str() {
        "" => format!("the check \"{}\" is {}", check.name, check.status),
        output => format!("the check \"{}\" is {}: {output}", check.name, check.status),
    });
    let checks = Vec::from_iter(checks.take(3)).join("; ");

    format!("the instance {} of {} on {} is critical; {checks}", instance.id, instance.service, instance.node)
}

fn report_no_instance(
    diagnoser: &Diagnoser<'_>,
    destination: &Side<'_>,
    addresses: AddressSource,
    outside_mesh: Option<&InstanceSummary>,
    findings: &mut Findings,
) {
    let service = destination.service;

    // A service that was never registered may be reached at fixed addresses.
    if addresses != AddressSource::Catalog && !diagnoser.state.published_endpoints(service).is_withdrawn {
        let message =
            format!("the catalog has no instance of {service}, and it is unknown whether the source needs one");
        findings.add(Step::Discovery, Unknown, "not_reported", message);
        return;
    }

    let message = format!("the catalog has no instance of {service}");
    if let Some(locations) = destination.exited_everywhere() {
        findings
            .add(Step::Discovery, Failed, "no_instance", format!("{message}, because its proxy {locations} has exited"))
            .advise("start that proxy again, unless it is restarting");
        return;
    }

    let running = destination.proxies().next();
    let (reason, advice) = if let Some(instance) = outside_mesh {
        (
            format!(" that accepts mTLS; {} on {} has no sidecar", instance.id, instance.node),
            "register a sidecar for it",
        )
    } else if let Some((holder, _)) = running {
        (
            format!("; its proxy {} runs, but is not registered", holder.location),
            "start that proxy with --register, or read its log if it has that flag",
        )
    } else {
        (String::new(), "start an instance with a registered proxy")
    };

    findings.add(Step::Discovery, Failed, "no_instance", format!("{message}{reason}")).advise(advice).run(format!(
        "carrack proxy --service {} --listen IP:PORT --to HOST:PORT --register",
        diagnoser.argument(service)
    ));
}

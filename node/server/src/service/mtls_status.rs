//! Lists the traffic that strict mode would refuse in a Kubernetes namespace, and the commands that allow it.

use std::{collections::BTreeSet, num::NonZeroU16, time::Duration};

use carrack_authority::{
    State,
    access::{
        dropped_traffic::TrafficScope,
        intention::{Decider, DefaultPolicy, Party, Source},
    },
    levels::DROPPED_TRAFFIC,
    spiffe::Name,
    time::Timestamp,
    transparent::{
        SIDECAR_PORTS,
        edge::{EdgeClient, PORT_EDGES_MAX, PortFlow},
        pod::Enrollment,
        policy::{PLAINTEXT_PORTS_ANNOTATION, PlaintextPort, PlaintextPorts},
    },
};
use carrack_client::mtls::{MtlsStatus, PodWithoutProxy, ProxyExclusion, RefusedTraffic};
use carrack_integrations::auth::kubernetes::workloads::MESH_LABEL;

use crate::{
    context::ServerContext,
    pod_watch::mesh::{MeshSnapshot, NamespaceIndex},
};

/// The default period whose traffic counts.
pub const DEFAULT_PERIOD: Duration = Duration::from_secs(86_400);
/// A leftover connection is recorded again within this time for as long as it is open.
const LEFTOVER_PERIOD: Duration = Duration::from_secs(60);
/// An allowed edge is recorded again only hourly, so a shorter period must not hide it.
const MTLS_PERIOD_MIN: Duration = Duration::from_secs(2 * 3600);
const LISTED_MAX: usize = 100;

/// This server has no current list of the labeled namespaces.
#[derive(Debug, thiserror::Error)]
#[error(
    "this server does not know the labels of the Kubernetes namespaces, because its watch is failing; \
     `carrack status` gives the cause"
)]
pub struct UnknownLabels;

/// Returns the status of one namespace, or of all that have transparent pods or a label that requests them.
pub fn list(
    context: &ServerContext,
    state: &State,
    namespace: Option<&str>,
    period: Duration,
) -> Result<Vec<MtlsStatus>, UnknownLabels> {
    let mesh = context.agent_feed.pod_watch.mesh();
    if context.settings.inject.enrolls_by_label && !mesh.knows_labels() {
        return Err(UnknownLabels);
    }

    let namespaces = namespace.map_or_else(|| Vec::from_iter(mesh.transparent_namespaces()), |name| vec![name]);
    Ok(namespaces.into_iter().map(|name| Advisor::new(context, state, &mesh, name).advise(context, period)).collect())
}

/// Collects the status of one namespace.
struct Advisor<'a> {
    state: &'a State,
    mesh: &'a MeshSnapshot,
    default_policy: DefaultPolicy,
    now: Timestamp,
    current_ports: PlaintextPorts,
    missing_ports: BTreeSet<PlaintextPort>,
    /// The source and the destination of each intention to create.
    missing_intentions: BTreeSet<(String, String)>,
    status: MtlsStatus,
}

impl<'a> Advisor<'a> {
    fn new(context: &ServerContext, state: &'a State, mesh: &'a MeshSnapshot, namespace: &str) -> Self {
        let labeled = mesh.labeled(namespace);
        let current_ports = labeled.map(|labeled| labeled.plaintext_ports.clone()).unwrap_or_default();

        let status = MtlsStatus {
            namespace: namespace.into(),
            mode: labeled
                .and_then(|labeled| labeled.label.as_ref())
                .map(|label| label.as_str().into())
                .unwrap_or_default(),
            plaintext_ports: current_ports.0.iter().map(ToString::to_string).collect(),
            problems: mesh.problems(namespace, &context.settings.inject),
            ..MtlsStatus::default()
        };
        Self {
            state,
            mesh,
            default_policy: context.settings.default_policy,
            now: context.replica.cluster_time(),
            current_ports,
            missing_ports: BTreeSet::new(),
            missing_intentions: BTreeSet::new(),
            status,
        }
    }

    fn advise(mut self, context: &ServerContext, period: Duration) -> MtlsStatus {
        let namespace = self.status.namespace.clone();

        if !context.settings.inject.enrolls_by_label {
            self.status
                .problems
                .push("the servers ignore the labels of namespaces; set the chart's injector.enrollByLabel".into());
        } else if self.mesh.mode(&namespace).is_none() {
            // After a misspelled `strict`, this command would make the running proxies permissive.
            if self.status.problems.is_empty() {
                self.status.problems.push(format!(
                    "the namespace has no mode; unless it is kube-system or the servers' own, enroll it with `kubectl \
                     label namespace {namespace} {MESH_LABEL}=permissive --overwrite`"
                ));
            }
        } else if self.mesh.index(&namespace).is_none() {
            self.status
                .problems
                .push("this server has not listed the pods; try again, and see `carrack status`".into());
        }

        let flows = self.state.access().port_flows();
        if flows.count() >= PORT_EDGES_MAX && !self.state.cluster().supports(DROPPED_TRAFFIC) {
            self.status
                .problems
                .push(format!("the table of {PORT_EDGES_MAX} edges is full, so older traffic may be missing here"));
        }

        let since = self.now.minus(period);
        let own_edges = TrafficScope::Edges(namespace.clone());
        if self.state.access().dropped_traffic().affects(since, |scope| *scope == own_edges) {
            self.status.problems.push("a limit has dropped some of the traffic in this period, so refused clients may be missing here; see docs/reference/transparent.md#carrack-mtls-status".into());
        }

        for flow in flows.all().filter(|flow| flow.observation.edge.namespace == namespace) {
            self.check_flow(flow, period);
        }
        if let Some(index) = self.mesh.index(&namespace) {
            self.list_pods(index);
            self.list_exclusions(index);
            self.check_hooks(index);
        }

        if self.status.pending_pods == 0 && self.mesh.is_in_rollout(&namespace) {
            self.status.problems.push("the rollout has just finished, and the proxies have not reported all traffic yet; try again in a minute".into());
        }

        self.add_commands();
        let status = self.status;
        MtlsStatus {
            is_ready: status.refused.is_empty() && status.problems.is_empty() && status.pending_pods == 0,
            ..status
        }
    }

    fn check_flow(&mut self, flow: &PortFlow, period: Duration) {
        let edge = &flow.observation.edge;
        let period = match edge.client {
            EdgeClient::Mtls(_) => period.max(MTLS_PERIOD_MIN),
            EdgeClient::LeftoverPlaintext => LEFTOVER_PERIOD,
            EdgeClient::DeniedRequests(_) | EdgeClient::Plaintext => period,
        };
        if self.now.since(flow.last_at) > period {
            return;
        }

        let refusal = match &edge.client {
            EdgeClient::Mtls(source) | EdgeClient::DeniedRequests(source) => self.check_intentions(flow, source),
            _ if self.current_ports.contains(&edge.account, edge.port) => None,
            EdgeClient::Plaintext => {
                self.missing_ports.insert(PlaintextPort { account: Some(edge.account.clone()), port: edge.port });
                Some(("plaintext", "the client uses plaintext; enroll it, or allow plaintext on this port".into()))
            }
            EdgeClient::LeftoverPlaintext => Some((
                "leftover_plaintext",
                "the client has used plaintext since before the enrollment; restart it".into(),
            )),
        };
        let Some((kind, reason)) = refusal else { return };

        let address = flow.observation.address;
        let client = match &edge.client {
            EdgeClient::Mtls(source) | EdgeClient::DeniedRequests(source) => source.to_string(),
            EdgeClient::Plaintext | EdgeClient::LeftoverPlaintext => {
                address.map(|address| address.to_string()).unwrap_or_default()
            }
        };

        // Another pod may have the address by now.
        let is_recent = self.now.since(flow.last_at) <= LEFTOVER_PERIOD;
        let client_pod = address.filter(|_| is_recent).and_then(|address| self.mesh.client(address));

        self.status.refused.push(RefusedTraffic {
            kind: kind.into(),
            client,
            client_pod: client_pod.map(|client| format!("{}/{}", client.namespace, client.pod.name)),
            account: edge.account.clone(),
            port: edge.port,
            last_seen: Some(flow.last_at.to_string()),
            reason,
        });
    }

    /// Returns the kind and the reason of a refusal.
    fn check_intentions(&mut self, flow: &PortFlow, client: &Name) -> Option<(&'static str, String)> {
        let edge = &flow.observation.edge;
        let access = self.state.access();
        if ![client, &edge.service].iter().all(|service| access.has_namespace(service.namespace())) {
            return None;
        }

        let source = Source::Service(client);
        let rows = Vec::from_iter(access.intentions().matching(&source, &edge.service).map(|row| &**row));
        let decision = flow.observation.decide(rows.iter().copied(), &source, self.default_policy);

        // The paths of the requests are not stored, so a changed rule counts as a remedy until the next denial.
        if matches!(edge.client, EdgeClient::DeniedRequests(_)) {
            let Decider::L7(intention, _) = decision.decider else { return None };
            let reason = "HTTP rules deny some of the client's requests; the destination's proxy logs their paths";
            return (intention.modified < flow.modified).then(|| ("http_rules", reason.into()));
        }

        if decision.is_allowed {
            self.status.allowed_edges += 1;
            return None;
        }

        let reason = match decision.decider {
            Decider::L7(..) => {
                "the intention has HTTP rules; add this port to the pod's annotation carrack.internal/http-ports".into()
            }
            // A command must not overrule a decision about this very client.
            Decider::L4(intention)
                if matches!(intention.source, Party::Service(_)) && intention.destination.service().is_some() =>
            {
                format!(
                    "the intention {} => {} denies it; change that intention if it is wrong",
                    intention.source, intention.destination
                )
            }
            Decider::L4(_) | Decider::Default(_) => {
                // A client that is limited to some ports, or denied on this one, needs an intention for the port.
                let has_port_intentions = rows.iter().any(|row| {
                    row.destination.port().is_some()
                        && (row.source.service().is_some() || row.destination.port() == NonZeroU16::new(edge.port))
                });
                let destination = if has_port_intentions {
                    format!("{}:{}", edge.service, edge.port)
                } else {
                    edge.service.to_string()
                };

                self.missing_intentions.insert((client.to_string(), destination));
                if self.current_ports.contains(&edge.account, edge.port) {
                    "no intention allows it; a client in the mesh needs one on a plaintext port too".into()
                } else {
                    "no intention allows it".into()
                }
            }
        };
        Some(("intention", reason))
    }

    fn list_pods(&mut self, index: &NamespaceIndex) {
        let mut without_proxy = BTreeSet::new();

        for (pod, _) in index.pods() {
            let cause = match pod.enrollment {
                Enrollment::Transparent(_) => {
                    self.status.transparent_pods += 1;
                    continue;
                }
                Enrollment::Pending if pod.is_terminating => "terminating",
                Enrollment::Pending => "pending",
                Enrollment::OptedOut => "opted_out",
                Enrollment::HostNetwork => "host_network",
            };

            let is_pending = pod.enrollment == Enrollment::Pending;
            self.status.pending_pods += usize::from(is_pending);
            without_proxy.insert((!is_pending, pod.is_terminating, &pod.name, cause));
        }

        let listed = without_proxy.into_iter().take(LISTED_MAX);
        self.status.pods_without_proxy =
            listed.map(|(.., name, cause)| PodWithoutProxy { name: name.clone(), cause: cause.into() }).collect();
    }

    fn list_exclusions(&mut self, index: &NamespaceIndex) {
        let mut exclusions = BTreeSet::new();

        for (pod, _) in index.pods() {
            let Some(excluded) = pod.exclusions() else { continue };
            let inbound = excluded.inbound_ports.iter().filter(|port| !SIDECAR_PORTS.contains(port));

            exclusions.extend(inbound.map(|port| (&pod.account, "inbound", port.to_string())));
            exclusions.extend(excluded.outbound_ports.iter().map(|port| (&pod.account, "outbound", port.to_string())));
            exclusions.extend(
                excluded.outbound_networks.iter().map(|network| (&pod.account, "outbound", network.to_string())),
            );
        }

        let listed = exclusions.into_iter().take(LISTED_MAX);
        self.status.exclusions = listed
            .map(|(account, direction, target)| ProxyExclusion {
                account: account.clone(),
                direction: direction.into(),
                target,
            })
            .collect();
    }

    /// A hook may not have run yet, so it counts without having been observed.
    fn check_hooks(&mut self, index: &NamespaceIndex) {
        let mut hooks = BTreeSet::new();
        for (pod, _) in index.pods() {
            let intercepted = pod.hook_ports.iter().filter(|port| pod.accepts_mtls_on(**port));
            hooks.extend(intercepted.map(|port| (&pod.account, *port)));
        }
        hooks.retain(|(account, port)| !self.current_ports.contains(account, *port));

        for (account, port) in hooks.into_iter().take(LISTED_MAX) {
            self.missing_ports.insert(PlaintextPort { account: Some(account.clone()), port });
            self.status.refused.push(RefusedTraffic {
                kind: "http_hook".into(),
                client: "kubelet".into(),
                account: account.clone(),
                port,
                reason: "an httpGet lifecycle hook uses plaintext; use an exec hook, or allow plaintext on this port"
                    .into(),
                ..RefusedTraffic::default()
            });
        }
    }

    fn add_commands(&mut self) {
        let status = &mut self.status;
        let namespace = &status.namespace;

        let needs_restart = status.pods_without_proxy.iter().any(|pod| pod.cause == "pending");
        if needs_restart && self.mesh.mode(namespace).is_some() {
            status
                .commands
                .push(format!("kubectl rollout restart deployment,statefulset,daemonset --namespace {namespace}"));
        }
        for (source, destination) in &self.missing_intentions {
            status.commands.push(format!("carrack intention create --allow {source} {destination}"));
        }

        if !self.missing_ports.is_empty() {
            let all_ports = PlaintextPorts(&self.current_ports.0 | &self.missing_ports);
            status.commands.push(format!(
                "kubectl annotate namespace {namespace} '{PLAINTEXT_PORTS_ANNOTATION}={all_ports}' --overwrite"
            ));
        }
    }
}

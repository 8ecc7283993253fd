//! `carrack ca status`: shows the progress of a root rotation, what it is waiting for, the commands that the operator
//! can run, and the certificates that remain under each root.

use std::collections::BTreeSet;

use carrack_authority::error_text::counted;
use carrack_authority::spiffe::{SpiffeId, SpiffePath};
use serde::Deserialize;
use serde_json::Value;

use super::rotation_watch::{ProbeArguments, RotationWatch};
use crate::cli::{
    client::Client,
    error::CliError,
    namespace::scope::ServiceNameFormat,
    output::{Format, Output, shell_quote, visible},
};

pub(super) const STATUS: &str = "/v1/carrack/ca";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CaStatus {
    pub(crate) datacenter: String,
    pub(crate) primary: String,
    pub(crate) halted: bool,
    #[serde(default)]
    halt_unknown: Option<String>,
    #[serde(default)]
    following: Option<PendingActivation>,
    #[serde(default)]
    leader: Option<String>,
    pub(crate) rotation: Option<Rotation>,
    pub(crate) last_rotation: Option<Rotation>,
    #[serde(default)]
    #[serde(rename = "TakenBack")]
    pub(crate) last_rolled_back: Option<Rotation>,
    rotation_period: Option<String>,
    #[serde(default)]
    pub(crate) schedule_held: Option<String>,
    pub(crate) roots: Vec<Root>,
    pub(crate) datacenters: Vec<Datacenter>,
    /// The servers that an operator has reported as compromised. Older releases send neither this field nor
    /// `server_roots`.
    #[serde(default)]
    pub(crate) compromised_servers: Vec<CompromisedServerStatus>,
    /// `None` from a release that does not report roots that have cross-signed a revoked root.
    pub(crate) trust_problems: Option<Vec<String>>,
    pub(crate) compromise_warning: Option<String>,
    #[serde(rename = "LinkerdAnchorIDs")]
    linkerd_anchors: Option<Vec<String>>,
    /// The roots of the server CA.
    #[serde(default)]
    server_roots: Vec<ServerRoot>,
}

/// A server that an operator has reported as compromised.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CompromisedServerStatus {
    pub(crate) datacenter: String,
    #[serde(rename = "NodeID")]
    pub(crate) node: u64,
    pub(crate) node_name: Option<String>,
    reason: String,
    since: String,
    waits: Option<String>,
}

impl CompromisedServerStatus {
    fn lines(&self) -> Vec<String> {
        let (datacenter, since, reason) = (visible(&self.datacenter), visible(&self.since), visible(&self.reason));
        let name = self.node_name.as_ref().map(|name| format!("{} ", visible(name))).unwrap_or_default();
        let first = format!(
            "Server {name}({}) in datacenter {datacenter} has been marked as compromised since {since}: {reason}",
            self.node
        );
        let waits =
            self.waits.as_deref().unwrap_or("the keys that the compromised server had access to are being replaced");
        vec![first.trim_end_matches([':', ' ']).to_owned(), format!("  {}", visible(waits))]
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServerRoot {
    #[serde(rename = "ID")]
    id: String,
    phase: String,
    not_after: String,
    servers: Vec<String>,
}

impl ServerRoot {
    fn line(&self) -> String {
        let (id, not_after) = (visible(&self.id), visible(&self.not_after));
        let servers: Vec<String> = self.servers.iter().map(|name| visible(name).to_string()).collect();
        match (&*self.phase, servers.is_empty()) {
            ("active", _) => format!("Server CA {id}: expires {not_after}"),
            (_, true) => format!("  retired root {id} is about to be removed from the bundle"),
            (_, false) => {
                format!("  these servers still use certificates issued by retired root {id}: {}", servers.join(", "))
            }
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PendingActivation {
    activation: u64,
    #[serde(rename = "RootID")]
    root: String,
    waits: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Rotation {
    #[serde(rename = "ID")]
    pub(crate) id: u64,
    pub(crate) cause: String,
    pub(crate) phase: String,
    #[serde(rename = "FormerRootID")]
    pub(crate) former_root: String,
    #[serde(rename = "RootID")]
    pub(crate) root: Option<String>,
    began_at: String,
    #[serde(default)]
    pub(crate) activated_at: Option<String>,
    pub(crate) ended_at: Option<String>,
    pub(crate) waits: Vec<String>,
    #[serde(default)]
    pub(crate) rolls_back: bool,
    #[serde(default)]
    irreversible: bool,
    #[serde(default)]
    pub(crate) cut_off_if_forced: Vec<String>,
    #[serde(default)]
    pub(crate) paused: bool,
    pub(crate) partner_wait_until: Option<String>,
    #[serde(default)]
    pub(crate) mesh_warnings: Vec<String>,
    #[serde(default)]
    pub(crate) resume_confirms_anchors: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Root {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) phase: String,
    pub(crate) since: String,
    key_type: String,
    not_after: String,
    bridge: Option<Value>,
    tainted: Option<String>,
    revoked_issuer_advice: Option<String>,
    pub(crate) leaves: Vec<DatacenterLeafCounts>,
    waits: Vec<String>,
    #[serde(default)]
    unattended: Vec<UnmanagedLeaf>,
    #[serde(default)]
    unattended_leaves: u64,
    #[serde(default)]
    awaited_holders: Vec<String>,
    #[serde(default)]
    pod_certificates: u64,
    last_pod_refresh_at: Option<String>,
    #[serde(default)]
    linkerd_certificates: u64,
    #[serde(default)]
    istio_certificates: u64,
}

/// A leaf certificate that was requested manually, and that no agent renews.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UnmanagedLeaf {
    identity: String,
    serial_number: String,
    #[serde(default)]
    slot: String,
    not_after: String,
    #[serde(default)]
    abandoned: bool,
    removed_holder: Option<String>,
    #[serde(skip)]
    spelling: ServiceNameFormat,
}

impl UnmanagedLeaf {
    /// Describes how to replace the certificate. `carrack leaf get` stores the host and directory in the slot name; a
    /// certificate without such a slot was requested in another way.
    fn replacement_advice(&self) -> String {
        let service = match self.identity.parse::<SpiffeId>() {
            Ok(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => service,
            _ => return "requesting a new certificate".into(),
        };
        match self.slot.split_once(':').filter(|(_, directory)| directory.starts_with('/')) {
            Some((host, directory)) => {
                let service = self.spelling.format(service.as_str());
                let command = format!("carrack leaf get {service} --out {}", shell_quote(directory));
                format!("`{}` on {}", visible(&command), visible(host))
            }
            None => "requesting a new certificate with the original method, such as `carrack sign`,".into(),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DatacenterLeafCounts {
    pub(crate) datacenter: String,
    pub(crate) current: u64,
    unexpired: u64,
    last_not_after: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Datacenter {
    pub(crate) name: String,
    halted: bool,
    lagging_agents: u64,
    absent_servers: u64,
    heard_at: Option<String>,
}

impl CaStatus {
    /// Returns the number of in-use certificates under retired roots, and the total number in use.
    pub(crate) fn drain_counts(&self) -> (u64, u64) {
        let current = |root: &Root| root.leaves.iter().fold(0, |sum: u64, left| sum.saturating_add(left.current));
        let sum = |of: &mut dyn Iterator<Item = &Root>| of.map(current).fold(0, u64::saturating_add);
        let left = sum(&mut self.roots.iter().filter(|root| root.phase == "retired"));
        (left, sum(&mut self.roots.iter()))
    }

    /// Returns whether no rotation is in progress and no agent has a certificate under a retired root.
    pub(crate) fn is_rotation_complete(&self) -> bool {
        let unattended = self.roots.iter().map(|root| root.unattended_leaves).fold(0, u64::saturating_add);
        self.rotation.is_none() && self.drain_counts().0 <= unattended.saturating_add(self.pod_certificates())
    }

    /// Returns the number of certificates under retired roots that a kubelet or a mesh proxy renews on its own schedule.
    pub(crate) fn pod_certificates(&self) -> u64 {
        let retired = self.roots.iter().filter(|root| root.phase == "retired");
        let counts = retired.flat_map(|it| [it.pod_certificates, it.linkerd_certificates, it.istio_certificates]);
        counts.fold(0, u64::saturating_add)
    }

    /// Returns lines that list the certificates under retired roots that no agent renews, with advice for each.
    pub(crate) fn unattended_lines(&self) -> Vec<String> {
        self.roots.iter().flat_map(unattended_lines).collect()
    }

    /// Returns lines that name the agents and servers that have yet to renew a certificate.
    pub(crate) fn awaited_lines(&self) -> Vec<String> {
        self.roots.iter().filter_map(awaited_line).collect()
    }

    /// Returns the most recent past rotation, if it was rolled back before it activated its root.
    pub(crate) fn abandoned_rotation(&self) -> Option<&Rotation> {
        self.last_rolled_back.as_ref().filter(|taken| self.last_rotation.as_ref().is_none_or(|last| last.id < taken.id))
    }

    /// Returns one line for each way in which a revoked or compromised key is still trusted, with the remaining steps.
    pub(crate) fn action_lines(&self) -> Vec<String> {
        let advice = self.roots.iter().filter_map(|root| root.revoked_issuer_advice.as_ref());
        advice
            .chain(self.trust_problems.iter().flatten())
            .map(|advice| format!("Action required: {}", visible(advice)))
            .collect()
    }

    /// Returns the other datacenters that still use certificates under a retired root.
    fn draining_datacenters(&self) -> Vec<String> {
        let retired = self.roots.iter().filter(|root| root.phase == "retired");
        let left = retired.flat_map(|root| &root.leaves).filter(|left| left.current > 0);
        let names = left.map(|left| left.datacenter.clone()).filter(|name| *name != self.datacenter);
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Merges in the manually requested certificates from another datacenter's status.
    fn add_unattended(&mut self, other: Self) {
        for root in other.roots {
            if let Some(own) = self.roots.iter_mut().find(|own| own.id == root.id) {
                own.unattended_leaves += root.unattended_leaves;
                own.unattended.extend(root.unattended);
                own.awaited_holders
                    .extend(root.awaited_holders.iter().map(|it| format!("{it} in {}", other.datacenter)));
                own.pod_certificates += root.pod_certificates;
                own.linkerd_certificates += root.linkerd_certificates;
                own.istio_certificates += root.istio_certificates;
                own.last_pod_refresh_at = own.last_pod_refresh_at.take().max(root.last_pod_refresh_at);
            }
        }
    }
}

fn awaited_line(root: &Root) -> Option<String> {
    (!root.awaited_holders.is_empty()).then(|| {
        format!(
            "  not yet renewed by {}; start a host that is down, or remove a lost one with `carrack agent remove` or \
             `carrack members remove`",
            visible(&root.awaited_holders.join(", "))
        )
    })
}

fn unattended_lines(root: &Root) -> Vec<String> {
    let line = |leaf: &UnmanagedLeaf| {
        let (identity, serial) = (visible(&leaf.identity), visible(&leaf.serial_number));
        if let Some(holder) = &leaf.removed_holder {
            return format!(
                "  the removed {} held a certificate for {identity}, which expires {}; `carrack leaf revoke {serial}` \
                 revokes it",
                visible(holder),
                visible(&leaf.not_after)
            );
        }
        if leaf.abandoned {
            return format!(
                "  an agent replaced its certificate for {identity} after a restart, and the old certificate \
                 expires {}; revoke it with `carrack leaf revoke {serial}` so that the retired root can be \
                 removed sooner",
                visible(&leaf.not_after)
            );
        }
        let again = leaf.replacement_advice();
        format!(
            "  no agent renews the certificate for {identity}, which expires {}. Unless its holder renews it, as `leaf \
             get --renew` does, {again} replaces it, or `carrack leaf revoke {serial}` revokes it",
            visible(&leaf.not_after)
        )
    };
    let more = root.unattended_leaves.saturating_sub(root.unattended.len() as u64);
    let more = (more > 0)
        .then(|| format!("  and {more} more that no agent renews: `carrack leaf list --root {}`", visible(&root.id)));
    let pods = root.last_pod_refresh_at.as_ref().map(|time| {
        let count = counted(root.pod_certificates, "pod certificate");
        format!("  {count}; the kubelet refreshes the last at {}, or when you recreate its pod", visible(time))
    });
    let meshes = [(root.linkerd_certificates, "Linkerd certificate"), (root.istio_certificates, "Istio certificate")];
    let meshes = meshes.into_iter().filter(|(count, _)| *count > 0 && root.phase == "retired").map(|(count, noun)| {
        format!("  {}; proxies renew on their own schedule, and those of deleted pods expire", counted(count, noun))
    });
    root.unattended.iter().map(line).chain(more).chain(pods).chain(meshes).collect()
}

/// Parses a CA status, and decides whether the suggested commands qualify service names with their namespace.
async fn parse(answer: &Value, client: &Client) -> Result<CaStatus, CliError> {
    let mut status: CaStatus = client.typed(STATUS, answer)?;
    if status.roots.iter().any(|root| !root.unattended.is_empty()) {
        let spelling = ServiceNameFormat::for_user(client).await;
        status.roots.iter_mut().flat_map(|root| &mut root.unattended).for_each(|leaf| leaf.spelling = spelling);
    }
    Ok(status)
}

pub(crate) async fn fetch(client: &Client) -> Result<(CaStatus, Value), CliError> {
    let answer = client.read(STATUS, &[]).await?;
    Ok((parse(&answer, client).await?, answer))
}

/// Fetches the CA status of the primary datacenter, which runs rotations, even if the client is connected to a
/// secondary.
pub(crate) async fn fetch_from_primary(client: &Client) -> Result<(CaStatus, Value), CliError> {
    let (status, answer) = fetch(client).await?;
    if status.datacenter == status.primary {
        return Ok((status, answer));
    }
    let answer = client.read(STATUS, &[("dc", status.primary.clone())]).await?;
    Ok((parse(&answer, client).await?, answer))
}

/// Like [`fetch_from_primary`]. While the old root drains, also fetches the manually requested certificates of the
/// other datacenters.
pub(crate) async fn fetch_draining(client: &Client) -> Result<(CaStatus, Value), CliError> {
    let (mut status, answer) = fetch_from_primary(client).await?;
    if status.rotation.is_none() {
        for name in status.draining_datacenters() {
            // Skip an unreachable datacenter. Its certificate count is already known, and the details are added once it
            // responds.
            if let Ok(other) = client.read("/v1/carrack/remote/ca", &[("dc", name)]).await {
                status.add_unattended(parse(&other, client).await?);
            }
        }
    }
    Ok((status, answer))
}

/// Runs `carrack ca status`, which shows the roots and the progress of any root rotation.
pub(crate) async fn status(
    watch: bool,
    probes: &ProbeArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if watch {
        return RotationWatch::start(probes, client).await?.run(None, output).await;
    }
    let (status, answer) = fetch(client).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    for line in lines(&status) {
        output.line(&line)?;
    }
    Ok(())
}

fn lines(status: &CaStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if status.halted {
        lines.push("Issuing is halted. Run `carrack ca unhalt` to resume it.".to_owned());
    }
    lines.extend(status.halt_unknown.iter().map(|reason| format!("Issuing has stopped: {}", visible(reason))));
    match (&status.rotation, &status.last_rotation) {
        (Some(rotation), _) => {
            lines.push(format!("Rotation {}: {}", rotation.id, visible(&rotation.phase)));
            lines.push(format!("  started at {}: {}", visible(&rotation.began_at), visible(&rotation.cause)));
            lines.push(format!("  from {}", visible(&rotation.former_root)));
            lines.extend(rotation.root.iter().map(|root| format!("  to   {}", visible(root))));
            lines.extend(rotation.waits.iter().map(|wait| format!("  waiting: {}", visible(wait))));
            // Only the leader knows why a step fails.
            let leader = status.leader.as_ref().filter(|_| rotation.waits.is_empty());
            lines.extend(leader.map(|leader| {
                format!(
                    "  if the rotation makes no progress, query the leader {} with --http-addr to see why",
                    visible(leader)
                )
            }));
            lines.extend(suggested_commands(rotation));
        }
        (None, Some(last)) => {
            let ended = last.ended_at.as_deref().unwrap_or_default();
            let how = match &*last.phase {
                "abandoned" => "was rolled back, before it activated its new root,".to_owned(),
                phase => visible(phase).to_string(),
            };
            lines.push(format!("No rotation is in progress; rotation {} {how} at {}.", last.id, visible(ended)));
        }
        (None, None) if status.datacenter != status.primary => {
            lines.push(format!("Roots are rotated in the primary datacenter {}.", visible(&status.primary)));
        }
        (None, None) => lines.push("The root has never been rotated.".to_owned()),
    }
    if let Some(taken) = status.abandoned_rotation() {
        let ended = taken.ended_at.as_deref().unwrap_or_default();
        lines.push(format!(
            "Rotation {} was rolled back at {}, before it activated its new root.",
            taken.id,
            visible(ended)
        ));
    }
    if let Some(PendingActivation { activation, root, waits }) = &status.following {
        let (primary, root) = (visible(&status.primary), visible(root));
        lines.push(format!(
            "The primary {primary} has activated root {root} (activation {activation}), but this datacenter does \
             not issue under it yet."
        ));
        lines.extend(waits.iter().map(|wait| format!("  waiting: {}", visible(wait))));
    }
    let under_way =
        status.rotation.iter().flat_map(|it| &it.waits).chain(status.following.iter().flat_map(|it| &it.waits));
    if let Some(leader) = status.leader.as_ref().filter(|_| under_way.count() > 0) {
        lines.push(format!(
            "  Unreachable servers do not block the rotation. The leader {} knows which servers are unreachable.",
            visible(leader)
        ));
    }
    lines
        .extend(status.rotation_period.iter().map(|period| describe_schedule(period, status.schedule_held.as_deref())));
    for root in &status.roots {
        lines.extend(root_lines(root));
    }
    if let Some(anchors) = &status.linkerd_anchors {
        lines.push(format!("\nLinkerd's trust anchors: {}", visible(&anchors.join(", "))));
    }
    lines.extend(status.action_lines().iter().map(|line| format!("\n{line}")));
    lines.extend(status.compromised_servers.iter().flat_map(CompromisedServerStatus::lines));
    lines.extend(status.server_roots.iter().map(ServerRoot::line));
    for other in status.datacenters.iter().filter(|it| it.lagging_agents > 0 || it.absent_servers > 0) {
        let (name, lagging, absent) = (visible(&other.name), other.lagging_agents, other.absent_servers);
        lines.push(format!(
            "Datacenter {name}: {} with an outdated trust bundle, {}.",
            counted(lagging, "agent"),
            counted(absent, "unreachable server")
        ));
    }
    for halted in status.datacenters.iter().filter(|it| it.halted && !status.halted) {
        lines
            .push(format!("Datacenter {} is halted: it issues no issuer or leaf certificates.", visible(&halted.name)));
    }
    for silent in status.datacenters.iter().filter(|it| it.heard_at.is_none()) {
        lines.push(format!("Datacenter {} has never sent a status report about its servers.", visible(&silent.name)));
    }
    lines
}

/// Describes the rotation schedule. `held` is the reason why the schedule is suspended, if it is.
pub(crate) fn describe_schedule(period: &str, held: Option<&str>) -> String {
    let period = visible(period);
    match held {
        None => format!("The root is rotated every {period}."),
        Some(held) => {
            format!("The root is scheduled to rotate every {period}, but the schedule is suspended: {}.", visible(held))
        }
    }
}

/// Returns the commands that the operator can run in the rotation's current phase.
fn suggested_commands(rotation: &Rotation) -> Vec<String> {
    let (id, former) = (rotation.id, visible(&rotation.former_root));
    let is_activated = rotation.activated_at.is_some();
    let mut ways = Vec::new();
    match &*rotation.phase {
        "paused" if rotation.resume_confirms_anchors => {
            ways.push(
                "  to continue, once Linkerd's pods have the current trust bundle: `carrack ca resume`".to_owned(),
            );
        }
        "paused" => ways.push("  to continue: `carrack ca resume`".to_owned()),
        "halted" => ways.push("  to continue: `carrack ca unhalt`, which resumes all issuing".to_owned()),
        _ if is_activated => ways.push(
            "  the rotation finishes automatically when the other datacenters have activated the new root".to_owned(),
        ),
        _ => {}
    }
    let waits_for_partners = rotation.partner_wait_until.is_some();
    if waits_for_partners {
        ways.push("  to skip the wait for federated trust domains: `carrack ca resume --skip-partner-wait`".to_owned());
    }
    if rotation.phase == "waiting" && rotation.waits.len() > usize::from(waits_for_partners) {
        ways.push(
            "  to continue without waiting: `carrack ca rotate --force-activate`; otherwise the rotation continues \
             when everything above has the new root"
                .to_owned(),
        );
        ways.extend(rotation.cut_off_if_forced.iter().map(|who| format!("    if forced: {}", visible(who))));
    }
    if rotation.irreversible {
        return ways;
    }
    ways.push(match (rotation.rolls_back, is_activated) {
        (true, false) => format!("  to cancel the rollback: `carrack ca rollback {id}`; {former} stays active"),
        (true, true) => format!("  to make {former} active again: `carrack ca rollback {id}`"),
        (false, false) => format!("  to roll back the rotation: `carrack ca rollback`; {former} stays active"),
        (false, true) => format!("  to roll back the rotation: `carrack ca rollback`; {former} becomes active again"),
    });
    ways
}

fn root_lines(root: &Root) -> Vec<String> {
    let bridge = if root.bridge.is_some() { ", cross-signed" } else { "" };
    let (id, phase, since, end) =
        (visible(&root.id), visible(&root.phase), visible(&root.since), visible(&root.not_after));
    let mut lines = vec![
        format!("\nRoot {id}"),
        format!("  {phase} since {since}, {}{bridge}, expires {end}", visible(&root.key_type)),
    ];
    lines.extend(root.tainted.iter().map(|reason| format!("  tainted: {}", visible(reason))));
    for left in root.leaves.iter().filter(|left| left.unexpired > 0) {
        let last = left
            .last_not_after
            .as_deref()
            .map_or_else(String::new, |last| format!("; the last expires {}", visible(last)));
        let (datacenter, current, unexpired) = (visible(&left.datacenter), left.current, left.unexpired);
        lines.push(format!("  {datacenter}: {} in use, {unexpired} unexpired{last}", counted(current, "certificate")));
    }
    lines.extend(root.waits.iter().map(|wait| format!("  not removed yet: {}", visible(wait))));
    lines.extend(awaited_line(root));
    lines.extend(unattended_lines(root));
    lines
}

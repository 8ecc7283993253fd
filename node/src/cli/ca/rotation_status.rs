//! `carrack ca status`: shows the progress of a root rotation, what it is waiting for, the commands that the operator
//! can run, and the certificates that remain under each root.

use carrack_authority::{
    access::acme,
    spiffe::{SpiffeId, SpiffePath},
    text::error_text::counted,
};
use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::ServiceNameFormat,
    output::{Format, Output, shell_quote, visible},
};
use carrack_client::{
    Response,
    ca::{
        CaRoot, CaStatus, ClientHost, CompromisedEntry, OpenWait, OpenWaitState, PendingActivationEntry, RotationEntry,
        ServerRootEntry, UnattendedEntry, WaitKind, describe_phase,
    },
    endpoints,
};

use super::rotation_watch::{ProbeArguments, RotationWatch};
use crate::cli::causes;

/// Maximum number of certificates without an agent that the short form lists.
const UNATTENDED_IN_SHORT_FORM: usize = 2;

fn compromised_server_lines(server: &CompromisedEntry) -> Vec<String> {
    let datacenter = visible(&server.datacenter);
    let since = visible(&server.since);
    let reason = visible(&server.reason);
    let name = server.node_name.as_ref().map(|name| format!("{} ", visible(name))).unwrap_or_default();
    let heading = format!(
        "Server {name}({}) in datacenter {datacenter} has been marked as compromised since {since}: {reason}",
        server.node
    );

    let waits =
        server.waits.as_deref().unwrap_or("the keys that the compromised server had access to are being replaced");
    vec![heading.trim_end_matches([':', ' ']).to_owned(), format!("  {}", visible(waits))]
}

fn server_root_line(root: &ServerRootEntry) -> String {
    let id = visible(&root.id);
    let not_after = visible(&root.not_after);
    let servers: Vec<String> = root.servers.iter().map(|name| visible(name).to_string()).collect();

    match (&*root.phase, servers.is_empty()) {
        ("active", _) => format!("Server CA {id}: expires {not_after}"),
        (_, true) => format!("  retired root {id} is about to be removed from the bundle"),
        (_, false) => {
            format!("  these servers still use certificates issued by retired root {id}: {}", servers.join(", "))
        }
    }
}

/// Describes how to replace the certificate. `carrack leaf get` stores the host and directory in the slot name; a
/// certificate without such a slot was requested in another way.
fn replacement_advice(leaf: &UnattendedEntry, names: ServiceNameFormat) -> String {
    let service = match leaf.identity.parse::<SpiffeId>() {
        Ok(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => service,
        _ => return "requesting a new certificate".into(),
    };

    let (slot, _) = ClientHost::split_slot(&leaf.slot);
    match slot.split_once(':').filter(|(_, directory)| directory.starts_with('/')) {
        Some((host, directory)) => {
            let service = names.format(service.as_str());
            let command = format!("carrack leaf get {service} --out {}", shell_quote(directory));
            format!("`{}` on {}", visible(&command), visible(host))
        }
        None => "requesting a new certificate with the original method, such as `carrack sign`,".into(),
    }
}

/// Describes each cause for which a revoked or compromised key is still trusted, with its next step.
pub(crate) fn action_lines(status: &CaStatus, is_wide: bool) -> Vec<String> {
    causes::lines(&status.causes, is_wide)
}

/// Formats the open waits that no other line shows, each with the command that ends it.
pub(crate) fn wait_lines(status: &CaStatus, is_wide: bool) -> Vec<String> {
    let is_action = |wait: &OpenWait| status.trust_problems.contains(&wait.message);
    let is_cause = |wait: &OpenWait| {
        let mut problems = status.causes.iter().flat_map(|cause| &cause.problems);
        problems.any(|problem| wait.message.starts_with(&problem.message))
            || (!is_wide && !wait.parties.is_empty() && wait.parties.iter().all(|party| has_cause(status, party)))
    };

    status.other_waits().filter(|wait| !is_action(wait) && !is_cause(wait)).map(wait_line).collect()
}

/// Returns whether a cause already describes a party, or the agent of a CRL subscriber. A holder is `agent NAME` or
/// `program ID`.
fn has_cause(status: &CaStatus, party: &str) -> bool {
    let party = party.trim_start_matches("program ").replacen("agent ", "agent/", 1);
    let is_same =
        |id: &String| party.strip_prefix(id).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', ' ']));

    status.causes.iter().flat_map(|cause| &cause.parties).any(is_same)
}

/// Returns a root without the holders that a cause already describes.
pub(super) fn without_reported_holders(status: &CaStatus, root: &CaRoot) -> CaRoot {
    let is_reported = |leaf: &UnattendedEntry| {
        leaf.disconnected_holder.iter().chain(&leaf.removed_holder).any(|holder| has_cause(status, holder))
    };

    let mut root = root.clone();
    root.awaited_holders.retain(|holder| !has_cause(status, holder));

    let reported_count = root.unattended.extract_if(.., |leaf| is_reported(leaf)).count();
    root.unattended_leaves = root.unattended_leaves.saturating_sub(reported_count as u64);
    root
}

fn wait_line(wait: &OpenWait) -> String {
    let label = if wait.state == OpenWaitState::NotBlocking { "not waiting" } else { "waiting" };
    // A message that has its own command must not get a second, conflicting one.
    let command = wait.command.as_ref().filter(|_| !wait.message.contains("`carrack "));
    let command = command.map(|command| format!(" (to end this: `{}`)", visible(command))).unwrap_or_default();

    format!("  {label}: {}{command}", visible(&wait.message))
}

/// Merges in the manually requested certificates from another datacenter's status.
fn add_unattended(status: &mut CaStatus, other: CaStatus) {
    for root in other.roots {
        if let Some(merged) = status.roots.iter_mut().find(|merged| merged.id == root.id) {
            merged.unattended_leaves += root.unattended_leaves;
            merged.unattended.extend(root.unattended);
            merged
                .awaited_holders
                .extend(root.awaited_holders.iter().map(|holder| format!("{holder} in {}", other.datacenter)));
            merged.pod_certificates += root.pod_certificates;
            merged.linkerd_certificates += root.linkerd_certificates;
            merged.istio_certificates += root.istio_certificates;
            merged.last_pod_refresh_at = merged.last_pod_refresh_at.take().max(root.last_pod_refresh_at);
        }
    }
}

/// Names the agents and servers that have yet to renew a certificate.
pub(crate) fn awaited_line(root: &CaRoot) -> Option<String> {
    (!root.awaited_holders.is_empty()).then(|| {
        format!(
            "  not yet renewed by {}; start a host that is down. If it is destroyed, run `carrack ca dismiss \
             --party agent/NAME --gone` in its datacenter, or `carrack members remove` for a server",
            visible(&root.awaited_holders.join(", "))
        )
    })
}

/// Lists the certificates under a retired root that no agent renews, with advice for each.
pub(crate) fn unattended_lines(root: &CaRoot, names: ServiceNameFormat) -> Vec<String> {
    let line = |leaf: &UnattendedEntry| {
        let identity = visible(&leaf.identity);
        let serial = visible(&leaf.serial_number);

        let absent_holder = leaf.removed_holder.as_ref().or(leaf.disconnected_holder.as_ref());
        if let Some(agent) = absent_holder.and_then(|holder| holder.strip_prefix("agent ")) {
            let is_removed = leaf.removed_holder.is_some();
            let (condition, remedy) =
                if is_removed { ("removed", "join it again") } else { ("disconnected", "start it") };
            let agent = visible(agent);
            let datacenter =
                leaf.datacenter.as_deref().map(|name| format!(" --dc {}", visible(name))).unwrap_or_default();

            return format!(
                "  the {condition} agent {agent} holds a certificate for {identity} (serial {serial}), which expires \
                 {}; {remedy}. If its host is destroyed, run `carrack ca dismiss --party agent/{agent} --gone{datacenter}`",
                visible(&leaf.not_after)
            );
        }
        if let Some(holder) = &leaf.removed_holder {
            return format!(
                "  the removed {} held a certificate for {identity}, which expires {}; `carrack leaf revoke {serial}` \
                 revokes it",
                visible(holder),
                visible(&leaf.not_after)
            );
        }
        if let Some(holder) = &leaf.disconnected_holder {
            return format!(
                "  the disconnected {} holds a certificate for {identity}, which expires {}; start it, or revoke the \
                 certificate with `carrack leaf revoke {serial}`",
                visible(holder),
                visible(&leaf.not_after)
            );
        }
        if leaf.abandoned {
            return format!(
                "  the holder of a certificate for {identity} has restarted or lost its token, and no longer renews \
                 it. It expires {}; if no program uses it, revoke it with `carrack leaf revoke {serial}`",
                visible(&leaf.not_after)
            );
        }
        if acme::is_acme_slot(&leaf.slot) {
            return format!(
                "  an ACME client has a certificate for {identity}, which expires {}. Make the client renew it, or \
                 revoke it with `carrack leaf revoke {serial}`",
                visible(&leaf.not_after)
            );
        }

        let replacement = replacement_advice(leaf, names);
        format!(
            "  no agent renews the certificate for {identity}, which expires {}. Unless its holder renews it, as `leaf \
             get --renew` does, {replacement} replaces it, or `carrack leaf revoke {serial}` revokes it",
            visible(&leaf.not_after)
        )
    };

    let unlisted = root.unattended_leaves.saturating_sub(root.unattended.len() as u64);
    let unlisted = (unlisted > 0).then(|| {
        format!("  and {unlisted} more that no agent renews: `carrack leaf list --root {}`", visible(&root.id))
    });

    let pods = root.last_pod_refresh_at.as_ref().map(|time| {
        let count = counted(root.pod_certificates, "pod certificate");
        format!("  {count}; the kubelet refreshes the last at {}, or when you recreate its pod", visible(time))
    });

    let meshes = [(root.linkerd_certificates, "Linkerd certificate"), (root.istio_certificates, "Istio certificate")];
    let meshes = meshes.into_iter().filter(|(count, _)| *count > 0 && root.phase == "retired").map(|(count, noun)| {
        format!("  {}; proxies renew on their own schedule, and those of deleted pods expire", counted(count, noun))
    });

    root.unattended.iter().map(line).chain(unlisted).chain(pods).chain(meshes).collect()
}

/// Decides whether the suggested commands qualify service names with their namespace.
pub(crate) async fn name_format(status: &CaStatus, client: &Client) -> ServiceNameFormat {
    if status.roots.iter().all(|root| root.unattended.is_empty()) {
        return ServiceNameFormat::default();
    }
    ServiceNameFormat::for_user(client).await
}

pub(crate) async fn fetch(client: &Client) -> Result<Response<CaStatus>, CliError> {
    client.send(endpoints::READ_CA_STATUS.request()).await
}

/// Fetches the CA status of the primary datacenter, which runs rotations, even if the client is connected to a
/// secondary.
pub(crate) async fn fetch_from_primary(client: &Client) -> Result<Response<CaStatus>, CliError> {
    let status = fetch(client).await?;
    if status.is_primary() {
        return Ok(status);
    }
    client.send(endpoints::READ_CA_STATUS.request().query("dc", &status.primary)).await
}

/// Like [`fetch_from_primary`]. While the old root drains, also fetches the manually requested certificates of the
/// other datacenters.
pub(crate) async fn fetch_draining(client: &Client) -> Result<Response<CaStatus>, CliError> {
    let mut status = fetch_from_primary(client).await?;

    if status.rotation.is_none() {
        for name in status.draining_datacenters() {
            // Skip an unreachable datacenter. Its certificate count is already known, and the details are added once it
            // responds.
            if let Ok(other) = client.send(endpoints::READ_REMOTE_CA_STATUS.request().query("dc", name)).await {
                add_unattended(&mut status.value, other.value);
            }
        }
    }
    Ok(status)
}

/// Runs `carrack ca status`, which shows the roots and the progress of any root rotation.
pub(crate) async fn status(
    watch: bool,
    probes: &ProbeArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if watch {
        output.stop_on_write_error();
        return RotationWatch::start(probes, client, output).await?.run(None, output).await;
    }

    let status = fetch(client).await?;
    if output.format() == Format::Json {
        return output.json(&status);
    }

    let names = name_format(&status, client).await;
    let is_wide = causes::is_wide(output);

    let mut lines = full_lines(&status, names, is_wide);
    if !is_wide && !status.causes.is_empty() && !causes::fits_on_screen(&lines.join("\n")) {
        lines = short_lines(&status, names);
    }
    lines.iter().try_for_each(|line| output.line(line))
}

/// Formats an incident for one screen: the rotation, one line for each root, and the causes.
fn short_lines(status: &CaStatus, names: ServiceNameFormat) -> Vec<String> {
    let mut lines = halt_lines(status);

    if let Some(rotation) = &status.rotation {
        lines.push(format!("Rotation {}: {}", rotation.id, visible(describe_phase(&rotation.phase))));

        // The causes name the agents and CRL subscribers that delay the rotation.
        let waits = rotation.wait_details.iter().filter(|wait| !matches!(wait.kind, WaitKind::Agents | WaitKind::Crls));
        lines.extend(waits.map(|wait| format!("  waiting: {}", visible(&wait.message))));
    }

    let mut unattended = Vec::new();
    for root in &status.roots {
        let tainted = if root.tainted.is_some() { ", tainted" } else { "" };
        lines.push(format!(
            "Root {}: {}{tainted}, {} in use",
            visible(&root.id),
            visible(&root.phase),
            root.in_use(None)
        ));
        lines.extend(gone_line(root));

        unattended.extend(unattended_lines(&without_reported_holders(status, root), names));
    }

    let omitted = unattended.len().saturating_sub(UNATTENDED_IN_SHORT_FORM);
    lines.extend(unattended.into_iter().take(UNATTENDED_IN_SHORT_FORM));
    if omitted > 0 {
        lines.push("  and more certificates that no agent renews".into());
    }

    lines.extend(action_lines(status, false));
    lines.push("\n`--wide` shows every wait, certificate and problem.".into());
    lines
}

fn gone_line(root: &CaRoot) -> Option<String> {
    if root.gone_holders.is_empty() {
        return None;
    }
    Some(format!("  dismissed as gone, and cut off by its removal: {}", visible(&root.gone_holders.join(", "))))
}

fn halt_lines(status: &CaStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(successor) = &status.superseded_by {
        let successor = visible(successor);
        lines.push(format!(
            "Issuing is halted, because this datacenter has given up the primary role for {successor}. See `carrack status`."
        ));
    } else if status.halted {
        lines.push("Issuing is halted. Run `carrack ca unhalt` to resume it.".to_owned());
    }
    lines.extend(status.halt_unknown.iter().map(|reason| format!("Issuing has stopped: {}", visible(reason))));
    lines
}

fn full_lines(status: &CaStatus, names: ServiceNameFormat, is_wide: bool) -> Vec<String> {
    let mut lines = halt_lines(status);

    match (&status.rotation, &status.last_rotation) {
        (Some(rotation), _) => {
            lines.push(format!("Rotation {}: {}", rotation.id, visible(describe_phase(&rotation.phase))));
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
            let ended_at = last.ended_at.as_deref().unwrap_or_default();
            let outcome = match &*last.phase {
                "abandoned" => "was rolled back, before it activated its new root,".to_owned(),
                phase => visible(phase).to_string(),
            };
            lines.push(format!("No rotation is in progress; rotation {} {outcome} at {}.", last.id, visible(ended_at)));
        }
        (None, None) if status.datacenter != status.primary => {
            lines.push(format!("Roots are rotated in the primary datacenter {}.", visible(&status.primary)));
        }
        (None, None) => lines.push("This primary has no record of a rotation.".to_owned()),
    }

    if let Some(canceled) = status.abandoned_rotation() {
        let ended_at = canceled.ended_at.as_deref().unwrap_or_default();
        lines.push(format!(
            "Rotation {} was rolled back at {}, before it activated its new root.",
            canceled.id,
            visible(ended_at)
        ));
    }

    if let Some(PendingActivationEntry { activation, root, waits, .. }) = &status.following {
        let primary = visible(&status.primary);
        let root = visible(root);
        lines.push(format!(
            "The primary {primary} has activated root {root} (activation {activation}), but this datacenter does \
             not issue under it yet."
        ));
        lines.extend(waits.iter().map(|wait| format!("  waiting: {}", visible(wait))));
    }
    let has_waits = status.rotation.as_ref().is_some_and(|rotation| !rotation.waits.is_empty())
        || status.following.as_ref().is_some_and(|activation| !activation.waits.is_empty());
    if let Some(leader) = status.leader.as_ref().filter(|_| has_waits) {
        lines.push(format!(
            "  Unreachable servers do not block the rotation. The leader {} knows which servers are unreachable.",
            visible(leader)
        ));
    }

    lines
        .extend(status.rotation_period.iter().map(|period| describe_schedule(period, status.schedule_held.as_deref())));
    for root in &status.roots {
        let root = if is_wide { root.clone() } else { without_reported_holders(status, root) };
        lines.extend(root_lines(&root, names));
    }

    let waits = wait_lines(status, is_wide);
    if !waits.is_empty() {
        lines.push("\nOther parties that are behind:".into());
        lines.extend(waits);
    }

    if let Some(anchors) = &status.linkerd_anchors {
        lines.push(format!("\nLinkerd's trust anchors: {}", visible(&anchors.join(", "))));
    }
    lines.extend(status.compromised_servers.iter().flat_map(compromised_server_lines));
    lines.extend(status.server_roots.iter().map(server_root_line));

    for other in
        status.datacenters.iter().filter(|datacenter| datacenter.lagging_agents > 0 || datacenter.absent_servers > 0)
    {
        let name = visible(&other.name);
        let lagging = other.lagging_agents;
        let absent = other.absent_servers;
        lines.push(format!(
            "Datacenter {name}: {} with an outdated trust bundle, {}.",
            counted(lagging, "agent"),
            counted(absent, "unreachable server")
        ));
    }
    for halted in status.datacenters.iter().filter(|datacenter| datacenter.halted && !status.halted) {
        lines
            .push(format!("Datacenter {} is halted: it issues no issuer or leaf certificates.", visible(&halted.name)));
    }
    for unreported in status.datacenters.iter().filter(|datacenter| datacenter.reported_at.is_none()) {
        lines.push(format!(
            "Datacenter {} has never sent a status report about its servers.",
            visible(&unreported.name)
        ));
    }

    lines.extend(action_lines(status, is_wide));
    lines
}

/// Describes the rotation schedule. `suspension` is the reason why the schedule is suspended, if it is.
pub(crate) fn describe_schedule(period: &str, suspension: Option<&str>) -> String {
    let period = visible(period);
    match suspension {
        None => format!("The root is rotated every {period}."),
        Some(suspension) => {
            format!(
                "The root is scheduled to rotate every {period}, but the schedule is suspended: {}.",
                visible(suspension)
            )
        }
    }
}

/// Returns the commands that the operator can run in the rotation's current phase.
fn suggested_commands(rotation: &RotationEntry) -> Vec<String> {
    let id = rotation.id;
    let former_root = visible(&rotation.former_root);
    let is_activated = rotation.activated_at.is_some();

    let mut lines = Vec::new();
    match &*rotation.phase {
        "paused" if rotation.resume_confirms_anchors => {
            lines.push(
                "  to continue, once Linkerd's pods have the current trust bundle: `carrack ca resume`".to_owned(),
            );
        }
        "paused" => lines.push("  to continue: `carrack ca resume`".to_owned()),
        "halted" => lines.push("  to continue: `carrack ca unhalt`, which resumes all issuing".to_owned()),
        _ if is_activated => lines.push(
            "  the rotation finishes automatically when the other datacenters have activated the new root".to_owned(),
        ),
        _ => {}
    }

    let waits_for_partners = rotation.partner_wait_until.is_some();
    if waits_for_partners {
        lines
            .push("  to skip the wait for federated trust domains: `carrack ca resume --skip-partner-wait`".to_owned());
    }
    if rotation.phase == "waiting" && rotation.waits.len() > usize::from(waits_for_partners) {
        lines.push(
            "  the rotation continues when everything above has the new root. As a last resort, to continue without \
             waiting: `carrack ca rotate --force-activate`"
                .to_owned(),
        );
        lines.extend(rotation.cut_off_if_forced.iter().map(|party| format!("    if forced: {}", visible(party))));
    }

    if rotation.irreversible {
        return lines;
    }
    lines.push(match (rotation.rolls_back, is_activated) {
        (true, false) => format!("  to cancel the rollback: `carrack ca rollback {id}`; {former_root} stays active"),
        (true, true) => format!("  to make {former_root} active again: `carrack ca rollback {id}`"),
        (false, false) => format!("  to roll back the rotation: `carrack ca rollback`; {former_root} stays active"),
        (false, true) => {
            format!("  to roll back the rotation: `carrack ca rollback`; {former_root} becomes active again")
        }
    });
    lines
}

fn root_lines(root: &CaRoot, names: ServiceNameFormat) -> Vec<String> {
    let cross_signed = if root.cross_cert.is_some() { ", cross-signed" } else { "" };
    let id = visible(&root.id);
    let phase = visible(&root.phase);
    let since = visible(&root.since);
    let not_after = visible(&root.not_after);

    let mut lines = vec![
        format!("\nRoot {id}"),
        format!("  {phase} since {since}, {}{cross_signed}, expires {not_after}", visible(&root.key_type)),
    ];
    lines.extend(root.tainted.iter().map(|reason| format!("  tainted: {}", visible(reason))));

    for leaves in root.leaves.iter().filter(|leaves| leaves.unexpired > 0) {
        let last = leaves
            .last_not_after
            .as_deref()
            .map_or_else(String::new, |last| format!("; the last expires {}", visible(last)));
        let datacenter = visible(&leaves.datacenter);
        let current = leaves.current;
        let unexpired = leaves.unexpired;
        lines.push(format!("  {datacenter}: {} in use, {unexpired} unexpired{last}", counted(current, "certificate")));
    }

    lines.extend(root.waits.iter().map(|wait| format!("  not removed yet: {}", visible(wait))));
    lines.extend(gone_line(root));
    lines.extend(awaited_line(root));
    lines.extend(unattended_lines(root, names));
    lines
}

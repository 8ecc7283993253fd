//! `carrack ca rotate|pause|resume|taint|revoke|schedule`: the rotation of the root.

use std::time::Duration;

use carrack_api::http::span;
use carrack_authority::given::Given;
use clap::Args;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};

use super::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
    rotation_plan,
    rotation_status::{Rotation, fetch, fetch_of_primary, scheduled},
    rotation_watch::{ProbeArguments, Watch},
};

pub(super) const ROTATION: &str = "/v1/carrack/ca/rotation";
const TAINT: &str = "/v1/carrack/ca/taint";
const ROOT_REVOCATION: &str = "/v1/carrack/ca/root-revocation";
const SERVER_REVOCATION: &str = "/v1/carrack/ca/server-revocation";
const MEMBERS: &str = "/v1/carrack/members";
const SERVER_CA_ROTATION: &str = "/v1/carrack/ca/server-ca-rotation";
const SCHEDULE: &str = "/v1/carrack/ca/schedule";
const SKIP_PARTNER_WAIT: &str = "skip-partner-wait";
/// A rotation in which everybody answers has activated its root by then.
const HELD_UP_AFTER: Duration = Duration::from_secs(15);
/// How often it is looked at until then.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// What to rotate to, and how.
#[derive(Args, Clone, Debug)]
pub struct RotateArguments {
    /// Show the steps and their effects, and change nothing
    #[arg(long, conflicts_with = "force_activate")]
    plan: bool,
    /// The key of the new root: ec-p256, ec-p384, rsa-2048, rsa-4096, ed25519; default: as configured
    #[arg(long, value_name = "TYPE")]
    pub(super) key_type: Option<String>,
    /// Stop before this step until `carrack ca resume`
    #[arg(long, value_name = "STEP", value_parser = ["activate"])]
    pause_before: Option<String>,
    /// Make no bridge from the active root to the new one: verifiers that do not know the new root fail
    #[arg(long)]
    pub(super) without_cross_signing: bool,
    /// How long to wait for servers and agents that do not answer, before an operator must decide
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
    /// Activate the new root without waiting for servers and agents that do not have it yet
    #[arg(long, conflicts_with_all = ["key_type", "pause_before", "without_cross_signing", "ack_timeout"])]
    force_activate: bool,
    /// Do not wait for federated trust domains to fetch the new root; also applies to a rotation that is already waiting for them
    #[arg(long, conflicts_with_all = ["force_activate", "server_ca"])]
    pub(super) skip_partner_wait: bool,
    /// Rotate the root of this datacenter's server CA instead, by which servers, agents and HTTPS clients verify its servers
    #[arg(long, conflicts_with_all = ["plan", "force_activate", "key_type", "pause_before", "without_cross_signing", "ack_timeout", "watch"])]
    server_ca: bool,
    /// Use this type of key although some verifiers refuse it
    #[arg(long)]
    yes: bool,
    /// Show the rotation until it is over
    #[arg(long, conflicts_with = "plan")]
    watch: bool,
    /// What connects meanwhile.
    #[command(flatten)]
    probes: ProbeArguments,
}

/// `carrack ca rotate`
pub(super) async fn rotate(
    arguments: &RotateArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if arguments.server_ca {
        return rotate_server_ca(client, output).await;
    }
    if arguments.force_activate {
        let rotation = under_way(client).await?;
        control(rotation.id, "force", client, output).await?;
        if output.format() == Format::Json {
            return Ok(());
        }
        // Not what the command itself has just done.
        let whom = rotation.waits.iter().filter(|wait| !wait.contains("--force-activate"));
        let without = whom.map(|wait| format!("  without: {}", visible(wait)));
        let cut_off = rotation.cut_off_if_forced.iter().map(|who| format!("  cut off: {}", visible(who)));
        return without.chain(cut_off).try_for_each(|line| output.line(&line));
    }
    if arguments.plan {
        return rotation_plan::show(arguments, client, output).await;
    }
    if arguments.key_type.as_deref() == Some("ed25519") && !arguments.yes {
        return Err(ed25519_needs_yes());
    }
    let mut body = Map::new();
    let mut put = |key: &str, value: Option<Value>| value.map(|value| body.insert(key.into(), value));
    put("KeyType", arguments.key_type.clone().map(Value::from));
    put("PauseBefore", arguments.pause_before.clone().map(Value::from));
    put("AckTimeout", arguments.ack_timeout.clone().map(Value::from));
    put("ForceWithoutCrossSigning", arguments.without_cross_signing.then_some(Value::Bool(true)));
    let is_customized = !body.is_empty();
    if arguments.skip_partner_wait {
        body.insert("SkipPartnerWait".into(), Value::Bool(true));
    }
    // Before anything changes: what is wrong with the workloads is said, and they have their leaves under the former root.
    let watch = if arguments.watch { Some(Watch::start(&arguments.probes, client).await?) } else { None };
    // Options for a new rotation are never dropped: with any of them, the server refuses a second rotation as usual.
    if arguments.skip_partner_wait && !is_customized {
        let (status, _) = fetch_of_primary(client).await?;
        if let Some(waiting) = status.rotation.filter(|rotation| rotation.partner_wait_until.is_some()) {
            control(waiting.id, SKIP_PARTNER_WAIT, client, output).await?;
            return match watch {
                Some(watch) => watch.run(output).await,
                None => Ok(()),
            };
        }
    }
    let answer = client.write(ROTATION, &Value::Object(body)).await?;
    if let Some(watch) = watch {
        return watch.run(output).await;
    }
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    output.line(&format!(
        "Rotation {} begins. `carrack ca status --watch` shows it, `carrack ca rollback` takes it back.",
        answer["ID"]
    ))?;
    answer["PartnerWait"].as_str().map_or(Ok(()), |wait| {
        output.line(&format!(
            "The new root is published for {} before it is activated, so that federated trust domains can fetch it.",
            visible(wait)
        ))
    })
}

/// `carrack ca rotate --server-ca`
async fn rotate_server_ca(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.write(SERVER_CA_ROTATION, &json!({})).await?;
    match output.format() {
        Format::Json => output.json(&answer),
        Format::Table if answer["IsNew"] == false => output.line(&format!(
            "The server CA of this datacenter has had the root {} for less than ten minutes, and keeps it: clients find the way from two roots back, \
             and no further.",
            visible(answer["RootID"].as_str().unwrap_or_default())
        )),
        Format::Table => output.line(&format!(
            "The server CA of this datacenter has the root {}. Its servers renew their certificates under it, and send a bridge from the \
             retired root: existing copies of server-ca.pem and tokens work until the retired root would have expired.",
            visible(answer["RootID"].as_str().unwrap_or_default())
        )),
    }
}

/// Why a root with such a key is not begun without a second word.
pub(super) fn ed25519_needs_yes() -> CliError {
    CliError::Usage {
        what: "an ed25519 root is not taken by every verifier: Envoy refuses it".into(),
        next: "say --yes if no verifier of yours is one, or take another kind of key".into(),
    }
}

/// The primary, if another datacenter is asked.
pub(super) async fn primary(client: &Client) -> Result<Option<String>, CliError> {
    let (status, _) = fetch(client).await?;
    Ok((status.datacenter != status.primary).then_some(status.primary))
}

/// After a change that may have begun a rotation: whether one is under way.
pub(super) async fn tell_under_way(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return Ok(());
    }
    let (status, _) = fetch_of_primary(client).await?;
    let Some(rotation) = status.rotation else { return Ok(()) };
    output.line(&format!(
        "\nRotation {} is under way ({}): `carrack ca status --watch` shows it.",
        rotation.id,
        visible(&rotation.cause)
    ))
}

async fn under_way(client: &Client) -> Result<Rotation, CliError> {
    let (status, _) = fetch_of_primary(client).await?;
    status.rotation.ok_or_else(|| CliError::Usage {
        what: "no rotation is under way".into(),
        next: "`carrack ca status` shows the last one; `carrack ca rotate` begins one".into(),
    })
}

async fn control(id: u64, action: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.write(&format!("{ROTATION}/{id}"), &json!({ "Action": action })).await?;
    match (output.format(), action) {
        (Format::Json, _) => output.json(&json!({ "ID": id, "Action": action })),
        (_, "pause") => output.line(&format!("Rotation {id} stops before it activates, until `carrack ca resume`.")),
        (_, "force") => {
            output.line(&format!("Rotation {id} activates without those who do not have the new root yet."))
        }
        (_, SKIP_PARTNER_WAIT) => output.line(&format!("Rotation {id} no longer waits for federated trust domains.")),
        _ => output.line(&format!("Rotation {id} continues.")),
    }
}

/// `carrack ca pause`
pub(super) async fn pause(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    control(under_way(client).await?.id, "pause", client, output).await
}

/// `carrack ca resume`
pub(super) async fn resume(skip_partner_wait: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let rotation = under_way(client).await?;
    if !skip_partner_wait {
        return control(rotation.id, "resume", client, output).await;
    }
    // A rotation that is not paused may finish as soon as its wait is skipped, so only a paused one is resumed.
    if rotation.paused {
        client.write(&format!("{ROTATION}/{}", rotation.id), &json!({ "Action": SKIP_PARTNER_WAIT })).await?;
        return control(rotation.id, "resume", client, output).await;
    }
    control(rotation.id, SKIP_PARTNER_WAIT, client, output).await
}

/// The steps that remain after an issuer was revoked.
pub(super) async fn revoked_issuer_advice(client: &Client) -> Vec<String> {
    // The revocation has succeeded, so a failure to read the status must not fail the command.
    match fetch(client).await {
        Ok((status, _)) => status.revoked_issuer_lines(),
        Err(error) => vec![format!("Run `carrack ca status` for the remaining steps. Reading it failed: {error}")],
    }
}

/// `carrack ca taint`
pub(super) async fn taint(root: &str, reason: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.write(TAINT, &json!({ "RootID": root, "Reason": reason })).await?;
    match output.format() {
        Format::Json => output.json(&json!({ "Tainted": root })),
        Format::Table => output.line(&format!(
            "The root {} is tainted, in every datacenter's `ca status`: its leaves are renewed now, unpaced; `carrack ca revoke --root` refuses those that are not.",
            visible(root)
        )),
    }
}

/// `carrack ca revoke --root`
pub(super) async fn revoke_root(
    root: &str,
    reason: &str,
    force: bool,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    client.write(ROOT_REVOCATION, &json!({ "RootID": root, "Reason": reason, "Force": force })).await?;
    match output.format() {
        Format::Json => output.json(&json!({ "Revoked": root })),
        Format::Table => output.line(&format!("The root {} leaves the bundle of every datacenter.", visible(root))),
    }
}

/// What was done about a server that is in other hands.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RevokedServer {
    /// An older server does not tell, and takes no name.
    #[serde(rename = "NodeID")]
    node: Option<u64>,
    issuers: Vec<String>,
    is_member: bool,
    rotation: Option<u64>,
    /// An older server does not tell.
    #[serde(default)]
    waits: Vec<String>,
}

/// `carrack ca revoke --server`: revokes its issuers, removes it where this datacenter is its own, and rotates the root.
pub(super) async fn revoke_server(
    server: &str,
    reason: &str,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let (status, _) = fetch(client).await?;
    let (datacenter, text) = server.split_once('/').unwrap_or((&status.datacenter, server));
    let is_own = datacenter == status.datacenter;
    let reported = status.compromised_servers.iter().find(|it| {
        it.datacenter == datacenter && (it.node_name.as_deref() == Some(text) || it.node.to_string() == text)
    });
    let node = match reported {
        // It may be removed by now, and have no name any more.
        Some(server) => Some(server.node),
        None if is_own => id_of_member(text, client).await?,
        None => Some(text.parse().map_err(|_| no_id(datacenter))?),
    };
    let body = match node {
        Some(node) => json!({ "Datacenter": datacenter, "NodeID": node, "Reason": reason }),
        None => json!({ "Datacenter": datacenter, "NodeName": text, "Reason": reason }),
    };
    let revoke = async || -> Result<(RevokedServer, Value), CliError> {
        let answer = client.write(SERVER_REVOCATION, &body).await.map_err(|error| match error {
            CliError::Refused { status: 404, .. } if node.is_none() => no_id("this datacenter"),
            error => error,
        })?;
        Ok((client.typed(SERVER_REVOCATION, &answer)?, answer))
    };
    let (mut revoked, mut answer) = revoke().await?;
    let node = node.or(revoked.node).ok_or_else(|| no_id(datacenter))?;
    let issuers = std::mem::take(&mut revoked.issuers);
    let mut is_left = Ok(());
    if revoked.is_member && is_own {
        is_left = client.delete(&format!("{MEMBERS}/{node}")).await;
        if is_left.is_ok() {
            (revoked, answer) = revoke().await?;
        }
    }
    // It could open the key of the server CA too, and make itself any server.
    let server_root = match is_own && !revoked.is_member {
        true => Some(client.write(SERVER_CA_ROTATION, &json!({ "RemovedNodeID": node })).await),
        false => None,
    };
    if output.format() == Format::Json {
        output.json(&answer)?;
        is_left?;
        return server_root.transpose().map(drop);
    }
    output.line(&format!(
        "Revoked in every datacenter: {} issuers of server {node} of {}.",
        issuers.len(),
        visible(datacenter)
    ))?;
    match &server_root {
        Some(Ok(_)) => output.line(
            "The server CA of this datacenter has a new root whose key the server never had. Clients that trust the retired root can still \
             be deceived with its key: replace copies of server-ca.pem on clients, and delete unused tokens (`carrack token list`).",
        )?,
        Some(Err(error)) => output.line(&format!("The server CA still has a root whose key the server had: {error}"))?,
        None if !is_own => output.line(&format!(
            "It could open the key of its datacenter's server CA too. That is replaced by `carrack ca revoke --server {node}` in {}.",
            visible(datacenter)
        ))?,
        None => {}
    }
    match revoked.rotation {
        Some(id) => {
            output.line(&format!(
                "Rotation {id} leads to a new root whose key the server never had, without a bridge: verifiers without an agent must fetch \
                 the bundle. The retired root leaves the bundle as soon as no leaf in use is under it; `carrack ca status --watch` shows it."
            ))?;
            tell_who_holds_it_up(id, client, output).await
        }
        None if !revoked.waits.is_empty() => {
            output.line("Whoever has the server can still sign under a root of the bundle. The leader replaces that by itself, after what comes first:")?;
            revoked.waits.iter().try_for_each(|wait| output.line(&format!("  {}", visible(wait))))?;
            output.line("`carrack ca status` shows the progress. No bridge leads to a new root: verifiers without an agent must fetch the bundle.")
        }
        None if !revoked.is_member => {
            output.line("It is removed, and has nothing under the active root: nothing more is to be done.")
        }
        None => output.line(&format!(
            "It is still a server of its datacenter and would ask for another issuer: remove it there with `carrack members remove {node}`, \
             then say this again, which rotates the root."
        )),
    }?;
    revoked_issuer_advice(client).await.iter().try_for_each(|line| output.line(line))?;
    is_left?;
    server_root.transpose().map(drop)
}

/// Whom a rotation that has just begun waits for, and what it means to go on without them: an operator with a stolen server decides now, and
/// not when a day is over.
async fn tell_who_holds_it_up(id: u64, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let until = Instant::now() + HELD_UP_AFTER;
    let rotation = loop {
        let (status, _) = fetch_of_primary(client).await?;
        let waiting = status.rotation.filter(|it| it.id == id && it.activated_at.is_none());
        match waiting {
            None => return Ok(()),
            Some(rotation) if Instant::now() >= until => break rotation,
            Some(_) => sleep(LOOK_AGAIN).await,
        }
    };
    if rotation.waits.is_empty() {
        return Ok(());
    }
    output.line("Until then leaves are issued under the root that it could open. The rotation waits:")?;
    rotation.waits.iter().try_for_each(|wait| output.line(&format!("  {}", visible(wait))))?;
    output.line("`carrack ca rotate --force-activate` activates the new root without them now:")?;
    match rotation.cut_off_if_forced.is_empty() {
        true => output.line("  no agent and no datacenter loses its connections by that"),
        false => rotation.cut_off_if_forced.iter().try_for_each(|who| output.line(&format!("  {}", visible(who)))),
    }
}

/// `None`: it is no member's name, and may be that of one that was removed.
async fn id_of_member(text: &str, client: &Client) -> Result<Option<u64>, CliError> {
    let members = client.read(MEMBERS, &[]).await?;
    let found = members.as_array().into_iter().flatten().find(|member| member["NodeName"] == text);
    Ok(found.and_then(|member| member["NodeId"].as_u64()).or_else(|| text.parse().ok()))
}

fn no_id(datacenter: &str) -> CliError {
    CliError::Usage {
        what: format!("no server of {} has this name or id", Given::new(datacenter)),
        next: "`carrack members list`, asked there, shows the ids".into(),
    }
}

/// `carrack ca schedule`
pub(super) async fn schedule(period: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let is_none = matches!(period.trim().to_lowercase().as_str(), "off" | "none" | "never" | "")
        || span::parse(period).is_some_and(|period| period.is_zero());
    let period = if is_none { "" } else { period };
    client.write(SCHEDULE, &json!({ "RotationPeriod": period })).await?;
    match (output.format(), period) {
        (Format::Json, _) => output.json(&json!({ "RotationPeriod": period })),
        (_, "") => output.line("Only an operator rotates the root."),
        (_, period) => {
            let (status, _) = fetch_of_primary(client).await?;
            output.line(&scheduled(period, status.schedule_held.as_deref()))
        }
    }
}

//! `carrack ca rotate|pause|resume|schedule`: the rotation of the root.

use carrack_authority::stable_text::FORCE_ACTIVATE;
use carrack_base::config::duration;
use clap::Args;
use serde_json::{Map, Value, json};

use super::{
    rotation_plan,
    rotation_status::{Rotation, fetch, fetch_of_primary, scheduled},
    rotation_watch::{ProbeArguments, Watch},
};
use crate::cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};

pub(crate) const ROTATION: &str = "/v1/carrack/ca/rotation";
const SERVER_CA_ROTATION: &str = "/v1/carrack/ca/server-ca-rotation";
const SCHEDULE: &str = "/v1/carrack/ca/schedule";
const SKIP_PARTNER_WAIT: &str = "skip-partner-wait";

/// What to rotate to, and how.
#[derive(Args, Clone, Debug)]
pub struct RotateArguments {
    /// Show the steps and their effects, and change nothing
    #[arg(long, conflicts_with = "force_activate")]
    plan: bool,
    /// The key of the new root: ec-p256, ec-p384, rsa-2048, rsa-4096, ed25519; default: as configured
    #[arg(long, value_name = "TYPE")]
    pub(crate) key_type: Option<String>,
    /// Stop before this step until `carrack ca resume`
    #[arg(long, value_name = "STEP", value_parser = ["activate"])]
    pause_before: Option<String>,
    /// Make no bridge from the active root to the new one: verifiers that do not know the new root fail
    #[arg(long)]
    pub(crate) without_cross_signing: bool,
    /// Confirm that a self-signed root may replace a Vault intermediate that your company's CA signed
    #[arg(long, conflicts_with_all = ["force_activate", "server_ca"])]
    pub(crate) allow_self_signed: bool,
    /// How long to wait for servers and agents that do not answer, before an operator must decide
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
    /// Activate the new root without waiting for servers and agents that do not have it yet
    #[arg(long, conflicts_with_all = ["key_type", "pause_before", "without_cross_signing", "ack_timeout"])]
    force_activate: bool,
    /// Do not wait for federated trust domains to fetch the new root; also applies to a rotation that is already waiting for them
    #[arg(long, conflicts_with_all = ["force_activate", "server_ca"])]
    pub(crate) skip_partner_wait: bool,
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
pub(crate) async fn rotate(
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
        let whom = rotation.waits.iter().filter(|wait| !wait.contains(FORCE_ACTIVATE));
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
    put("AllowSelfSigned", arguments.allow_self_signed.then_some(Value::Bool(true)));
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
        Format::Table if answer["Warning"].is_string() => output.line(&format!(
            "The server CA of this datacenter has the root {}.\nwarning: {}",
            visible(answer["RootID"].as_str().unwrap_or_default()),
            visible(answer["Warning"].as_str().unwrap_or_default())
        )),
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
pub(crate) fn ed25519_needs_yes() -> CliError {
    CliError::Usage {
        what: "an ed25519 root is not taken by every verifier: Envoy refuses it".into(),
        next: "say --yes if no verifier of yours is one, or take another kind of key".into(),
    }
}

/// The primary, if another datacenter is asked.
pub(crate) async fn primary(client: &Client) -> Result<Option<String>, CliError> {
    let (status, _) = fetch(client).await?;
    Ok((status.datacenter != status.primary).then_some(status.primary))
}

/// After a change that may have begun a rotation: whether one is under way.
pub(crate) async fn tell_under_way(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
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
pub(crate) async fn pause(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    control(under_way(client).await?.id, "pause", client, output).await
}

/// `carrack ca resume`
pub(crate) async fn resume(skip_partner_wait: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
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
pub(crate) async fn revoked_issuer_advice(client: &Client) -> Vec<String> {
    // The revocation has succeeded, so a failure to read the status must not fail the command.
    match fetch(client).await {
        Ok((status, _)) => status.revoked_issuer_lines(),
        Err(error) => vec![format!("Run `carrack ca status` for the remaining steps. Reading it failed: {error}")],
    }
}

/// `carrack ca schedule`
pub(crate) async fn schedule(period: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let is_none = matches!(period.trim().to_lowercase().as_str(), "off" | "none" | "never" | "")
        || duration::parse_request(period).is_some_and(|period| period.is_zero());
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

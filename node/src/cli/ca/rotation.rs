//! `carrack ca rotate|pause|resume|schedule`: starts, controls and schedules root rotations.

use carrack_authority::key::KeyKind;
use carrack_base::config::duration;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    ca::{RotationControlRequest, RotationEntry, RotationOptions, ScheduleRequest, ServerCaRotationRequest, WaitKind},
    endpoints,
    warning::{Warning, WarningCode, Warnings},
};
use clap::Args;
use serde_json::json;

use super::{
    rotation_plan,
    rotation_status::{action_lines, describe_schedule, fetch, fetch_from_primary},
    rotation_watch::{ProbeArguments, RotationWatch},
};

const SKIP_PARTNER_WAIT: &str = "skip-partner-wait";

/// The arguments of `carrack ca rotate`.
#[derive(Args, Clone, Debug)]
pub struct RotateArguments {
    /// Dry run: show the steps of the rotation and their effects
    #[arg(long, conflicts_with = "force_activate")]
    plan: bool,
    /// Key type of the new root: ec-p256, ec-p384, rsa-2048, rsa-4096, ed25519, ml-dsa-44, ml-dsa-65 or ml-dsa-87;
    /// default: the type in the CA configuration
    #[arg(long, value_name = "TYPE")]
    pub(crate) key_type: Option<String>,
    /// Pause before this step until you run `carrack ca resume`
    #[arg(long, value_name = "STEP", value_parser = ["activate"])]
    pause_before: Option<String>,
    /// Do not cross-sign the new root with the active root. TLS peers that do not have the new root will reject new
    /// certificates
    #[arg(long)]
    pub(crate) without_cross_signing: bool,
    /// Confirm that a self-signed root may replace a Vault intermediate that your company's CA signed
    #[arg(long, conflicts_with_all = ["force_activate", "server_ca"])]
    pub(crate) allow_self_signed: bool,
    /// How long to wait for acknowledgements. After that, an operator must decide about missing datacenters and agents,
    /// but late CRL subscribers no longer delay the activation
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
    /// Activate the new root without waiting for servers and agents that do not have it yet
    #[arg(long, conflicts_with_all = ["key_type", "pause_before", "without_cross_signing", "ack_timeout"])]
    force_activate: bool,
    /// Do not wait for federated trust domains to fetch the new root; also applies to a rotation that is already
    /// waiting for them
    #[arg(long, conflicts_with_all = ["force_activate", "server_ca"])]
    pub(crate) skip_partner_wait: bool,
    /// Rotate this datacenter's server CA instead of the mesh root. Servers, agents and HTTPS clients use that CA to
    /// verify servers
    #[arg(long, conflicts_with_all = ["plan", "force_activate", "key_type", "pause_before", "without_cross_signing", "ack_timeout", "watch"])]
    server_ca: bool,
    /// Confirm a key type that some TLS clients reject (ed25519 or ML-DSA)
    #[arg(long)]
    yes: bool,
    /// Show progress until the rotation has finished
    #[arg(long, conflicts_with = "plan")]
    watch: bool,
    /// Workloads that test mTLS handshakes during `--watch`.
    #[command(flatten)]
    probes: ProbeArguments,
}

/// Runs `carrack ca rotate`, which starts a root rotation or acts on the one in progress.
pub(crate) async fn rotate(
    arguments: &RotateArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if arguments.server_ca {
        return rotate_server_ca(client, output).await;
    }
    if arguments.force_activate {
        return force_activate(client, output).await;
    }
    if arguments.plan {
        return rotation_plan::show(arguments, client, output).await;
    }

    require_confirmation(arguments.key_type.as_ref().and_then(|name| name.parse().ok()), arguments.yes)?;
    let mut options = RotationOptions {
        key_type: arguments.key_type.clone(),
        pause_before: arguments.pause_before.clone(),
        ack_timeout: arguments.ack_timeout.as_ref().into(),
        force_without_cross_signing: arguments.without_cross_signing,
        allow_self_signed: arguments.allow_self_signed,
        ..RotationOptions::default()
    };
    let is_customized = options != RotationOptions::default();
    options.skip_partner_wait = arguments.skip_partner_wait;

    // Start the probes before the rotation, so that their setup errors are reported first and they hold certificates
    // under the old root.
    let watch =
        if arguments.watch { Some(RotationWatch::start(&arguments.probes, client, output).await?) } else { None };

    // If the user passed options for a new rotation, do not silently drop them. Send the request, and let the server
    // reject a second concurrent rotation.
    if arguments.skip_partner_wait && !is_customized {
        let status = fetch_from_primary(client).await?;
        if let Some(waiting) = status.value.rotation.filter(|rotation| rotation.partner_wait_until.is_some()) {
            send_action(waiting.id, SKIP_PARTNER_WAIT, client, output).await?;
            return match watch {
                Some(watch) => watch.run(Some(waiting.id), output).await,
                None => Ok(()),
            };
        }
    }

    let started =
        client.send(endpoints::START_ROTATION.with_body(&options).flag("allow-post-quantum", arguments.yes)).await?;
    started.warnings.messages.iter().for_each(|warning| output.note(warning));
    if let Some(watch) = watch {
        return watch.run(Some(started.id), output).await;
    }

    if output.format() == Format::Json {
        return output.json(&started);
    }
    output.line(&format!(
        "Started rotation {}. Monitor it with `carrack ca status --watch`, or undo it with `carrack ca rollback`.",
        started.id
    ))?;
    started.partner_wait.as_ref().map_or(Ok(()), |wait| {
        output.line(&format!(
            "The new root is published for {} before it is activated, so that federated trust domains can fetch it.",
            visible(wait)
        ))
    })
}

/// Runs `carrack ca rotate --force-activate`, and reports the parties that the rotation no longer waits for.
async fn force_activate(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let rotation = fetch_current_rotation(client).await?;
    send_action(rotation.id, "force", client, output).await?;

    if output.format() == Format::Json {
        rotation.cut_off_if_forced.iter().for_each(|party| output.note(&format!("cut off: {party}")));
        return Ok(());
    }

    // Omit the entries with advice that no longer applies.
    let waits = rotation.wait_details.iter();
    for wait in waits.filter(|wait| !matches!(wait.kind, WaitKind::OperatorDecision | WaitKind::Mesh)) {
        output.line(&format!("  not waited for: {}", visible(&wait.message)))?;
    }
    for party in &rotation.cut_off_if_forced {
        output.line(&format!("  cut off: {}", visible(party)))?;
    }
    Ok(())
}

/// Runs `carrack ca rotate --server-ca`, which rotates the CA that signs this datacenter's server certificates.
async fn rotate_server_ca(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let rotated = client.send(endpoints::ROTATE_SERVER_CA.with_body(&ServerCaRotationRequest::default())).await?;

    match output.format() {
        Format::Json => output.json(&rotated),
        Format::Table if let Some(warning) = &rotated.warning => output.line(&format!(
            "The server CA of this datacenter has the root {}.\nwarning: {}",
            visible(&rotated.root),
            visible(warning)
        )),
        Format::Table if !rotated.is_new => output.line(&format!(
            "The server CA of this datacenter was not rotated, because its root {} is less than ten minutes old. \
             Rotations are rate limited because a client's copy of server-ca.pem stays usable for only two of \
             them.",
            visible(&rotated.root)
        )),
        Format::Table => output.line(&format!(
            "The server CA of this datacenter has the root {} now. Servers renew their certificates under it and \
             also present a certificate cross-signed by the retired root. Existing copies of server-ca.pem and join \
             tokens keep working until the retired root's original expiry.",
            visible(&rotated.root)
        )),
    }
}

/// Prints the warnings in the server's plan of a change.
pub(super) fn print_warnings(warnings: &Warnings, output: &mut Output<'_>) -> Result<(), CliError> {
    if !warnings.messages.is_empty() {
        output.line("\nWarnings:")?;
    }
    warnings.messages.iter().try_for_each(|warning| output.line(&format!("  {}", visible(warning))))
}

/// Prints the warnings about a change that was applied. Those about meshes are printed from the CA status.
pub(super) fn note_warnings(warnings: &[Warning], output: &mut Output<'_>) {
    for warning in warnings.iter().filter(|warning| warning.code != WarningCode::MeshTrustAnchors) {
        output.note(&warning.message);
    }
}

/// Fails if a root with this key type needs confirmation, and the user did not pass `--yes`.
pub(super) fn require_confirmation(kind: Option<KeyKind>, yes: bool) -> Result<(), CliError> {
    let Some(warning) = kind.and_then(Warning::for_root_key).filter(|_| !yes) else { return Ok(()) };
    let advice = "pass --yes if all of your proxies and clients support this key type, or choose another one";
    Err(CliError::usage(warning.message, advice))
}

/// Returns the name of the primary datacenter, or `None` if the client is connected to the primary.
pub(crate) async fn primary(client: &Client) -> Result<Option<String>, CliError> {
    let status = fetch(client).await?;
    Ok((!status.is_primary()).then_some(status.value.primary))
}

/// Prints a note if a rotation is in progress. Called after a change that may have started one.
pub(crate) async fn print_rotation_in_progress(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return Ok(());
    }

    let status = fetch_from_primary(client).await?;
    let Some(rotation) = status.value.rotation else { return Ok(()) };
    rotation.mesh_warnings.iter().for_each(|warning| output.note(warning));
    output.line(&format!(
        "\nRotation {} is in progress ({}). Monitor it with `carrack ca status --watch`.",
        rotation.id,
        visible(&rotation.cause)
    ))
}

async fn fetch_current_rotation(client: &Client) -> Result<RotationEntry, CliError> {
    let status = fetch_from_primary(client).await?;
    status.value.rotation.ok_or_else(|| CliError::Usage {
        what: "no rotation is in progress".into(),
        next: "`carrack ca status` shows the most recent rotation; `carrack ca rotate` starts a new one".into(),
    })
}

async fn control(id: u64, action: &str, client: &Client) -> Result<(), CliError> {
    let body = RotationControlRequest { action: Some(action.into()) };
    client.send(endpoints::CONTROL_ROTATION.with_body(&body).variable(id)).await.map(drop)
}

async fn send_action(id: u64, action: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    control(id, action, client).await?;

    match (output.format(), action) {
        (Format::Json, _) => output.json(&json!({ "ID": id, "Action": action })),
        (_, "pause") => output.line(&format!(
            "Rotation {id} is paused before activating the new root. Run `carrack ca resume` to continue."
        )),
        (_, "force") => output.line(&format!(
            "Rotation {id} will activate the new root without waiting for servers and agents that do not have it yet."
        )),
        (_, SKIP_PARTNER_WAIT) => output.line(&format!("Rotation {id} no longer waits for federated trust domains.")),
        _ => output.line(&format!("Rotation {id} continues.")),
    }
}

/// Runs `carrack ca pause`, which pauses the root rotation before it activates the new root.
pub(crate) async fn pause(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    send_action(fetch_current_rotation(client).await?.id, "pause", client, output).await
}

/// Runs `carrack ca resume`, which resumes a paused root rotation.
pub(crate) async fn resume(skip_partner_wait: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let rotation = fetch_current_rotation(client).await?;
    // A rotation that is not paused may finish as soon as its wait is skipped, so only a paused one is resumed.
    if skip_partner_wait && !rotation.paused {
        return send_action(rotation.id, SKIP_PARTNER_WAIT, client, output).await;
    }

    if skip_partner_wait {
        control(rotation.id, SKIP_PARTNER_WAIT, client).await?;
    }
    send_action(rotation.id, "resume", client, output).await?;

    if !rotation.resume_confirms_anchors {
        return Ok(());
    }
    let confirmed = "This confirms that every Linkerd pod has the current trust bundle as its trust anchors.";
    if output.format() == Format::Json {
        output.note(confirmed);
        return Ok(());
    }
    output.line(confirmed)
}

/// Prints what the rotation in progress means for Linkerd and Istio. Called after a change that may have started one.
pub(super) async fn note_mesh_warnings(client: &Client, output: &mut Output<'_>) {
    // The change has succeeded, so a failure to read the status must not fail the command.
    match fetch_from_primary(client).await {
        Ok(status) => {
            for warning in status.rotation.iter().flat_map(|rotation| &rotation.mesh_warnings) {
                output.note(warning);
            }
        }
        Err(error) => output.note(&format!("run `carrack ca status` to see what the rotation waits for: {error}")),
    }
}

/// Returns the steps that the operator must still take after revoking an issuer.
pub(crate) async fn required_actions(client: &Client) -> Vec<String> {
    // The revocation has succeeded, so a failure to read the status must not fail the command.
    match fetch(client).await {
        Ok(status) => action_lines(&status, false),
        Err(error) => {
            vec![format!("Run `carrack ca status` for the remaining steps. Failed to read the CA status: {error}")]
        }
    }
}

/// Runs `carrack ca schedule`, which sets the period of automatic root rotation.
pub(crate) async fn schedule(period: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let is_disabled = matches!(period.trim().to_lowercase().as_str(), "off" | "none" | "never" | "")
        || duration::parse_request(period).is_some_and(|period| period.is_zero());
    let period = if is_disabled { "" } else { period };

    let body = ScheduleRequest { rotation_period: Some(period).into() };
    client.send(endpoints::SCHEDULE_ROTATION.with_body(&body)).await?;

    match (output.format(), period) {
        (Format::Json, _) => output.json(&json!({ "RotationPeriod": period })),
        (_, "") => output.line("Automatic rotation is disabled. Only an operator rotates the root."),
        (_, period) => {
            let status = fetch_from_primary(client).await?;
            output.line(&describe_schedule(period, status.schedule_held.as_deref()))
        }
    }
}

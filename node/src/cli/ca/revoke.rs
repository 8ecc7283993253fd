//! `carrack ca taint`, and `carrack ca revoke` for a root, a server or a datacenter.

use std::time::Duration;

use carrack_authority::text::{error_text::counted, redacted::Redacted};
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    ca::{DatacenterRevocationRequest, RetiredRootRequest, ServerCaRotationRequest, ServerRevocationRequest, WaitKind},
    endpoints,
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::confirmation::{Change, Confirmation};
use crate::cli::ca::{
    rotation::required_actions,
    rotation_status::{action_lines, fetch, fetch_from_primary},
};

/// Time after which a rotation is reported as blocked. If all servers and agents are reachable, a rotation activates
/// its root sooner.
const BLOCKED_AFTER: Duration = Duration::from_secs(15);
/// Interval between polls of the rotation.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `carrack ca taint`, which marks a retired root so that agents immediately renew the certificates under it.
pub(super) async fn taint(root: &str, reason: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let body = RetiredRootRequest { root_id: Some(root.into()), reason: reason.into(), force: false };
    client.send(endpoints::TAINT_ROOT.with_body(&body)).await?;
    let confirmation = Confirmation::wait(Change::Taint, client).await;
    if output.format() == Format::Json {
        return output.json(&confirmation.added_to(json!({ "Tainted": root })));
    }

    let root = visible(root);
    let scope = confirmation.scope();
    output.line(&format!(
        "The root {root} is tainted {scope}, and agents renew the certificates under it immediately. It stays \
         trusted until you run `carrack ca revoke --root {root}`."
    ))?;
    confirmation.print(output)
}

/// Runs `carrack ca revoke --root`, which revokes a retired root in every datacenter.
pub(super) async fn revoke_root(
    root: &str,
    reason: &str,
    force: bool,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let body = RetiredRootRequest { root_id: Some(root.into()), reason: reason.into(), force };
    client.send(endpoints::REVOKE_ROOT.with_body(&body)).await?;
    let confirmation = Confirmation::wait(Change::RootRevocation, client).await;

    match fetch_from_primary(client).await {
        Ok(status) => {
            let lines = action_lines(&status, false);
            lines.iter().filter(|line| !line.is_empty()).for_each(|line| output.note(line));
        }
        Err(_) => output.note(
            "the primary did not report whether a root in the trust bundle cross-signed the revoked root. Verifiers \
             accept the revoked root until you also revoke every older root that `carrack ca status` lists",
        ),
    }

    if output.format() == Format::Json {
        return output.json(&confirmation.added_to(json!({ "Revoked": root })));
    }
    output.line(&format!("The root {} is removed from the trust bundle {}.", visible(root), confirmation.scope()))?;
    confirmation.print(output)
}

/// Runs `carrack ca revoke --datacenter`, which revokes a secondary's issuers, removes it, and replaces their roots.
pub(super) async fn revoke_datacenter(
    name: &str,
    reason: &str,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let printed_warning = fetch(client).await?.value.compromise_warning;
    printed_warning.iter().for_each(|warning| output.note(warning));

    let body = DatacenterRevocationRequest { datacenter: Some(name.into()), reason: reason.into() };
    let revoked = client.send(endpoints::REVOKE_DATACENTER.with_body(&body)).await?;
    revoked
        .warnings
        .iter()
        .filter(|warning| Some(*warning) != printed_warning.as_ref())
        .for_each(|warning| output.note(warning));

    let confirmation = Confirmation::wait(Change::IssuerRevocation, client).await;
    if output.format() == Format::Json {
        return output.json(&confirmation.added_to(&revoked));
    }

    let issuers = counted(revoked.issuers.len() as u64, "issuer");
    output.line(&format!(
        "Revoked {}: {issuers} of the removed datacenter {}.",
        confirmation.scope(),
        visible(name)
    ))?;
    confirmation.print(output)?;

    if revoked.roots.is_empty() {
        return output.line("No recorded issuer of the datacenter is under a trusted root. Check `carrack status`.");
    }
    output.line(&format!(
        "Verifiers may accept the datacenter's certificates until the leader has removed these roots from the trust \
         bundle: {}. An active root is replaced without cross-signing, so TLS peers without an agent must fetch the \
         trust bundle. The response is complete when `carrack status` reports no problem.",
        visible(&Vec::from_iter(revoked.roots.iter().cloned()).join(", "))
    ))?;
    revoked.waits.iter().try_for_each(|wait| output.line(&format!("  {}", visible(wait))))?;
    required_actions(client).await.iter().try_for_each(|line| output.line(line))
}

/// `carrack ca revoke --server`: revokes the server's issuers, removes the server if it belongs to this datacenter, and
/// rotates the root.
pub(super) async fn revoke_server(
    server: &str,
    reason: &str,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let status = fetch(client).await?;
    status.compromise_warning.iter().for_each(|warning| output.note(warning));

    let (datacenter, name_or_id) = server.split_once('/').unwrap_or((&status.datacenter, server));
    let is_local_datacenter = datacenter == status.datacenter;
    let reported = status.compromised_servers.iter().find(|compromised| {
        compromised.datacenter == datacenter
            && (compromised.node_name.as_deref() == Some(name_or_id) || compromised.node.to_string() == name_or_id)
    });
    let node = match reported {
        // The server may already have been removed, so that the member list no longer has its name.
        Some(server) => Some(server.node),
        None if is_local_datacenter => resolve_node_id(name_or_id, client).await?,
        None => name_or_id.parse().ok(),
    };

    let body = ServerRevocationRequest {
        datacenter: Some(datacenter.into()),
        node: node.unwrap_or_default(),
        node_name: node.is_none().then(|| name_or_id.into()),
        reason: reason.into(),
    };
    let revoke = async || {
        client.send(endpoints::REVOKE_SERVER.with_body(&body)).await.map_err(|error| match error {
            CliError::Refused { status: 404, .. } if node.is_none() && is_local_datacenter => {
                unknown_server_error(datacenter)
            }
            error => error,
        })
    };
    let mut revoked = revoke().await?;
    let new_warnings = revoked.warnings.iter().filter(|warning| Some(*warning) != status.compromise_warning.as_ref());
    new_warnings.for_each(|warning| output.note(warning));

    let node = revoked.node;
    let issuer_count = revoked.issuers.len();
    let mut removal = Ok(());
    if revoked.is_member && is_local_datacenter {
        removal = client.send_raw(endpoints::REMOVE_MEMBER.request().variable(node)).await.map(drop);
        if removal.is_ok() {
            revoked = revoke().await?;
        }
    }

    // The compromised server could also decrypt the server CA's key and impersonate any server, so rotate that CA too.
    let ca_rotation = if is_local_datacenter && !revoked.is_member {
        let body = ServerCaRotationRequest { removed_node: node };
        Some(client.send(endpoints::ROTATE_SERVER_CA.with_body(&body)).await)
    } else {
        None
    };

    let confirmation = Confirmation::wait(Change::IssuerRevocation, client).await;
    if output.format() == Format::Json {
        output.json(&confirmation.added_to(&revoked))?;
        removal?;
        return ca_rotation.transpose().map(drop);
    }

    output.line(&format!(
        "Revoked {}: {} of server {node} in datacenter {}.",
        confirmation.scope(),
        counted(issuer_count as u64, "issuer"),
        visible(datacenter)
    ))?;
    confirmation.print(output)?;

    match &ca_rotation {
        Some(Ok(_)) => print_server_ca_steps(client, output).await?,
        Some(Err(error)) => output.line(&format!(
            "Failed to rotate the server CA, which still uses a root key that the compromised server had: {error}"
        ))?,
        None if !is_local_datacenter => output.line(&format!(
            "The compromised server also had the key of its datacenter's server CA. The leader of datacenter {} \
             removes the server, rotates that CA and disables its join secret.",
            visible(datacenter)
        ))?,
        None => {}
    }

    match revoked.rotation {
        Some(id) => {
            let exposure = if revoked.had_provider_credentials {
                "in the same CA provider, so you must replace the provider's credentials and then rotate again"
            } else {
                "whose key the compromised server never had"
            };

            output.line(&format!(
                "Rotation {id} moves the workloads to a new root {exposure}. It is not cross-signed, so TLS peers without an agent \
                 must fetch the trust bundle (`carrack ca roots --pem`)."
            ))?;
            print_rotation_blockers(id, client, output).await
        }
        None if !revoked.waits.is_empty() => {
            output.line(
                "An attacker who controls the server can still sign certificates under a root in the trust bundle. \
                 The leader will replace that root automatically, but is waiting for the following:",
            )?;
            revoked.waits.iter().try_for_each(|wait| output.line(&format!("  {}", visible(wait))))?;
            output.line(
                "`carrack ca status` shows the progress. The new root will not be cross-signed, so TLS peers \
                 without an agent must fetch the trust bundle.",
            )
        }
        None if !revoked.is_member && revoked.had_provider_credentials => output.line(
            "The compromised server has been removed, but its provider credentials could sign under a trusted root.",
        ),
        None if !revoked.is_member && !revoked.warnings.is_empty() => {
            output.line("The compromised server has been removed, and no rotation was started. Follow the warnings.")
        }
        None if !revoked.is_member => output.line(
            "The compromised server has been removed and has no key under the active root. No further action is \
             needed.",
        ),
        None => output.line(&format!(
            "The server is still a member of its datacenter and would request another issuer. Remove it there with \
             `carrack members remove {node}`, then run this command again to rotate the root."
        )),
    }?;

    required_actions(client).await.iter().try_for_each(|line| output.line(line))?;
    removal?;
    ca_rotation.transpose().map(drop)
}

async fn print_server_ca_steps(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    output.line(
        "The servers' own CA is replaced. Its stolen key can still impersonate them to an HTTPS client with an old copy \
         of server-ca.pem, so copy that file again from a server's data directory. Agents need no action.",
    )?;

    // If the list cannot be read, the operator must check it.
    let tokens = client.send(endpoints::LIST_UNUSED_TOKENS.request()).await;
    if tokens.is_ok_and(|tokens| tokens.is_empty()) {
        return Ok(());
    }
    output.line("Unused join tokens still trust the old key, so delete them: see `carrack token list`.")
}

/// Prints what blocks the new rotation and the consequences of skipping the wait.
/// After a server is compromised, the operator must be able to decide immediately.
async fn print_rotation_blockers(id: u64, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let deadline = Instant::now() + BLOCKED_AFTER;
    let rotation = loop {
        let status = fetch_from_primary(client).await?;
        let waiting = status.value.rotation.filter(|rotation| rotation.id == id && rotation.activated_at.is_none());
        match waiting {
            None => return Ok(()),
            Some(rotation) if Instant::now() >= deadline => break rotation,
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    };

    // An emergency stops waiting for agents and CRL subscribers automatically, and the causes name them.
    let waits = &rotation.wait_details;
    if waits.iter().all(|wait| matches!(wait.kind, WaitKind::Agents | WaitKind::Crls)) {
        return Ok(());
    }

    output.line(
        "Until the new root is active, certificates are still issued under the compromised root. The rotation is \
         waiting for the following:",
    )?;
    rotation.waits.iter().try_for_each(|wait| output.line(&format!("  {}", visible(wait))))?;

    output.line(
        "If you cannot wait, `carrack ca rotate --force-activate` activates the new root, with these consequences:",
    )?;
    if rotation.cut_off_if_forced.is_empty() {
        return output.line("  no agent or datacenter would lose its connections");
    }
    rotation.cut_off_if_forced.iter().try_for_each(|party| output.line(&format!("  {}", visible(party))))
}

/// Resolves a server name or numeric ID to a node ID. Returns `None` if `text` is neither, although it may be the name
/// of a removed server.
async fn resolve_node_id(text: &str, client: &Client) -> Result<Option<u64>, CliError> {
    let members = client.send(endpoints::LIST_MEMBERS.request()).await?;
    let member = members.iter().find(|member| member.node_name == text);
    Ok(member.map(|member| member.node_id).or_else(|| text.parse().ok()))
}

fn unknown_server_error(datacenter: &str) -> CliError {
    CliError::Usage {
        what: format!("no server in datacenter {} has this name or ID", Redacted::new(datacenter)),
        next: "run `carrack members list` in that datacenter to see the IDs".into(),
    }
}

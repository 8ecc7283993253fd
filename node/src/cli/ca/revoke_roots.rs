//! `carrack ca revoke --compromised-roots`, and the plan for the removal of roots.

use std::time::Duration;

use carrack_authority::text::error_text::counted;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    ca::{RootRevocation, RootRevocations, RootRevocationsRequest},
    endpoints::REVOKE_ROOTS,
};
use tokio::time::{Instant, sleep};

use super::{
    confirmation::{Change, Confirmation},
    rotation_status::{action_lines, fetch_draining, name_format, unattended_lines, without_reported_holders},
};
use crate::cli::causes;

/// Covers an emergency rotation, the renewals and the reloads.
const WAIT_MAX: Duration = Duration::from_secs(90);
/// The time for a host that has just been started to reconnect, and for its datacenter to report that.
const WAIT_MIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(
    request: &RootRevocationsRequest,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if request.plan {
        return plan(request, client, output).await;
    }

    let result = revoke_when_unused(request, client, output).await?;
    let confirmation = Confirmation::wait(Change::RootRevocation, client).await;
    let remaining = result.roots.iter().filter(|root| !root.revoked).count();

    if output.format() == Format::Json {
        output.json(&confirmation.added_to(&result))?;
    } else {
        result.roots.iter().try_for_each(|root| output.line(&describe(root, "is removed")))?;
        if remaining == 0 {
            output.line(&format!("All compromised roots are removed {}.", confirmation.scope()))?;
        }

        if remaining < result.roots.len() {
            confirmation.print(output)?;
        }
        print_remaining_steps(remaining > 0, client, output).await?;
    }

    if remaining == 0 {
        return Ok(());
    }
    let text = format!(
        "the trust bundle still has {}. Take the steps that `carrack ca status` shows, and run this command again. As \
         a last resort, --force removes a retired root, and has its certificates rejected until they are renewed",
        counted(remaining as u64, "compromised root")
    );
    Err(CliError::Pending { text })
}

async fn plan(request: &RootRevocationsRequest, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let plan = client.send(REVOKE_ROOTS.with_body(request)).await?;
    if output.format() == Format::Json {
        return output.json(&plan);
    }
    if plan.roots.is_empty() {
        return output.line("The trust bundle has no compromised root.");
    }

    plan.roots.iter().try_for_each(|root| output.line(&describe(root, "would be removed")))?;
    if plan.roots.iter().any(|root| root.blocker.is_some()) {
        print_remaining_steps(true, client, output).await?;
    }
    Ok(())
}

/// Repeats the request while the remaining roots are draining. The result includes the roots that the leader has removed
/// in the meantime.
async fn revoke_when_unused(
    request: &RootRevocationsRequest,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<RootRevocations, CliError> {
    let started = Instant::now();
    let mut earlier: Vec<RootRevocation> = Vec::new();

    loop {
        let mut result = client.send(REVOKE_ROOTS.with_body(request)).await?.value;
        let is_first = earlier.is_empty();

        earlier.retain(|known| result.roots.iter().all(|root| root.root_id != known.root_id));
        let removed = earlier.into_iter().map(|root| match root.blocker {
            Some(_) => RootRevocation { revoked: true, blocker: None, in_use_count: 0, ..root },
            None => root,
        });
        result.roots = removed.chain(result.roots).collect();

        let limit = if result.waiting { WAIT_MAX } else { WAIT_MIN };
        let Some(blocker) = result.roots.iter().find_map(|root| root.blocker.as_ref()) else { return Ok(result) };
        if started.elapsed() >= limit {
            return Ok(result);
        }

        if is_first {
            output.note(&format!("a root cannot be removed yet: {}", visible(blocker)));
        }
        earlier = result.roots;
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(root: &RootRevocation, removal: &str) -> String {
    let id = visible(&root.root_id);
    let mut line = match &root.blocker {
        Some(blocker) => format!("Root {id} cannot be removed yet: {}.", visible(blocker)),
        None if root.in_use_count > 0 => {
            format!("Root {id} {removal}, with {} in use.", counted(root.in_use_count, "certificate"))
        }
        None => format!("Root {id} {removal}."),
    };

    if !root.gone_holders.is_empty() {
        let hosts = visible(&root.gone_holders.join(", "));
        line.push_str(&format!(" Its removal cuts off these hosts, which were dismissed as gone: {hosts}."));
    }
    line
}

async fn print_remaining_steps(is_blocked: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    // The removal has succeeded, so a failure to read the status must not fail the command.
    let status = match fetch_draining(client).await {
        Ok(status) => status,
        Err(error) => return output.line(&format!("Run `carrack status` for the remaining steps: {error}")),
    };

    let mut lines = Vec::new();
    if is_blocked {
        let names = name_format(&status, client).await;
        let roots = status.retired_roots().map(|root| without_reported_holders(&status, root));
        lines.extend(roots.flat_map(|root| unattended_lines(&root, names)));
    }

    lines.extend(action_lines(&status, causes::is_wide(output)));
    lines.iter().try_for_each(|line| output.line(line))
}

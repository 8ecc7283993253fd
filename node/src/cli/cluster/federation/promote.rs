//! `carrack federation promote`: makes a secondary datacenter the primary.

use std::{path::PathBuf, time::Duration};

use carrack_authority::time::Timestamp;
use carrack_base::keys::aws_lc::AwsLcKeyFactory;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};
use carrack_client::{
    Response,
    backup::{PromotionRequest, PromotionResponse},
    endpoints::PROMOTE_DATACENTER,
};
use carrack_ports::error_chain::describe;
use carrack_server::backup::recover::UnlockedBackup;
use serde_json::json;
use time::OffsetDateTime;
use tokio::time::{Instant, sleep};

use super::auth_methods::{self, CopyMode};
use crate::cli::{
    ca::{restore_key, rotation::required_actions},
    cluster::snapshot::unlock,
};

/// How long the command waits for the other secondaries. A dead one must not block the promotion.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(20);
/// The audit log records every poll.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The arguments of `carrack federation promote`.
#[derive(Clone, Debug, clap::Args)]
pub struct PromoteArguments {
    /// Dry run: show what the promotion would do
    #[arg(long)]
    plan: bool,
    /// Backup of the lost primary that contains the key of the active root, or the settings of its CA provider. Without
    /// it, the root is replaced. A directory of scheduled backups selects that primary's newest
    #[arg(long, value_name = "FILE", requires = "recovery_key")]
    snapshot: Option<PathBuf>,
    /// age key file of a recovery recipient of that backup
    #[arg(long, value_name = "FILE", requires = "snapshot")]
    recovery_key: Option<PathBuf>,
    /// Also copy the auth methods and binding rules from that backup, except for names that already exist here
    #[arg(long, requires = "snapshot")]
    auth_methods: bool,
    /// If the root must be replaced, pause that rotation before this step until you run `carrack ca resume`. Use it
    /// while workloads of the lost primary are still running
    #[arg(long, value_name = "STEP", value_parser = ["activate"])]
    pause_before: Option<String>,
    /// Promote this datacenter although the primary has forbidden that. The old primary is not fenced, and keeps
    /// issuing if it returns
    #[arg(long)]
    without_fencing: bool,
}

impl PromoteArguments {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let mut response = read_promotion(client, self.without_fencing).await?;
        let plan = response.value.clone();

        let backup = self.snapshot.as_deref().zip(self.recovery_key.as_deref());
        let primary_id = Some(plan.former_primary_cluster_id.as_str()).filter(|id| !id.is_empty());
        let backup = backup.map(|(path, recovery_key)| unlock(path, recovery_key, primary_id, output)).transpose()?;
        let is_from_former_primary =
            |backup: &UnlockedBackup| backup.head.cluster.to_string() == plan.former_primary_cluster_id;
        if self.auth_methods && !backup.as_ref().is_some_and(is_from_former_primary) {
            let message =
                format!("the backup is not of the former primary `{}` of this federation", plan.former_primary);
            return Err(CliError::usage(message, "use a backup of that datacenter, or remove --auth-methods"));
        }

        if !plan.promoted {
            let key = backup.as_ref().map(|backup| root_key(backup, &plan.root_id)).transpose()?;
            let request = PromotionRequest {
                plan: self.plan,
                private_key: key.flatten(),
                pause_before: self.pause_before.clone(),
                without_fencing: self.without_fencing,
                certificate: None,
            };
            response = client.send(PROMOTE_DATACENTER.with_body(&request)).await?;
        }

        let can_certify = backup.as_ref().is_some_and(|backup| has_succession_key(backup, &response));
        if let Some(backup) = &backup {
            if !response.has_root_key && !self.plan {
                response = restore_key(client, backup, &response, output).await?;
            }
            // A plan does not test the CA provider's settings in the backup.
            let has_root_key = self.plan && restore_key::request(backup, &response.root_id).is_some();
            response.value.has_root_key |= has_root_key;

            // A secondary may know of an activation that this datacenter has missed. That root's key must be here
            // before the secondary follows, or the root is replaced.
            if !self.plan && !response.reattach.is_empty() {
                restore_key::restore_built_in(client, backup).await?;
            }

            if is_from_former_primary(backup) {
                let mode = match (self.auth_methods, self.plan) {
                    (false, _) => CopyMode::Suggest,
                    (true, true) => CopyMode::Plan,
                    (true, false) => CopyMode::Write,
                };
                auth_methods::copy(client, backup, mode, output).await?;
            }
            if can_certify && !self.plan {
                response = certify(client, backup, response).await?;
            }
        }

        if output.format() == Format::Json {
            let mut printed = json!(response);
            printed["HasRootKey"] = response.has_root_key.into();
            return output.json(&printed);
        }

        print(&response, &plan, output)?;
        print_secondaries(&response, can_certify, output)?;
        if self.plan {
            return if response.promoted { output.line("Nothing was changed.") } else { Ok(()) };
        }
        required_actions(client).await.iter().try_for_each(|line| output.line(line))
    }
}

/// Returns the private key of the root `id` from the backup, or `None` if a CA provider in the backup holds it.
fn root_key(backup: &UnlockedBackup, id: &str) -> Result<Option<String>, CliError> {
    Ok(restore_key::request(backup, id).ok_or_else(|| missing_key(backup, id))?.private_key)
}

/// Returns the committed promotion, or a plan if there is none.
async fn read_promotion(client: &Client, without_fencing: bool) -> Result<Response<PromotionResponse>, CliError> {
    let request = PromotionRequest { plan: true, without_fencing, ..PromotionRequest::default() };
    client.send(PROMOTE_DATACENTER.with_body(&request)).await
}

/// Supplies the active root's key to the promoted datacenter, and returns the new description of the promotion.
async fn restore_key(
    client: &Client,
    backup: &UnlockedBackup,
    promotion: &PromotionResponse,
    output: &mut Output<'_>,
) -> Result<Response<PromotionResponse>, CliError> {
    let restored = restore_key::restore(client, backup, &promotion.root_id).await;
    if !matches!(restored, Ok(true)) {
        output.note(&format!("{} is the primary, but does not have the root's key yet", promotion.datacenter));
    }
    if !restored? {
        return Err(missing_key(backup, &promotion.root_id));
    }

    read_promotion(client, false).await
}

/// Returns whether the backup has the key that the secondaries accept for a certificate of the promotion.
fn has_succession_key(backup: &UnlockedBackup, promotion: &PromotionResponse) -> bool {
    let Some(key) = backup.state.roots().succession_key() else { return false };
    promotion.succession_key_sha256 == Some(key.certificate.digest().to_string())
}

/// Certifies the promotion, and waits briefly for the other secondaries to follow it.
async fn certify(
    client: &Client,
    backup: &UnlockedBackup,
    mut promotion: Response<PromotionResponse>,
) -> Result<Response<PromotionResponse>, CliError> {
    if let Some(epoch) = promotion.epoch.as_ref().filter(|_| !promotion.reattach.is_empty()) {
        let now = Timestamp::from_date_time(OffsetDateTime::now_utc());
        let certificate = backup.certify_promotion(epoch, now, &AwsLcKeyFactory).map_err(|error| {
            let message = format!("the promotion is complete, but the backup cannot certify it: {}", describe(&*error));
            CliError::usage(message, "reattach the other secondaries with tokens (docs/runbooks/reattach.md)")
        })?;

        let request = PromotionRequest { certificate, ..PromotionRequest::default() };
        promotion = client.send(PROMOTE_DATACENTER.with_body(&request)).await?;
    }

    let started_at = Instant::now();
    while !promotion.reattach.is_empty() && started_at.elapsed() < FOLLOW_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        promotion = read_promotion(client, false).await?;
    }
    Ok(promotion)
}

fn missing_key(backup: &UnlockedBackup, id: &str) -> CliError {
    let datacenter = &backup.head.datacenter;
    let cluster = backup.head.cluster;
    CliError::usage(
        format!(
            "the backup of datacenter {datacenter} (cluster {cluster}) does not contain the key of the active root {id}"
        ),
        "use a backup of this federation's primary from after the last rotation, or promote without --snapshot",
    )
}

fn print(response: &PromotionResponse, plan: &PromotionResponse, output: &mut Output<'_>) -> Result<(), CliError> {
    let PromotionResponse { datacenter, former_primary, promoted, root_id, has_root_key, rotation, .. } = response;

    output.line(&if *promoted {
        format!("Datacenter {datacenter} is now the primary, and has replaced {former_primary}.")
    } else {
        format!("Datacenter {datacenter} would replace {former_primary} as the primary. Nothing was changed.")
    })?;

    if response.primary_reachable {
        output.line(&format!("- {former_primary} is reachable. Stop its servers before the promotion."))?;
    }
    if let Some(time) = &plan.last_contact {
        output.line(&format!("- The last contact with {former_primary} was at {time}."))?;
    }
    if let Some(time) = &plan.replicated_until {
        output.line(&format!("- Changes in {former_primary} after {time} may be missing."))?;
    }

    output.line(&match (has_root_key, rotation) {
        (true, _) => format!("- The root {root_id} stays active, and {datacenter} has its key."),
        (false, Some(rotation)) => format!(
            "- The key of root {root_id} is lost. Rotation {rotation} replaces that root without cross-signing, after \
             every datacenter has the new root. TLS peers without an agent need the new trust bundle."
        ),
        (false, None) => format!(
            "- The key of root {root_id} is lost, so that root must be replaced without cross-signing. After the \
             promotion, `carrack status` shows whether you need to start that rotation."
        ),
    })?;

    if response.paused && !has_root_key {
        output.line(&format!(
            "- The rotation pauses before it activates the new root. Run `carrack ca resume` once the workloads of \
             {former_primary} have that root or have stopped."
        ))?;
    }
    for loss in &plan.lost {
        output.line(&format!("- Not replicated: {loss}."))?;
    }
    for warning in &response.warnings.messages {
        output.line(&format!("- Warning: {warning}"))?;
    }
    Ok(())
}

/// Prints what each secondary needs that does not replicate from the promoted datacenter yet.
fn print_secondaries(response: &PromotionResponse, can_certify: bool, output: &mut Output<'_>) -> Result<(), CliError> {
    let datacenter = &response.datacenter;

    for name in &response.reattach {
        let with_token = format!(
            "run `carrack federation token --datacenter {name}` in {datacenter}, and restart one server of {name} with \
             `--join-primary TOKEN`"
        );

        output.line(&match &response.certified_until {
            Some(expiry) => format!(
                "- {name} has not followed yet. It does so automatically if it reaches {datacenter} before {expiry}. \
                 Otherwise {with_token}."
            ),
            None if can_certify => format!("- {name} follows {datacenter} automatically."),
            None => format!("- Reattach {name}: {with_token}."),
        })?;
    }
    Ok(())
}

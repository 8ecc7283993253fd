//! `carrack federation switchover`: moves the primary role to a secondary. Every step is idempotent and the servers
//! record the progress, so the command resumes by requesting all steps again.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_authority::recovery::switchover::SwitchoverPhase;
use carrack_cli::{
    client::{BACKUP_TIMEOUT, Client},
    error::CliError,
    files,
    output::{Format, Merged, Output},
};
use carrack_client::{
    Request,
    endpoints::{READ_SWITCHOVER, SAVE_BACKUP, STEP_SWITCHOVER_PRIMARY, STEP_SWITCHOVER_TARGET},
    error_reason::ErrorReason,
    switchover::{
        PrimaryStep, PrimaryStepRequest, SwitchoverStatus, SwitchoverStepResponse, TargetStep, TargetStepRequest,
    },
};
use carrack_server::backup::{ARCHIVE_BYTES_MAX, recover::UnlockedBackup};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::auth_methods::{self, CopyMode};
use crate::cli::{
    ca::restore_key,
    cluster::snapshot::{unlock, unlock_archive},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `carrack federation switchover`.
#[derive(Clone, Debug, clap::Args)]
pub struct SwitchoverArguments {
    /// Name of the secondary that becomes the primary. The command must contact one of its servers
    #[arg(long, value_name = "NAME", required_unless_present = "abandon")]
    to: Option<String>,
    /// age key file of a recovery recipient of the current primary
    #[arg(long, value_name = "FILE", required_unless_present = "abandon")]
    recovery_key: Option<PathBuf>,
    /// Backup of the current primary, or a directory of its scheduled backups; default: save a new backup in the
    /// working directory
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
    /// Dry run: check both datacenters and the backup, and list what does not move
    #[arg(long)]
    plan: bool,
    /// Also copy the old primary's auth methods and binding rules, except for names that already exist here. This also
    /// works after the switchover
    #[arg(long, conflicts_with = "abandon")]
    auth_methods: bool,
    /// Cancel an unfinished switchover, and lift the freeze of global writes. After the fencing, this needs
    /// a target that is reachable and not promoted yet
    #[arg(long, conflicts_with = "plan")]
    abandon: bool,
    /// How long to wait for each step
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = carrack_authority::text::duration::parse)]
    timeout: Duration,
}

impl SwitchoverArguments {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let status = client.send(READ_SWITCHOVER.request()).await?.value;
        let Some((to, recovery_key)) = self.to.as_ref().zip(self.recovery_key.as_deref()).filter(|_| !self.abandon)
        else {
            return abandon(client, &status, output).await;
        };
        if !to.eq_ignore_ascii_case(&status.datacenter) {
            let message = format!("the server at {} is in `{}`, not in `{to}`", client.address(), status.datacenter);
            return Err(CliError::usage(message, "pass the address of a server of the new primary with --http-addr"));
        }

        let mut plan = SwitchoverStepResponse::default();
        if let Some(from) = old_primary(&status)? {
            let backup = self.open_backup(client, &status, from, recovery_key, output).await?;
            let steps = Steps { client, status: &status, from, backup, timeout: self.timeout };

            plan = steps.plan(self.auth_methods, output).await?;
            if !self.plan {
                steps.perform(output).await.inspect_err(|_| {
                    output.note("repeat the command to continue, or add --abandon to keep the old primary");
                })?;
            }
            self.copy_auth_methods(client, &steps.backup, output).await?;
        } else if let Some(from) = status.from.as_deref().filter(|_| self.auth_methods) {
            let backup = self.open_backup(client, &status, from, recovery_key, output).await?;
            self.copy_auth_methods(client, &backup, output).await?;
        }

        let status = if self.plan { status } else { self.await_secondaries(client).await? };
        match output.format() {
            Format::Json => output.json(&Merged { base: json!({ "Primary": status.primary }), added: plan }),
            Format::Table if self.plan => {
                output.line(&format!("Nothing was changed. The primary is {}.", status.primary))
            }
            Format::Table => output.line(&format!("{to} is the primary. Take a new backup in every datacenter.")),
        }
    }

    /// Only a primary accepts an auth method for global tokens, so the copy follows the promotion.
    async fn copy_auth_methods(
        &self,
        client: &Client,
        backup: &UnlockedBackup,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        if !self.auth_methods {
            return Ok(());
        }
        if self.plan {
            return auth_methods::copy(client, backup, CopyMode::Plan, output).await;
        }

        auth_methods::copy(client, backup, CopyMode::Write, output).await.inspect_err(|_| {
            output.note("the primary role has moved; repeat the command to copy the remaining auth methods");
        })
    }

    async fn open_backup(
        &self,
        client: &Client,
        status: &SwitchoverStatus,
        from: &str,
        recovery_key: &Path,
        output: &mut Output<'_>,
    ) -> Result<UnlockedBackup, CliError> {
        let cluster_id = status.backup_cluster_id.as_deref();
        let backup = match &self.snapshot {
            Some(path) => unlock(path, recovery_key, cluster_id, output)?,
            None => self.take_backup(client, from, recovery_key, output).await?,
        };

        if cluster_id.is_some_and(|id| id != backup.head.cluster.to_string()) {
            let message = format!("the backup is of `{}` (cluster {})", backup.head.datacenter, backup.head.cluster);
            return Err(CliError::usage(message, format!("use a backup of `{from}`")));
        }
        Ok(backup)
    }

    async fn take_backup(
        &self,
        client: &Client,
        from: &str,
        recovery_key: &Path,
        output: &mut Output<'_>,
    ) -> Result<UnlockedBackup, CliError> {
        let archive = fetch_backup(client, from).await?;
        let unusable = |source| CliError::failed(format!("cannot use the backup of `{from}`"), source);
        let backup = unlock_archive(&archive, recovery_key, unusable)?;

        // If the primary is lost before the promotion, this file has the only copy of the root key.
        if !self.plan {
            let name = format!("{}-switchover-{}.snap", backup.head.datacenter, backup.head.index);
            files::write_all(Path::new("."), &[(name.clone(), &archive)])?;
            output.note(&format!("saved the backup {name}; keep it until the switchover is complete"));
        }
        Ok(backup)
    }

    async fn await_secondaries(&self, client: &Client) -> Result<SwitchoverStatus, CliError> {
        let started_at = Instant::now();

        loop {
            let status = send_with_retries(client, self.timeout, || READ_SWITCHOVER.request()).await?;
            if status.awaited.is_empty() {
                return Ok(status);
            }

            if started_at.elapsed() >= self.timeout {
                let text = format!(
                    "{} is the primary, but these datacenters do not replicate from it yet: {}. They reattach by \
                     themselves once they can reach it and the old primary; repeat the command to keep waiting",
                    status.datacenter,
                    status.awaited.join(", ")
                );
                return Err(CliError::Pending { text });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The steps of one switchover.
struct Steps<'a> {
    client: &'a Client,
    /// The target's status before the first step.
    status: &'a SwitchoverStatus,
    from: &'a str,
    backup: UnlockedBackup,
    timeout: Duration,
}

impl Steps<'_> {
    async fn plan(
        &self,
        copies_auth_methods: bool,
        output: &mut Output<'_>,
    ) -> Result<SwitchoverStepResponse, CliError> {
        if self.is_promoted() {
            return Ok(SwitchoverStepResponse::default());
        }

        let body = PrimaryStepRequest { copies_auth_methods, ..self.primary_step(PrimaryStep::Plan) };
        let plan = self.client.send(STEP_SWITCHOVER_PRIMARY.with_body(&body).query("dc", self.from)).await?.value;
        self.client.send(self.in_target(TargetStep::Plan)).await?;

        let from = self.from;
        print(output, &format!("{} can replace {from} as the primary.", self.status.datacenter))?;
        print(output, "- Root keys and provider credentials are not replicated. The backup supplies them.")?;
        print(output, &format!("- {from} keeps its agents, auth methods, local tokens and issuance log."))?;

        for loss in &plan.lost {
            print(output, &format!("- Not moved: {loss}."))?;
        }
        for warning in &plan.warnings.messages {
            print(output, &format!("- Warning: {warning}"))?;
        }
        Ok(plan)
    }

    async fn perform(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let from = self.from;
        let to = &self.status.datacenter;

        if !self.is_promoted() {
            send_with_retries(self.client, self.timeout, || self.in_primary(PrimaryStep::Freeze)).await?;
            print(output, &format!("Global writes are frozen in {from}."))?;

            send_with_retries(self.client, self.timeout, || self.in_target(TargetStep::Verify)).await?;
            print(output, &format!("{to} can sign with the root key in the backup."))?;

            send_with_retries(self.client, self.timeout, || self.in_primary(PrimaryStep::Fence)).await?;
            print(output, &format!("{to} has replicated every write, and {from} is fenced."))?;
        }

        let promotion = send_with_retries(self.client, self.timeout, || self.in_target(TargetStep::Promote)).await?;
        promotion.warnings.messages.iter().for_each(|warning| output.note(warning));
        print(output, &format!("{to} is promoted, and the root signs. Waiting for the other datacenters to reattach."))
    }

    fn is_promoted(&self) -> bool {
        self.status.primary == self.status.datacenter
    }

    fn primary_step(&self, step: PrimaryStep) -> PrimaryStepRequest {
        let to = self.status.datacenter.clone();
        PrimaryStepRequest { step, to, backup_index: self.backup.head.index, copies_auth_methods: false }
    }

    fn in_primary(&self, step: PrimaryStep) -> Request<SwitchoverStepResponse> {
        STEP_SWITCHOVER_PRIMARY.with_body(&self.primary_step(step)).query("dc", self.from)
    }

    fn in_target(&self, step: TargetStep) -> Request<SwitchoverStepResponse> {
        let roots = self.backup.state.roots().mesh().bundle();
        let keys = roots.iter().filter_map(|root| restore_key::request(&self.backup, &root.material.id.to_string()));

        STEP_SWITCHOVER_TARGET.with_body(&TargetStepRequest { step, root_keys: keys.collect() })
    }
}

/// Returns the datacenter whose root keys the target needs, or `None` if it has confirmed that the root signs.
fn old_primary(status: &SwitchoverStatus) -> Result<Option<&str>, CliError> {
    let is_in = |phase: SwitchoverPhase| status.phase.as_deref() == Some(phase.as_str());

    if is_in(SwitchoverPhase::Frozen) || is_in(SwitchoverPhase::Fenced) {
        let message = format!("a switchover from `{}` to another datacenter is in progress", status.datacenter);
        return Err(CliError::usage(message, "`carrack status` shows how to complete or abandon it"));
    }
    if status.primary != status.datacenter {
        return Ok(Some(&status.primary));
    }

    if status.phase.is_none() {
        let message = format!("`{}` is already the primary, and no switchover to it is in progress", status.datacenter);
        return Err(CliError::usage(message, "if it was promoted by hand, follow docs/runbooks/reattach.md"));
    }

    Ok(status.from.as_deref().filter(|_| is_in(SwitchoverPhase::Promoted)))
}

async fn fetch_backup(client: &Client, from: &str) -> Result<Vec<u8>, CliError> {
    let request = SAVE_BACKUP.request().query("dc", from).timeout(BACKUP_TIMEOUT).response_limit(ARCHIVE_BYTES_MAX);

    match client.send_raw(request).await {
        Err(CliError::Refused { status: 507, .. }) => {
            let advice = format!("run `carrack snapshot save` in {from}, and pass that file with --snapshot");
            Err(CliError::usage(format!("the backup of `{from}` is too large to be forwarded"), advice))
        }
        response => Ok(response?.into_bytes()),
    }
}

async fn abandon(client: &Client, status: &SwitchoverStatus, output: &mut Output<'_>) -> Result<(), CliError> {
    let body = PrimaryStepRequest { step: PrimaryStep::Abandon, ..PrimaryStepRequest::default() };
    client.send(STEP_SWITCHOVER_PRIMARY.with_body(&body).query("dc", &status.primary)).await?;

    match output.format() {
        Format::Json => output.json(&json!({ "Primary": status.primary })),
        Format::Table => output.line(&format!("{} is the primary, and accepts global writes.", status.primary)),
    }
}

/// Repeats a request during elections, outages and replication delays.
async fn send_with_retries<R: DeserializeOwned>(
    client: &Client,
    timeout: Duration,
    request: impl Fn() -> Request<R>,
) -> Result<R, CliError> {
    let started_at = Instant::now();

    loop {
        let error = match client.send(request()).await {
            Ok(response) => return Ok(response.value),
            Err(error) => error,
        };

        let is_race = matches!(error, CliError::Refused { reason: Some(ErrorReason::RevisionMismatch), .. });
        if !(error.is_outage() || is_race) || started_at.elapsed() >= timeout {
            return Err(error);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints a line of progress, unless the output is JSON.
fn print(output: &mut Output<'_>, line: &str) -> Result<(), CliError> {
    if output.format() == Format::Table {
        output.line(line)?;
    }
    output.flush()
}

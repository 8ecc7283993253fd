//! `carrack ca withdraw`: waits until an issuer's certificates are renewed, and withdraws the issuer.

use std::time::Duration;

use carrack_authority::text::error_text::counted;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    ca::{IssuerWithdrawalRequest, IssuerWithdrawalResponse},
    endpoints::{PLAN_ISSUER_WITHDRAWAL, WITHDRAW_ISSUER},
};
use clap::Args;
use tokio::time::{Instant, sleep};

use super::{
    confirmation::{Change, Confirmation},
    rotation::required_actions,
};

/// Each request has a record in the audit log.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Args)]
pub struct WithdrawArguments {
    /// ID of the issuer, as shown by `carrack status`
    #[arg(long, value_name = "ID")]
    pub issuer: String,
    /// How long to wait for the renewals and the reloads. The command then lists the remaining certificates, and fails
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = carrack_authority::text::duration::parse)]
    timeout: Duration,
    /// Withdraw the issuer immediately. Its certificates in use are rejected until they are renewed
    #[arg(long)]
    force: bool,
    /// Dry run: list the certificates that must be renewed, and the destroyed hosts that the withdrawal cuts off
    #[arg(long)]
    plan: bool,
}

impl WithdrawArguments {
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        if self.plan {
            return self.print_plan(client, output).await;
        }

        let response = self.wait_for_renewals(client, output).await?;
        if !response.withdrawn {
            return Self::report_timeout(&response, client, output).await;
        }

        let confirmation = Confirmation::wait(Change::IssuerWithdrawal, client).await;
        if output.format() == Format::Json {
            return output.json(&confirmation.added_to(&response));
        }

        print_certificates("Now rejected", &response, output)?;
        print_gone_holders(&response, output)?;
        response.waits.iter().filter(|_| !self.force).for_each(|wait| output.note(&visible(wait)));
        if let Some(reason) = &response.unknown_reason {
            output.note(&format!("unlisted certificates may have been in use: {}", visible(reason)));
        }

        output.line(&format!(
            "The issuer {} is withdrawn {}. `carrack proxy` and `authorize` requests with ClientCert reject its \
             certificates. CRL subscribers do so once they have loaded the change; see `carrack status`.",
            visible(&self.issuer),
            confirmation.scope()
        ))?;
        confirmation.print(output)
    }

    async fn print_plan(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let request = IssuerWithdrawalRequest { issuer_id: self.issuer.clone(), force: self.force };
        let plan = client.send(PLAN_ISSUER_WITHDRAWAL.with_body(&request)).await?;

        if output.format() == Format::Json {
            return output.json(&plan);
        }
        if plan.withdrawn {
            return output.line("The issuer is already withdrawn or revoked.");
        }

        let effect = if self.force { "would reject" } else { "would wait for the renewal of" };
        output.line(&format!("The withdrawal {effect} {} in use.", counted(plan.in_use_count, "certificate")))?;
        if let Some(reason) = &plan.unknown_reason {
            output.line(&format!("There may be more, because {}.", visible(reason)))?;
        }

        print_certificates("In use", &plan, output)?;
        plan.waits.iter().try_for_each(|wait| output.line(&format!("  waiting: {}", visible(wait))))?;
        print_gone_holders(&plan, output)
    }

    async fn wait_for_renewals(
        &self,
        client: &Client,
        output: &mut Output<'_>,
    ) -> Result<IssuerWithdrawalResponse, CliError> {
        let request = IssuerWithdrawalRequest { issuer_id: self.issuer.clone(), force: self.force };
        let started = Instant::now();
        let mut last_progress = String::new();

        loop {
            let response = client.send(WITHDRAW_ISSUER.with_body(&request)).await?.value;
            if response.withdrawn || started.elapsed() >= self.timeout {
                return Ok(response);
            }

            let progress = describe_progress(&response);
            if progress != last_progress {
                output.note(&format!("waiting for renewals: {progress}"));
                last_progress = progress;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn report_timeout(
        response: &IssuerWithdrawalResponse,
        client: &Client,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        if output.format() == Format::Json {
            output.json(response)?;
        } else {
            print_certificates("In use", response, output)?;
            required_actions(client).await.iter().try_for_each(|line| output.line(line))?;
        }

        let text = format!(
            "the withdrawal is not complete: {}. Run this command again to wait longer. Revoke a certificate that no \
             program uses with `carrack leaf revoke SERIAL`. As a last resort, --force has the issuer's certificates rejected now",
            describe_progress(response)
        );
        Err(CliError::Pending { text })
    }
}

fn describe_progress(response: &IssuerWithdrawalResponse) -> String {
    let usage = match &response.unknown_reason {
        Some(reason) => reason.clone(),
        None => format!("the issuer has {} in use", counted(response.in_use_count, "certificate")),
    };

    visible(&[&[usage], &response.waits[..]].concat().join("; "))
}

fn print_gone_holders(response: &IssuerWithdrawalResponse, output: &mut Output<'_>) -> Result<(), CliError> {
    if response.gone_holders.is_empty() {
        return Ok(());
    }

    let hosts = visible(&response.gone_holders.join(", "));
    output.line(&format!("The withdrawal cuts off these hosts, which were dismissed as gone: {hosts}."))
}

fn print_certificates(
    heading: &str,
    response: &IssuerWithdrawalResponse,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if response.in_use.is_empty() {
        return Ok(());
    }

    let rows =
        response.in_use.iter().map(|leaf| [&leaf.serial_number, &leaf.identity, &leaf.not_after].map(String::clone));
    output.table([heading, "Identity", "Valid until"], rows)?;

    if response.in_use_count > response.in_use.len() as u64 {
        output.line("`carrack leaf list --issuer ID` in the issuer's datacenter lists the others.")?;
    }
    Ok(())
}

//! `carrack ca dismiss`: stops `carrack status` from reporting a warning or a party.

use carrack_authority::{spiffe::Name, text::error_text::counted};
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    backup::LostChanges,
    ca::{DismissalRequest, PartyDismissalRequest},
    endpoints,
};
use clap::{ArgGroup, Args};
use serde_json::json;

use super::rotation::required_actions;

const SELECT_DATACENTER: &str = "select the party's datacenter with --dc";

#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("what")
    .required(true)
    .args(["root", "datacenter", "provider_credentials", "lost_changes", "party", "disconnected_for"]))]
pub struct DismissArguments {
    /// ID of the root, as shown by `carrack status`
    #[arg(long, value_name = "ID")]
    pub(crate) root: Option<String>,
    /// Name of a removed datacenter whose keys are destroyed
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
    /// Confirm that you have replaced the CA provider's credentials after the removal of every revoked or lost server,
    /// and have then replaced the root
    #[arg(long)]
    provider_credentials: bool,
    /// Confirm that you have repeated the changes that were lost in a recovery, or do not need them. In the primary,
    /// this covers the secondaries too
    #[arg(long)]
    lost_changes: bool,
    /// A party, such as agent/web-1. Nothing waits for it until it reconnects. Can be repeated
    #[arg(long, value_name = "ID")]
    party: Vec<String>,
    /// Declare that the hosts of these parties are destroyed. Their certificates no longer keep a root or an issuer in
    /// use, so its removal cuts off any program that still runs there. Refuses a connected party
    #[arg(long, conflicts_with_all = ["root", "datacenter", "provider_credentials", "lost_changes", "disconnected_for"])]
    gone: bool,
    /// Dismiss every agent and program that has been disconnected for at least this long, such as 1h
    #[arg(long, value_name = "DURATION")]
    disconnected_for: Option<String>,
    /// List the parties or the lost changes without dismissing them
    #[arg(long, conflicts_with_all = ["root", "datacenter", "provider_credentials"])]
    plan: bool,
}

impl DismissArguments {
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        if self.lost_changes {
            self.dismiss_lost_changes(client, output).await
        } else if self.root.is_some() || self.datacenter.is_some() || self.provider_credentials {
            self.dismiss_warning(client, output).await
        } else {
            self.dismiss_parties(client, output).await
        }
    }

    async fn dismiss_warning(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let body = DismissalRequest {
            root_id: self.root.clone(),
            datacenter: self.datacenter.clone(),
            provider_credentials: self.provider_credentials,
        };
        client.send(endpoints::DISMISS_WARNING.with_body(&body)).await?;

        if output.format() == Format::Json {
            return output.json(&json!({ "Dismissed": true }));
        }
        output.line(if self.root.is_some() {
            "Dismissed the warnings about the root's history. Nothing was revoked, and `carrack status` still reports \
             any other problem with this root, such as a revoked issuer."
        } else {
            "Dismissed: `carrack status` does not report it. Nothing was revoked."
        })
    }

    async fn dismiss_lost_changes(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let request = || {
            if self.plan { endpoints::LIST_LOST_CHANGES.request() } else { endpoints::DISMISS_LOST_CHANGES.request() }
        };

        let mut losses = vec![client.send(request()).await?.value];
        let mut failure = None;
        for datacenter in losses[0].other_datacenters.clone() {
            match client.send(request().query("dc", &datacenter)).await {
                Ok(response) => losses.push(response.value),
                Err(error) => {
                    output.note(&format!("{} keeps its list; repeat the command for it", visible(&datacenter)));
                    failure = Some(error);
                }
            }
        }

        // A dismissal deletes the list, so it is printed even if another datacenter has failed.
        losses.retain(|lost| lost.count > 0);
        if failure.is_none() || !losses.is_empty() {
            self.print_lost_changes(&losses, output)?;
        }
        failure.map_or(Ok(()), Err)
    }

    fn print_lost_changes(&self, losses: &[LostChanges], output: &mut Output<'_>) -> Result<(), CliError> {
        if output.format() == Format::Json {
            return output.json(&json!({ "Dismissed": !self.plan, "Datacenters": losses }));
        }
        if losses.is_empty() {
            return output.line("Nothing to dismiss: no lost changes are recorded.");
        }

        for lost in losses {
            let heading = if self.plan { "Lost" } else { "Dismissed" };
            output.line(&format!("{heading} in {}:", visible(&lost.datacenter)))?;
            lost.changes.iter().try_for_each(|change| output.line(&format!("  {}", visible(change))))?;

            let unlisted = lost.count.saturating_sub(lost.changes.len() as u64);
            if unlisted > 0 {
                output.line(&format!("  and {unlisted} more"))?;
            }
        }
        Ok(())
    }

    async fn dismiss_parties(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let body = PartyDismissalRequest {
            parties: self.party.clone(),
            disconnected_for: self.disconnected_for.as_ref().into(),
            gone: self.gone,
            plan: self.plan,
        };
        let client = if self.gone { &locate_gone_hosts(&body, client, output).await? } else { client };
        let response = client.send(endpoints::DISMISS_PARTIES.with_body(&body)).await?;

        if output.format() == Format::Json {
            return output.json(&response);
        }
        if response.party_count == 0 {
            return output.line("Nothing to dismiss: no other party has been disconnected for that long.");
        }

        output.line(if self.plan { "Without --plan, this dismisses:" } else { "Dismissed:" })?;
        for party in &response.parties {
            output.line(&format!("  {}", visible(party)))?;
        }

        let unlisted = response.party_count.saturating_sub(response.parties.len() as u64);
        if unlisted > 0 {
            output.line(&format!("  and {unlisted} more"))?;
        }

        let Some(certificates) = response.gone_certificates else {
            return output.line(
                "A dismissed party is neither awaited nor reported until it reconnects. Nothing is revoked, and its \
                 programs keep the roots and CRLs that they have. Its certificates still count as in use; if its host \
                 is destroyed, add --gone.",
            );
        };
        output.line(&format!(
            "Nothing waits for a destroyed host or for its {}, unless it reconnects. They are not revoked, and stay \
             valid while their root is trusted.",
            counted(certificates, "certificate")
        ))?;

        if !self.plan {
            required_actions(client).await.iter().try_for_each(|line| output.line(line))?;
        }
        Ok(())
    }
}

/// Returns a client for the datacenter that has the destroyed hosts.
async fn locate_gone_hosts(
    body: &PartyDismissalRequest,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<Client, CliError> {
    let plan = PartyDismissalRequest { plan: true, ..body.clone() };
    let send_plan = async |datacenter: Option<&str>| {
        client.send(endpoints::DISMISS_PARTIES.with_body(&plan).optional("dc", datacenter)).await
    };

    let unknown = match send_plan(None).await {
        Err(unknown @ CliError::Refused { status: 404, .. }) if !client.has_datacenter() => unknown,
        result => return result.map(|_| client.clone()),
    };

    let mut found = Vec::new();
    for name in searchable_datacenters(client).await? {
        match send_plan(Some(&name)).await {
            Err(CliError::Refused { status: 404, .. }) => {}
            result => found.push((name, result)),
        }
    }

    // A datacenter that does not respond may have a party with the same name.
    if found.len() > 1 {
        let names = Vec::from_iter(found.iter().map(|(name, _)| visible(name)));
        let what = format!("the party may belong to any of the datacenters {}", names.join(", "));
        return Err(CliError::usage(what, SELECT_DATACENTER));
    }

    let (name, result) = found.pop().ok_or(unknown)?;
    output.note(&format!("this datacenter has no such party, so the request goes to datacenter {}", visible(&name)));
    result?;

    let name =
        Name::parse("datacenter", &name).map_err(|error| CliError::usage(error.to_string(), SELECT_DATACENTER))?;
    Ok(client.clone().in_datacenter(Some(name)))
}

/// Returns the other datacenters that may receive a request that the operator has not addressed to them. A secondary
/// would send another secondary the token's secret, so it queries only the primary.
async fn searchable_datacenters(client: &Client) -> Result<Vec<String>, CliError> {
    let federation = client.send(endpoints::READ_FEDERATION.request()).await?.value;

    if federation.datacenter != federation.primary {
        return Ok(vec![federation.primary]);
    }
    Ok(federation.datacenters.into_iter().map(|datacenter| datacenter.name).collect())
}

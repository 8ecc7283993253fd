//! `carrack federation`: manages the datacenters of the trust domain.

mod auth_methods;
mod promote;
mod switchover;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_authority::time::format_short_duration;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, or_dash, visible, yes_or_no},
};
use carrack_client::{
    endpoints::{CREATE_FEDERATION_TOKEN, READ_FEDERATION, REMOVE_DATACENTER, SET_PROMOTION_POLICY},
    federation::{
        DatacenterEntry, FederationTokenRequest, HiddenTokenEntry, PromotionPolicy, PromotionPolicyRequest,
        SecondaryEntry,
    },
};
use clap::Subcommand;
use serde_json::json;

use self::{promote::PromoteArguments, switchover::SwitchoverArguments};
use crate::cli::cluster::token::duration_text;

/// The subcommands of `carrack federation`.
#[derive(Clone, Debug, Subcommand)]
pub enum FederationCommand {
    /// Create a one-time token with which a new datacenter joins. Run this in the primary
    Token {
        /// Name of the datacenter that will join
        #[arg(long, value_name = "NAME")]
        datacenter: String,
        /// Lifetime of the token, such as 30m; default: chosen by the server
        #[arg(long, value_name = "DURATION", value_parser = duration_text)]
        ttl: Option<String>,
        /// Address at which the new datacenter reaches the primary's gRPC port, for example through NAT; can be
        /// repeated; default: the advertised addresses
        #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
        external_address: Vec<String>,
        /// Address at which the new datacenter reaches the primary's WAN port; can be repeated; default: each
        /// --external-address host with the advertised port
        #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
        external_wan_address: Vec<String>,
        /// Write the token to this file instead of printing it. If the file exists, create no token
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Forbid the datacenter's promotion, so that it cannot stop the primary by claiming to be the primary
        #[arg(long)]
        no_promotion: bool,
    },
    /// List datacenters
    List,
    /// Show this datacenter's connections to the other datacenters, and its replication status
    Show {
        /// Name of one datacenter to show; default: all
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    /// Remove a datacenter and reject its servers' connections. Run this in the primary
    Remove {
        /// Name of the datacenter
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Make this secondary the primary, because the primary is lost. Requires a management token
    Promote(PromoteArguments),
    /// Move the primary role from the running primary to this secondary. Repeat the command after an interruption.
    /// Requires a global management token
    Switchover(SwitchoverArguments),
    /// Forbid a datacenter's promotion, so that the others ignore its claim. Run this in the primary
    ForbidPromotion {
        /// Name of the datacenter
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Allow a datacenter's promotion again. Run this in the primary
    AllowPromotion {
        /// Name of the datacenter
        #[arg(value_name = "NAME")]
        name: String,
    },
}

impl FederationCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Token { datacenter, ttl, external_address, external_wan_address, out, no_promotion } => {
                let body = FederationTokenRequest {
                    datacenter: Some(datacenter.clone()),
                    ttl: ttl.as_ref().into(),
                    external_addresses: external_address.clone(),
                    external_wan_addresses: external_wan_address.clone(),
                    no_promotion: *no_promotion,
                };

                match out {
                    Some(file) => save_token(&body, file, client, output).await,
                    None => token(&body, client, output).await,
                }
            }
            Self::List => list(client, output).await,
            Self::Show { name } => show(name.as_deref(), client, output).await,
            Self::Remove { name } => remove(name, client, output).await,
            Self::Promote(arguments) => arguments.run(client, output).await,
            Self::Switchover(arguments) => arguments.run(client, output).await,
            Self::ForbidPromotion { name } => set_promotion_policy(name, true, client, output).await,
            Self::AllowPromotion { name } => set_promotion_policy(name, false, client, output).await,
        }
    }
}

async fn set_promotion_policy(
    name: &str,
    is_forbidden: bool,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let body = PromotionPolicyRequest { no_promotion: Some(is_forbidden) };
    let policy = client.send(SET_PROMOTION_POLICY.with_body(&body).variable(name)).await?;
    note_warnings(&policy, output);

    if output.format() == Format::Json {
        return output.json(&policy);
    }
    let verdict = if policy.no_promotion { "forbidden" } else { "allowed" };
    output.line(&format!("The promotion of {} is {verdict}.", visible(name)))
}

fn note_policy(datacenter: &str, policy: &PromotionPolicy, output: &mut Output<'_>) {
    if policy.no_promotion {
        output.note(&format!("the promotion of {} is forbidden", visible(datacenter)));
    }
    note_warnings(policy, output);
}

fn note_warnings(policy: &PromotionPolicy, output: &mut Output<'_>) {
    policy.warnings.messages.iter().for_each(|warning| output.note(warning));
}

async fn token(body: &FederationTokenRequest, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let token = client.send(CREATE_FEDERATION_TOKEN.with_body(body)).await?;
    token.header_warnings().iter().for_each(|warning| output.warning(&warning.message));
    note_policy(&token.datacenter, &token.promotion, output);
    output.expect_secret(token.token.expose());

    if output.format() == Format::Json {
        return output.json(&token);
    }

    let name = &token.datacenter;
    let expires_at = &token.expires_at;
    output.line(&format!("A federation token for the datacenter {name}, valid for one use until {expires_at}:"))?;
    output.line(&format!("\n{}\n", visible(token.token.expose())))?;
    output.line("Run this on the first server of the new datacenter, with its own data directory:")?;
    output.line(&format!("\n{}", visible(token.command.expose())))?;
    output.line("\nTo reattach an existing datacenter instead, restart one of its servers with `--join-primary TOKEN`.")
}

async fn save_token(
    body: &FederationTokenRequest,
    file: &Path,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let is_new = output.has_secret_file();
    if is_new {
        let token = client.send(CREATE_FEDERATION_TOKEN.with_body(body)).await?;
        token.header_warnings().iter().for_each(|warning| output.warning(&warning.message));
        note_policy(&token.datacenter, &token.promotion, output);

        output.save_secret(token.token.expose())?;
    }

    let file = file.display().to_string();
    match (output.format(), is_new) {
        (Format::Json, _) => output.json(&json!({ "File": file, "Created": is_new })),
        (Format::Table, true) => output.line(&format!("Wrote the token to {file}. Pass it as `--join-primary @FILE`.")),
        (Format::Table, false) => {
            output.line(&format!("{file} exists, so no token was created. Delete it for a new one."))
        }
    }
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let federation = client.send(READ_FEDERATION.request()).await?;
    note_policy(&federation.datacenter, &federation.promotion, output);

    if output.format() == Format::Json {
        return output.json(&json!(federation).get("Datacenters"));
    }

    let local = DatacenterEntry {
        name: federation.datacenter.clone(),
        cluster_id: federation.cluster_id.clone(),
        primary: federation.primary == federation.datacenter,
        wan_addresses: federation.wan_addresses.clone(),
        ..DatacenterEntry::default()
    };
    print_datacenters(&federation.datacenter, std::iter::once(&local).chain(&federation.datacenters), output)
}

fn print_datacenters<'a>(
    local_name: &str,
    datacenters: impl Iterator<Item = &'a DatacenterEntry>,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let datacenters: Vec<_> = datacenters.collect();
    let rows = datacenters.iter().map(|datacenter| {
        let name = if datacenter.name == local_name { format!("{local_name} (here)") } else { datacenter.name.clone() };
        [
            name,
            if datacenter.primary { "primary".into() } else { "secondary".into() },
            datacenter.wan_addresses.join(" "),
            or_dash(Some(datacenter.known_since.clone()).filter(|since| !since.is_empty())),
            or_dash(datacenter.issuers.map(|issuers| issuers.to_string())),
            or_dash(datacenter.issuers_until.clone()),
            or_dash(datacenter.last_contact_seconds_ago.map(format_seconds_ago)),
            or_dash(
                datacenter.round_trip_microseconds.map(|time| format!("{}.{} ms", time / 1_000, time % 1_000 / 100)),
            ),
        ]
    });
    let headings = [
        "Datacenter",
        "Role",
        "WAN addresses",
        "Known since",
        "Issuers signed",
        "Issuers expire",
        "Last contact",
        "Round trip",
    ];
    output.table(headings, rows)?;

    for datacenter in datacenters {
        if let Some(refusal) = &datacenter.promotion_refusal {
            output
                .note(&format!("a claim of {} to be the primary would be refused, because {refusal}", datacenter.name));
        }
    }
    Ok(())
}

fn format_seconds_ago(seconds: u64) -> String {
    format!("{} ago", format_short_duration(Duration::from_secs(seconds)))
}

async fn show(name: Option<&str>, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let federation = client.send(READ_FEDERATION.request()).await?;
    note_policy(&federation.datacenter, &federation.promotion, output);

    let selected = federation.datacenters.iter().find(|other| Some(other.name.as_str()) == name);
    if let Some(name) = name.filter(|name| selected.is_none() && *name != federation.datacenter) {
        return Err(CliError::usage(
            format!("datacenter {} is not federated with a datacenter named {}", federation.datacenter, visible(name)),
            "`carrack federation list` shows the known datacenters",
        ));
    }

    if output.format() == Format::Json {
        return output.json(&federation);
    }

    let rows: Vec<&DatacenterEntry> = federation
        .datacenters
        .iter()
        .filter(|other| selected.is_none_or(|selected| selected.name == other.name))
        .collect();
    output.labeled_values([
        ("Datacenter", Some(federation.datacenter.clone())),
        ("Primary", Some(federation.primary.clone())),
        ("Trust domain", Some(federation.trust_domain.clone())),
        ("WAN addresses", Some(federation.wan_addresses.join(" "))),
    ])?;
    output.line("")?;
    print_datacenters(&federation.datacenter, rows.iter().copied(), output)?;

    match &federation.secondary {
        Some(secondary) => print_secondary(secondary, output),
        None => Ok(()),
    }
}

/// Prints a secondary datacenter's replication status and its tolerance of a primary outage.
pub fn print_secondary(secondary: &SecondaryEntry, output: &mut Output<'_>) -> Result<(), CliError> {
    output.line(&format!("\n{}", describe_issuer_validity(secondary)))?;
    output.line(&describe_token_staleness_limit(secondary))?;
    if !secondary.halt_staleness_max.is_empty() {
        output.line(&describe_halt_staleness_limit(secondary))?;
    }

    output.line("")?;
    let rows = secondary.streams.iter().map(|stream| {
        [
            stream.table.clone(),
            or_dash(stream.open.map(yes_or_no)),
            if stream.reading {
                format!("{} (full sync in progress)", stream.revision)
            } else {
                stream.revision.to_string()
            },
            or_dash(stream.lag.map(|lag| lag.to_string())),
            or_dash(stream.last_contact_seconds_ago.map(format_seconds_ago).or_else(|| stream.last_contact.clone())),
            or_dash(stream.error.clone()),
        ]
    });
    let headings = ["Replicated table", "Open", "Revision", "Lag", "Last contact", "Error"];
    output.table(headings, rows)?;

    if let Some(leader) = &secondary.leader {
        let leader = visible(leader);
        output.line(&format!(
            "\nserver {leader} is the leader: query the leader with --http-addr to see the state and errors of \
             the replication streams"
        ))?;
    }

    for unsigned in &secondary.unsigned_issuers {
        output.line(&format!(
            "\nthe primary datacenter has not signed an issuer certificate for server {}: {}",
            visible(&unsigned.node_name),
            visible(&unsigned.reason)
        ))?;
    }
    if let Some(reason) = &secondary.unannounced {
        output.line(&format!(
            "\nfailed to report this datacenter's addresses and server CA to the primary: {}",
            visible(reason)
        ))?;
    }
    if let Some(reason) = &secondary.refused_roots {
        output.line(&format!("\n{}", visible(reason)))?;
    } else if let Some(reason) = &secondary.report_error {
        let reason = visible(reason);
        output
            .line(&format!("\nfailed to report this datacenter's root rotation progress to the primary: {reason}"))?;
    }

    for HiddenTokenEntry { accessor, local } in &secondary.hidden_tokens {
        let accessor = visible(accessor);
        let local = visible(local);
        output.line(&format!(
            "\ntoken {accessor} from the primary is ignored in this datacenter: the local token {local} has the \
             same accessor ID or secret"
        ))?;
    }
    Ok(())
}

/// Describes how long a secondary can keep issuing certificates if the primary is unreachable.
pub fn describe_issuer_validity(secondary: &SecondaryEntry) -> String {
    if secondary.halt_unknown {
        return format!(
            "cannot issue certificates: the primary {} has been unreachable for longer than ca.halt_staleness_max \
             ({}), and may have halted issuance",
            visible(&secondary.primary),
            visible(&secondary.halt_staleness_max)
        );
    }

    let seconds = secondary.issues_for_seconds;
    let span = match seconds {
        0 => {
            return format!(
                "cannot issue certificates: this datacenter has no valid issuer signed by the primary {}",
                secondary.primary
            );
        }
        seconds if seconds >= 2 * 86_400 => format!("{} d", seconds / 86_400),
        seconds if seconds >= 2 * 3600 => format!("{} h", seconds / 3600),
        seconds => format!("{} min", seconds / 60),
    };
    format!("this datacenter can issue without the primary {} for {span}", secondary.primary)
}

/// Describes how long a secondary accepts global tokens while the primary is unreachable.
pub fn describe_token_staleness_limit(secondary: &SecondaryEntry) -> String {
    format!(
        "time limit for accepting global tokens while the primary is unreachable: {}",
        visible(&secondary.token_staleness_max)
    )
}

/// Describes how long a secondary keeps issuing while it cannot check whether the primary has halted issuance.
pub fn describe_halt_staleness_limit(secondary: &SecondaryEntry) -> String {
    format!(
        "time limit for issuing certificates while this datacenter cannot check whether the primary has halted \
         issuance: {}",
        visible(&secondary.halt_staleness_max)
    )
}

async fn remove(name: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(REMOVE_DATACENTER.request().variable(name)).await?;

    // The removal has succeeded, so a failed read must not fail the command.
    match client.send(READ_FEDERATION.request()).await {
        Ok(federation) => note_warnings(&federation.promotion, output),
        Err(error) => output.note(&format!("failed to check whether another secondary can be promoted: {error}")),
    }

    if output.format() == Format::Json {
        return output.json(&json!({ "Removed": name }));
    }
    output.line(&format!("Datacenter {name} is removed. Connections from its servers are now rejected."))?;
    output.line(&format!(
        "Its issuers stay trusted until they expire, and `carrack status` reports that. If its keys may be compromised, \
         run `carrack ca revoke --datacenter {name}`. If they are destroyed, run `carrack ca dismiss --datacenter {name}`."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_seconds(issues_for_seconds: u64) -> String {
        describe_issuer_validity(&secondary(issues_for_seconds, false))
    }

    fn secondary(issues_for_seconds: u64, halt_unknown: bool) -> SecondaryEntry {
        SecondaryEntry {
            primary: "dc1".into(),
            issues_until: None,
            issues_for_seconds,
            token_staleness_max: String::new(),
            halt_staleness_max: "24h".into(),
            halt_unknown,
            streams: Vec::new(),
            leader: None,
            unsigned_issuers: Vec::new(),
            unannounced: None,
            refused_roots: None,
            report_error: None,
            hidden_tokens: Vec::new(),
        }
    }

    #[test]
    fn issuer_validity_is_described_in_days_hours_or_minutes() {
        assert_eq!(with_seconds(181 * 86_400 + 5), "this datacenter can issue without the primary dc1 for 181 d");
        assert_eq!(with_seconds(36 * 3600), "this datacenter can issue without the primary dc1 for 36 h");
        assert_eq!(with_seconds(5400), "this datacenter can issue without the primary dc1 for 90 min");
        assert!(with_seconds(0).starts_with("cannot issue certificates: this datacenter has no valid issuer"));

        let stopped = "cannot issue certificates: the primary dc1 has been unreachable for longer than \
                       ca.halt_staleness_max (24h), and may have halted issuance";
        assert_eq!(describe_issuer_validity(&secondary(0, true)), stopped);
    }
}

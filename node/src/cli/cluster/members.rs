//! `carrack members`: lists and removes the datacenter's servers, transfers leadership, and disables the join secret.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, or_dash, yes_or_no},
};
use carrack_client::{
    endpoints::{DISABLE_JOIN_SECRET, LIST_MEMBERS, REMOVE_MEMBER, TRANSFER_LEADERSHIP},
    status::MemberEntry,
};
use clap::Subcommand;

/// The subcommands of `carrack members`.
#[derive(Clone, Debug, Subcommand)]
pub enum MembersCommand {
    /// List the datacenter's servers
    List,
    /// Permanently remove a server. Its node ID is never reused
    Remove {
        /// Name or ID of the server
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Make another server the Raft leader, for example before maintenance of the current leader
    TransferLeader {
        /// Name or ID of the next leader; default: the most up-to-date voter
        #[arg(value_name = "NODE")]
        node: Option<String>,
    },
    /// Stop admitting servers with the current join secret. Installing a new secret enables joins again
    DisableJoinSecret,
}

impl MembersCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::List => list(client, output).await,
            Self::Remove { node } => remove(node, client, output).await,
            Self::TransferLeader { node } => transfer_leader(node.as_deref(), client, output).await,
            Self::DisableJoinSecret => disable_join_secret(client, output).await,
        }
    }
}

async fn transfer_leader(node: Option<&str>, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.send(TRANSFER_LEADERSHIP.request().optional("id", node)).await?;
    match output.format() {
        Format::Json => output.json(&response),
        Format::Table => output.line(&format!("Server {} is the leader.", response.leader)),
    }
}

async fn disable_join_secret(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(DISABLE_JOIN_SECRET.request()).await?;
    match output.format() {
        Format::Json => output.json(&serde_json::json!({ "Disabled": true })),
        Format::Table => output.line(
            "The join secret is disabled. A server that loses its disk needs a join token, or a new secret in \
             every server's join_secret_file.",
        ),
    }
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.send(LIST_MEMBERS.request()).await?;
    match output.format() {
        Format::Json => output.json(&response),
        Format::Table => print(&response, output),
    }
}

async fn remove(node: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(REMOVE_MEMBER.request().variable(node)).await?;

    if output.format() == Format::Json {
        return output.json(&serde_json::json!({ "Removed": node }));
    }
    output.line(&format!("Server {node} is removed; its node ID is never used again."))?;
    output.line(
        "The removed server still has its private keys. Wipe its data directory. If anyone else may have a copy, \
         treat the server as compromised.",
    )
}

/// Prints servers as a table.
pub fn print(members: &[MemberEntry], output: &mut Output<'_>) -> Result<(), CliError> {
    let rows = members.iter().map(|member| {
        let role = if member.leaving { format!("{}, leaving", member.role) } else { member.role.clone() };
        [
            member.node_name.clone(),
            member.node_id.to_string(),
            member.raft_address.clone(),
            role,
            yes_or_no(member.voter),
            or_dash(member.reachable.map(yes_or_no)),
            or_dash(member.replication_lag.map(|lag| lag.to_string())),
            or_dash(member.certificate_expiry.clone()),
            or_dash(member.admitted_by.clone()),
            or_dash(member.key_encryption.clone()),
        ]
    });

    let headings = [
        "Node",
        "ID",
        "Raft address",
        "Role",
        "Voter",
        "Reachable",
        "Lag",
        "Certificate expires",
        "Join token",
        "Key encryption",
    ];
    output.table(headings, rows)
}

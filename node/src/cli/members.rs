//! `carrack members list|remove`: lists and removes the datacenter's servers.

use carrack_api::http::bodies::status::MemberEntry;
use clap::Subcommand;

use super::{
    api::encode_path_segment,
    client::Client,
    error::CliError,
    output::{Format, Output, or_dash, yes_or_no},
};

const ROUTE: &str = "/v1/carrack/members";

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
}

impl MembersCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::List => list(client, output).await,
            Self::Remove { node } => remove(node, client, output).await,
        }
    }
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.read(ROUTE, &[]).await?;
    match output.format() {
        Format::Json => output.json(&answer),
        Format::Table => print(&client.typed::<Vec<MemberEntry>>(ROUTE, &answer)?, output),
    }
}

async fn remove(node: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.delete(&format!("{ROUTE}/{}", encode_path_segment(node))).await?;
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
        ]
    });
    let headings =
        ["Node", "ID", "Raft address", "Role", "Voter", "Reachable", "Lag", "Certificate expires", "Join token"];
    output.table(headings, rows)
}

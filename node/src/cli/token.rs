//! `carrack token`: one-time tokens with which one named server or the agent of one host joins the datacenter, and those that nobody has used.

use carrack_base::config::duration;
use clap::Subcommand;
use serde::Deserialize;
use serde_json::json;

use super::{
    api::{JoinToken, segment},
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};

const JOIN_ROUTE: &str = "/v1/carrack/join-token";
const AGENT_ROUTE: &str = "/v1/carrack/agent-token";
const UNUSED_ROUTE: &str = "/v1/carrack/unused-tokens";

/// Makes tokens for first contact.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Make a one-time token for one new server
    Join {
        /// Name of the server that will join
        #[arg(long, value_name = "NAME")]
        node: String,
        /// How long it may be used, such as 30m; default: the server's
        #[arg(long, value_name = "DURATION", value_parser = duration_text)]
        ttl: Option<String>,
    },
    /// Make a one-time token for the agent of one host
    Agent {
        /// Name of the host whose agent will join; it may have an agent already
        #[arg(long, value_name = "NAME")]
        node: String,
        /// How long it may be used, such as 30m; default: the server's
        #[arg(long, value_name = "DURATION", value_parser = duration_text)]
        ttl: Option<String>,
    },
    /// List the unused tokens of servers, datacenters and agents
    List,
    /// Delete an unused token: joining with it fails from then on
    Delete {
        /// Its id, as `carrack token list` shows it
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// A token that nobody has used.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UnusedToken {
    #[serde(rename = "ID")]
    id: String,
    kind: String,
    name: String,
    expires_at: String,
}

/// Checks a span of time and keeps it as text, as Consul's API takes it.
pub fn duration_text(text: &str) -> Result<String, duration::BadDuration> {
    duration::parse(text).map(|_| text.to_owned())
}

impl TokenCommand {
    /// Runs the command.
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Join { node, ttl } => make(JOIN_ROUTE, node, ttl.as_ref(), client, output).await,
            Self::Agent { node, ttl } => make(AGENT_ROUTE, node, ttl.as_ref(), client, output).await,
            Self::List => list(client, output).await,
            Self::Delete { id } => delete(id, client, output).await,
        }
    }
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.read(UNUSED_ROUTE, &[]).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let tokens: Vec<UnusedToken> = client.typed(UNUSED_ROUTE, &answer)?;
    let rows = tokens.into_iter().map(|token| [token.id, token.kind, token.name, token.expires_at]);
    output.table(["ID", "Kind", "For", "Good until"], rows)
}

async fn delete(id: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.delete(&format!("{UNUSED_ROUTE}/{}", segment(id))).await?;
    match output.format() {
        Format::Json => output.json(&json!({ "ID": id })),
        Format::Table => output.line("The token is deleted: joining with it fails from now on."),
    }
}

async fn make(
    route: &str,
    node: &str,
    ttl: Option<&String>,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let mut body = json!({ "NodeName": node });
    if let Some(ttl) = ttl {
        body["TTL"] = json!(ttl);
    }
    let answer = client.write(route, &body).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let token: JoinToken = client.typed(route, &answer)?;
    let (what, place) = match route {
        JOIN_ROUTE => ("A join token", "On the new server"),
        _ => ("An agent token", "On that host"),
    };
    output.line(&format!("{what} for {}, good once, until {}:", token.node_name, token.expires_at))?;
    output.line(&format!("\n{}\n", visible(&token.token)))?;
    output.line(&format!("{place}, with its own data directory:"))?;
    output.line(&format!("\n{}", visible(&token.command)))?;
    token.warning.iter().try_for_each(|warning| output.line(&format!("\nCareful: {}.", visible(warning))))
}

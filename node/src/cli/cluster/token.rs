//! `carrack token`: creates, lists and deletes the one-time tokens with which a named server or agent joins the
//! datacenter.

use carrack_base::config::duration;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, secret_file::SecretFileArgs, visible},
};
use carrack_client::{
    cluster::JoinTokenRequest,
    endpoints::{CREATE_AGENT_TOKEN, CREATE_JOIN_TOKEN, DELETE_UNUSED_TOKEN, LIST_UNUSED_TOKENS},
};
use clap::Subcommand;
use serde_json::json;

/// The subcommands of `carrack token`.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a one-time join token for a new server
    Join {
        /// Name of the server that will join
        #[arg(long, value_name = "NAME")]
        node: String,
        /// Lifetime of the token, such as 30m; default: chosen by the server
        #[arg(long, value_name = "DURATION", value_parser = duration_text)]
        ttl: Option<String>,
        #[command(flatten)]
        file: SecretFileArgs,
    },
    /// Create a one-time join token for an agent
    Agent {
        /// Node name of the agent that will join; if an agent already has this name, the new one replaces it
        #[arg(long, value_name = "NAME")]
        node: String,
        /// Lifetime of the token, such as 30m; default: chosen by the server
        #[arg(long, value_name = "DURATION", value_parser = duration_text)]
        ttl: Option<String>,
        #[command(flatten)]
        file: SecretFileArgs,
    },
    /// List unused join tokens for servers, agents and datacenters
    List,
    /// Delete an unused join token so that it can no longer be used
    Delete {
        /// ID of the token, as shown by `carrack token list`
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// Validates a duration and returns it as text, which is the form that the Consul-compatible API expects.
pub fn duration_text(text: &str) -> Result<String, duration::ParseDurationError> {
    duration::parse(text).map(|_| text.to_owned())
}

impl TokenCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Join { node, ttl, .. } => create_token(false, node, ttl.as_ref(), client, output).await,
            Self::Agent { node, ttl, .. } => create_token(true, node, ttl.as_ref(), client, output).await,
            Self::List => list(client, output).await,
            Self::Delete { id } => delete(id, client, output).await,
        }
    }
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.send(LIST_UNUSED_TOKENS.request()).await?;
    if output.format() == Format::Json {
        return output.json(&response);
    }

    let rows = response.value.into_iter().map(|token| [token.id, token.kind, token.name, token.expires_at]);
    output.table(["ID", "Kind", "Name", "Valid until"], rows)
}

async fn delete(id: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(DELETE_UNUSED_TOKEN.request().variable(id)).await?;
    match output.format() {
        Format::Json => output.json(&json!({ "ID": id })),
        Format::Table => output.line("The token is deleted and can no longer be used to join."),
    }
}

async fn create_token(
    is_for_agent: bool,
    node: &str,
    ttl: Option<&String>,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let (endpoint, heading, instruction) = if is_for_agent {
        (&CREATE_AGENT_TOKEN, "An agent token", "Run this on the agent's host")
    } else {
        (&CREATE_JOIN_TOKEN, "A join token", "Run this on the new server")
    };

    let token =
        client.send(endpoint.with_body(&JoinTokenRequest { node_name: Some(node.into()), ttl: ttl.into() })).await?;
    let file = output.save_secret(token.token.expose())?;

    if output.format() == Format::Json {
        return output.json(&token);
    }
    if let Some(file) = file {
        output.line(&format!("Wrote the token to {file}. Pass it as `--join @FILE` before {}.", token.expires_at))?;
    } else {
        output.line(&format!("{heading} for {}, valid for one use until {}:", token.node_name, token.expires_at))?;
        output.line(&format!("\n{}\n", visible(token.token.expose())))?;
        output.line(&format!("{instruction}, with its own data directory:"))?;
        output.line(&format!("\n{}", visible(token.command.expose())))?;
    }
    token.warning.iter().try_for_each(|warning| output.line(&format!("\nWarning: {}.", visible(warning))))
}

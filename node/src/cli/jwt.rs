//! `carrack jwt`: identities for readers that take no certificates, such as clouds.

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::json;

use super::{
    api::segment,
    client::Client,
    error::CliError,
    namespace::scope::ServiceArg,
    output::{Format, Output, or_dash},
};

const ROUTE: &str = "/v1/carrack/jwt-svid";
const KEYS_ROUTE: &str = "/v1/carrack/jwt-keys";

/// JWT-SVIDs and their keys.
#[derive(Clone, Debug, Subcommand)]
pub enum JwtCommand {
    /// Get a JWT-SVID of a service, and print it
    Get(GetArgs),
    /// List the keys by which servers sign JWT-SVIDs
    Keys,
    /// Revoke a key: what it has signed counts no more, and its server makes another one
    Revoke {
        /// The key, by its id
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// Whose JWT-SVID, and for whom.
#[derive(Clone, Debug, Args)]
pub struct GetArgs {
    /// Name of the service
    #[arg(value_name = "SERVICE")]
    pub service: ServiceArg,
    /// Who will read it, such as sts.amazonaws.com; may be given several times
    #[arg(long, value_name = "NAME", required = true)]
    pub audience: Vec<String>,
    /// How long it lives; at most 1h
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    pub ttl: String,
}

#[derive(Debug, Deserialize)]
struct Signed {
    #[serde(rename = "SVID")]
    svid: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Key {
    #[serde(rename = "ID")]
    id: String,
    datacenter: String,
    #[serde(rename = "ServerID")]
    server_id: u64,
    algorithm: String,
    signs_until: String,
    #[serde(default)]
    unconfirmed: Vec<String>,
}

impl JwtCommand {
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Get(GetArgs { service, audience, ttl }) => {
                let body = json!({ "Service": service.to_string(), "Audience": audience, "TTL": ttl });
                let answer = client.write(ROUTE, &body).await?;
                if output.format() == Format::Json {
                    return output.json(&answer);
                }
                let Signed { svid } = client.typed(ROUTE, &answer)?;
                output.line(&svid)
            }
            Self::Keys => {
                let answer = client.read(KEYS_ROUTE, &[]).await?;
                if output.format() == Format::Json {
                    return output.json(&answer);
                }
                let keys: Vec<Key> = client.typed(KEYS_ROUTE, &answer)?;
                let rows = keys.into_iter().map(|key| {
                    let waits = Some(key.unconfirmed.join(", ")).filter(|text| !text.is_empty());
                    let server = format!("{} in {}", key.server_id, key.datacenter);
                    [key.id, server, key.algorithm, key.signs_until, or_dash(waits)]
                });
                output.table(["ID", "Server", "Algorithm", "Signs until", "Not published yet by"], rows)
            }
            Self::Revoke { id } => {
                client.delete(&format!("{KEYS_ROUTE}/{}", segment(id))).await?;
                match output.format() {
                    Format::Json => output.json(&json!({ "Revoked": id })),
                    Format::Table => {
                        output.line("The key is revoked. Whoever caches keys learns of it when they ask again.")
                    }
                }
            }
        }
    }
}

//! `carrack jwt`: requests JWT-SVIDs for systems that do not accept certificates, such as cloud providers, and manages
//! the signing keys.

use carrack_authority::issuance::trust::JWT_SVID_TTL_MAX;
use carrack_base::config::duration;
use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::ServiceArg,
    output::{Format, Output, or_dash, secret_file::SecretFileArgs},
};
use carrack_client::{
    ca::JwtSvidRequest,
    endpoints::{LIST_JWT_KEYS, REVOKE_JWT_KEY, SIGN_JWT_SVID},
};
use clap::{Args, Subcommand};
use serde_json::json;

/// The subcommands of `carrack jwt`.
#[derive(Clone, Debug, Subcommand)]
pub enum JwtCommand {
    /// Request a JWT-SVID for a service and print it
    Get(GetArgs),
    /// List the keys with which servers sign JWT-SVIDs
    Keys,
    /// Revoke a signing key. Its tokens are rejected, and its server generates a new key
    Revoke {
        /// ID of the key, as shown by `carrack jwt keys`
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// The arguments of `carrack jwt get`.
#[derive(Clone, Debug, Args)]
pub struct GetArgs {
    /// Name of the service
    #[arg(value_name = "SERVICE")]
    pub service: ServiceArg,
    /// Audience of the token, such as sts.amazonaws.com; can be repeated
    #[arg(long, value_name = "NAME", required = true)]
    pub audience: Vec<String>,
    /// Lifetime of the token; at most 1h
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    pub ttl: String,
    #[command(flatten)]
    pub file: SecretFileArgs,
}

impl JwtCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Get(GetArgs { service, audience, ttl, .. }) => {
                let body = JwtSvidRequest {
                    service: Some(service.to_string()),
                    audience: audience.clone(),
                    ttl: Some(ttl).into(),
                };
                let response = client.send(SIGN_JWT_SVID.with_body(&body)).await?;
                let file = output.save_secret(&response.svid)?;

                if duration::parse(ttl).is_ok_and(|ttl| ttl > JWT_SVID_TTL_MAX) {
                    output.note(&format!("a JWT-SVID is valid for at most {}", duration::format(JWT_SVID_TTL_MAX)));
                }
                if output.format() == Format::Json {
                    return output.json(&response);
                }
                match file {
                    Some(file) => output.line(&format!("Wrote the JWT-SVID to {file}.")),
                    None => output.line(&response.svid),
                }
            }
            Self::Keys => {
                let response = client.send(LIST_JWT_KEYS.request()).await?;
                if output.format() == Format::Json {
                    return output.json(&response);
                }

                let rows = response.value.into_iter().map(|key| {
                    let unconfirmed = Some(key.unconfirmed.join(", ")).filter(|text| !text.is_empty());
                    let server = format!("{} in {}", key.server_id, key.datacenter);
                    [key.id, server, key.algorithm, key.signs_until, or_dash(unconfirmed)]
                });
                output.table(["ID", "Server", "Algorithm", "Signs until", "Not yet published by"], rows)
            }
            Self::Revoke { id } => {
                client.send(REVOKE_JWT_KEY.request().variable(id)).await?;
                match output.format() {
                    Format::Json => output.json(&json!({ "Revoked": id })),
                    Format::Table => output.line(
                        "The key is revoked. Verifiers that cache keys keep accepting it until they refresh \
                             their cache.",
                    ),
                }
            }
        }
    }
}

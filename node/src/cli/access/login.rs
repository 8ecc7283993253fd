//! `carrack login` and `carrack logout`: exchanges a workload's platform-signed JWT for an ACL token, and deletes that
//! token.

use std::path::{Path, PathBuf};

use carrack_client::{
    Response,
    acl::{LoginRequest, TokenEntry},
    endpoints::{LOG_IN, LOG_OUT},
    header,
    value::Secret,
};
use clap::Args;
use serde_json::json;

use crate::cli::{
    access::acl::{binding_rule::LoginCredentialArgs, print_new_token},
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, secret_file::SecretFileArgs},
};

/// The arguments of `carrack login`.
#[derive(Clone, Debug, Args)]
pub struct LoginArgs {
    /// Auth method and bearer token of the workload
    #[command(flatten)]
    credential: LoginCredentialArgs,
    /// File to write the token's secret to, for use with CONSUL_HTTP_TOKEN_FILE; default: print the secret
    #[arg(long, value_name = "FILE", conflicts_with = "out")]
    pub token_sink_file: Option<PathBuf>,
    #[command(flatten)]
    pub file: SecretFileArgs,
    /// Metadata to add to the token's description, such as pod=web-1; can be repeated
    #[arg(long, value_name = "NAME=TEXT", value_parser = pair)]
    meta: Vec<(String, String)>,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, text) = text.split_once('=').ok_or("expected NAME=TEXT, for example pod=web-1")?;
    Ok((name.into(), text.into()))
}

impl LoginArgs {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let sink = self.token_sink_file.as_deref().map(TokenSinkFile::check).transpose()?;
        let body = LoginRequest { meta: self.meta.iter().cloned().collect(), ..self.credential.body()? };
        let token = log_in(&body, client, output).await?;

        let Some(sink) = sink else { return print_new_token(&token, client, output) };
        let secret = token.secret_id.as_ref().map_or("", Secret::expose);
        if let Err(error) = sink.write(secret) {
            // The secret could not be saved, so delete the token. If that also fails, the token expires on its own.
            drop(client.with_token(secret.to_owned()).unscoped().send(LOG_OUT.request()).await);
            return Err(error);
        }

        let expires_at = token.expiration_time.as_deref().unwrap_or_default();
        match output.format() {
            Format::Json => output.json(&json!({ "AccessorID": token.accessor_id, "ExpirationTime": expires_at })),
            Format::Table => output.line(&format!(
                "Logged in. The token expires {expires_at}, and its secret was written to {}.",
                sink.path.display()
            )),
        }
    }
}

/// Logs in, and prints the server's note for the user.
pub(crate) async fn log_in(
    body: &LoginRequest,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<Response<TokenEntry>, CliError> {
    let token = client.send(LOG_IN.with_body(body)).await?;
    token.header(header::NOTE).iter().for_each(|note| output.note(note));
    Ok(token)
}

/// The file to which the token's secret is written.
struct TokenSinkFile<'a> {
    path: &'a Path,
    directory: &'a Path,
    name: &'a str,
}

impl<'a> TokenSinkFile<'a> {
    /// Validates the path of `--token-sink-file`. Called before the login, so that a bad path does not lose a token.
    fn check(path: &'a Path) -> Result<Self, CliError> {
        let invalid_path = |reason: &str| {
            CliError::usage(
                format!("--token-sink-file {} {reason}", path.display()),
                "pass the path of a file, such as /run/carrack/token",
            )
        };

        let name =
            path.file_name().and_then(|name| name.to_str()).ok_or_else(|| invalid_path("is not a valid file name"))?;
        if path.is_dir() {
            return Err(invalid_path("is a directory"));
        }

        let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
        Ok(Self { path, directory: directory.unwrap_or_else(|| ".".as_ref()), name })
    }

    fn write(&self, secret: &str) -> Result<(), CliError> {
        files::write_all(self.directory, &[(self.name.into(), secret.as_bytes())]).map(drop)
    }
}

/// Runs `carrack logout`, which deletes the ACL token that `carrack login` created.
pub(crate) async fn logout(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(LOG_OUT.request()).await?;
    match output.format() {
        Format::Json => output.json(&json!({ "LoggedOut": true })),
        Format::Table => output.line("Logged out. The token is no longer valid."),
    }
}

//! `carrack login`: exchanges a workload's platform-signed JWT, or a person's OIDC sign-in, for an ACL token.

mod callback;
mod error;
mod oidc;
mod save;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    login_credential::{LoginCredentialArgs, SERVICE_ACCOUNT_TOKEN},
    output::{Format, Output, secret_file::SecretFileArgs},
};
use carrack_client::{
    Response,
    acl::{LoginRequest, TokenEntry},
    endpoints::{LOG_IN, LOG_OUT},
    header,
    value::Secret,
};
use clap::Args;
use serde_json::json;

pub use self::error::SignInError;
use self::oidc::OidcArgs;
use crate::cli::{
    Command,
    access::acl::{AclCommand, print_new_token},
    certificates::leaf::LeafCommand,
};

/// The arguments of `carrack login`.
#[derive(Clone, Debug, Args)]
pub struct LoginArgs {
    /// Name of the auth method; with --oidc, the default is the only method of type oidc that allows the flow
    #[arg(long, value_name = "NAME", required_unless_present = "oidc")]
    method: Option<String>,
    /// File with the workload's bearer token, a JWT signed by its platform
    #[arg(long, value_name = "FILE", default_value = SERVICE_ACCOUNT_TOKEN)]
    #[arg(conflicts_with_all = ["oidc", "device", "no_browser", "callback_port", "callback_host"])]
    bearer_token_file: PathBuf,
    #[command(flatten)]
    pub(crate) sign_in: OidcArgs,
    /// File to write the token's secret to, for use with CONSUL_HTTP_TOKEN_FILE; default: print the secret, or with
    /// --oidc, save the login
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
    pub(crate) async fn run(
        &self,
        client: &Client,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        let sink = self.token_sink_file.as_deref().map(TokenSinkFile::check).transpose()?;
        let meta = self.meta.iter().cloned().collect();

        let token = if self.sign_in.oidc {
            let saves_login = sink.is_none() && !output.has_secret_file();
            let login_file = saves_login.then(|| save::writable_login_file(environment)).transpose()?;

            let sign_in = self.sign_in.run(self.method.as_deref(), meta, client, environment, output).await?;
            if let Some(file) = login_file {
                return save::save_login(&sign_in, &file, client, environment, output).await;
            }
            sign_in.response.decode().expect("the response of a sign-in has the fields of a token")
        } else {
            // clap requires --method without --oidc.
            let method = self.method.clone().unwrap_or_default();
            let credential = LoginCredentialArgs { method, bearer_token_file: self.bearer_token_file.clone() };
            log_in(&LoginRequest { meta, ..credential.body()? }, client, output).await?
        };

        match sink {
            Some(sink) => sink.deliver(&token, client, output).await,
            None => print_new_token(&token, client, output),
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

/// Deletes a token whose secret could not be saved.
async fn discard_token(secret: &str, client: &Client) {
    // If this also fails, the token expires on its own.
    let _ = client.with_token(secret.to_owned()).unscoped().send(LOG_OUT.request()).await;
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

    async fn deliver(&self, token: &TokenEntry, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let secret = token.secret_id.as_ref().map_or("", Secret::expose);
        if let Err(error) = self.write(secret) {
            discard_token(secret, client).await;
            return Err(error);
        }

        let expires_at = token.expiration_time.as_deref().unwrap_or_default();
        match output.format() {
            Format::Json => output.json(&json!({ "AccessorID": token.accessor_id, "ExpirationTime": expires_at })),
            Format::Table => output.line(&format!(
                "Logged in. The token expires {expires_at}, and its secret was written to {}.",
                self.path.display()
            )),
        }
    }

    fn write(&self, secret: &str) -> Result<(), CliError> {
        files::write_all(self.directory, &[(self.name.into(), secret.as_bytes())]).map(drop)
    }
}

/// Returns whether a command that connects to a server acts with the saved login.
pub(crate) const fn uses_saved_login(command: &Command) -> bool {
    match command {
        // A renewal loop would outlive the person's token.
        Command::Leaf(LeafCommand::Get(arguments)) => !arguments.renewal.renew && arguments.login.is_none(),
        // `logout` reads the file itself, and the other two have their own credentials.
        Command::Logout | Command::Login(_) | Command::Acl(AclCommand::Bootstrap { .. }) => false,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_loop_does_not_use_the_saved_login() {
        let applies =
            |line: &str| uses_saved_login(&<crate::cli::Cli as clap::Parser>::parse_from(line.split(' ')).command);

        assert!(applies("carrack leaf get web --out web"));
        assert!(!applies("carrack leaf get web --out web --renew"));
    }
}

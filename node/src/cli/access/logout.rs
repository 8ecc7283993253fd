//! `carrack logout`: deletes the ACL token that `carrack login` created, and its saved login.

use std::collections::BTreeMap;

use carrack_cli::{
    client::{Client, login_file::SavedLogin, saved_login::LoginStatus},
    error::CliError,
    output::{Format, Output},
};
use carrack_client::{endpoints::LOG_OUT, error_reason::ErrorReason};
use serde_json::json;

const LOGGED_OUT: &str = "Logged out. The token is no longer valid.";

pub(crate) async fn run(
    client: &Client,
    environment: &BTreeMap<String, String>,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let Some((file, login)) = client.find_saved_login(environment, output) else {
        client.send(LOG_OUT.request()).await?;
        return print_result(true, LOGGED_OUT, output);
    };

    let status = delete_token(&login, client).await.inspect_err(|_| {
        output.note(&format!("the login stays in {}, so that you can retry", file.path().display()));
    })?;
    file.remove(&login, output).await?;

    match status {
        LoginStatus::Usable => print_result(true, LOGGED_OUT, output),
        LoginStatus::Expired => print_result(true, "Removed the saved login, which had expired.", output),
        LoginStatus::OtherDatacenter => {
            output.warning(&format!(
                "the token {} stays valid until {}, because the address no longer leads to its datacenter",
                login.accessor_id, login.expiration_time
            ));
            print_result(false, "Removed the saved login.", output)
        }
    }
}

/// Deletes the token of a saved login if the login is usable, and returns the status that it had.
pub(super) async fn delete_token(login: &SavedLogin, client: &Client) -> Result<LoginStatus, CliError> {
    let status = client.check_login(login).await?;
    if status != LoginStatus::Usable {
        return Ok(status);
    }

    // Another datacenter would report a valid local token as unknown.
    match client.with_login(login).unscoped().in_datacenter(None).send(LOG_OUT.request()).await {
        Ok(_) | Err(CliError::Refused { reason: Some(ErrorReason::TokenNotFound), .. }) => Ok(status),
        Err(error) => Err(error),
    }
}

fn print_result(is_logged_out: bool, message: &str, output: &mut Output<'_>) -> Result<(), CliError> {
    match output.format() {
        Format::Json => output.json(&json!({ "LoggedOut": is_logged_out })),
        Format::Table => output.line(message),
    }
}

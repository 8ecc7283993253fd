//! Saves a completed sign-in for later commands, and prints its summary.

use std::collections::BTreeMap;

use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_cli::{
    client::{
        Client,
        connection::{TOKEN_VARIABLES, first_variable},
        login_file::{LoginFile, SavedLogin},
    },
    error::CliError,
    output::{Format, Output},
};
use carrack_client::oidc::SignInToken;
use serde_json::json;

use super::{discard_token, oidc::SignIn};
use crate::cli::access::logout;

/// Called before the sign-in, so that the person does not authenticate in vain.
pub(super) fn writable_login_file(environment: &BTreeMap<String, String>) -> Result<LoginFile, CliError> {
    let file = LoginFile::from_environment(environment).ok_or_else(|| {
        CliError::usage(
            "cannot save a login, because neither XDG_STATE_HOME nor HOME is an absolute path",
            "set one of them, or write the token to a file with --token-sink-file",
        )
    })?;
    file.check_writable().map(|()| file)
}

pub(super) async fn save_login(
    sign_in: &SignIn,
    file: &LoginFile,
    client: &Client,
    environment: &BTreeMap<String, String>,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let token = &sign_in.response.token;
    let login = SavedLogin {
        accessor_id: token.accessor_id.clone(),
        secret_id: token.secret_id.clone().unwrap_or_default(),
        expiration_time: token.expiration_time.clone().unwrap_or_default(),
        datacenter: sign_in.datacenter.clone(),
        trust_domain: sign_in.trust_domain.clone(),
    };

    let saved = file.save(client.address(), login.clone(), output).await;
    if saved.is_err() {
        discard_token(login.secret_id.expose(), client).await;
    }

    // The previous token would otherwise stay valid after `carrack logout`.
    if let Some(previous) = saved?
        && let Err(error) = logout::delete_token(&previous, client).await
    {
        output.warning(&format!("your previous token stays valid until {}: {error}", previous.expiration_time));
    }

    if let Some((variable, _)) = first_variable(environment, TOKEN_VARIABLES) {
        output.warning(&format!("{variable} overrides the saved login; run `unset {variable}` to act as yourself"));
    }
    if login.is_expired() {
        output.warning(
            "commands will not use this login, because it has expired by this host's clock; correct the clock",
        );
    }

    print_summary(&sign_in.response, file, output)
}

fn print_summary(sign_in: &SignInToken, file: &LoginFile, output: &mut Output<'_>) -> Result<(), CliError> {
    let SignInToken { token, namespaces } = sign_in;
    let name = token.person.as_ref().map_or(&token.accessor_id, |person| &person.name);
    let namespace = token.tenancy.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let expires_at = token.expiration_time.as_deref().unwrap_or_default();
    let path = file.path().display().to_string();

    if output.format() == Format::Json {
        return output.json(&json!({
            "Name": name,
            "Namespace": namespace,
            "Namespaces": namespaces,
            "AccessorID": token.accessor_id,
            "ExpirationTime": expires_at,
            "File": path,
        }));
    }

    output.line(&format!("Signed in as {name} in the namespace {namespace}."))?;
    output.line(&format!("The login expires {expires_at}, and is saved in {path}."))?;

    let others: Vec<&str> = namespaces.iter().map(String::as_str).filter(|other| *other != namespace).collect();
    match others.as_slice() {
        [] => Ok(()),
        [only] => output.line(&format!("To switch, sign in again with --namespace {only}")),
        _ => output.line(&format!("To switch, sign in again with --namespace and one of: {}", others.join(", "))),
    }
}

//! `--auth-methods`: copies a former primary's auth methods and binding rules from its backup to the new primary.

use carrack_cli::{client::Client, error::CliError, output::Output};
use carrack_client::endpoints::{CREATE_BINDING_RULE, DELETE_AUTH_METHOD, LIST_AUTH_METHODS, WRITE_AUTH_METHOD};
use carrack_server::{
    backup::recover::UnlockedBackup,
    service::{
        ServiceError,
        login::export::{ExportedMethod, export_auth_methods},
    },
};

/// The action for an auth method that the new primary lacks.
#[derive(Clone, Copy)]
pub(super) enum CopyMode {
    Suggest,
    Plan,
    Write,
}

pub(super) async fn copy(
    client: &Client,
    backup: &UnlockedBackup,
    mode: CopyMode,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let unreadable = |error: ServiceError| CliError::usage(error.to_string(), "create the auth methods by hand");
    let methods = export_auth_methods(backup).map_err(unreadable)?;
    if methods.is_empty() {
        return Ok(());
    }

    let client = client.unscoped();
    let existing = client.send(LIST_AUTH_METHODS.request()).await?;

    for method in &methods {
        let name = &method.name;
        if let Some(entry) = existing.iter().find(|entry| entry.name == name.as_str()) {
            output.note(&format!("the auth method {name} already exists here, so the backup's is not copied"));
            if method.is_global && entry.token_locality.as_deref() != Some("global") {
                output.warning(&format!(
                    "{name} creates only local tokens here; create a global method with another name"
                ));
            } else if method.is_global && !matches!(mode, CopyMode::Suggest) {
                // After a failback, this is the method that was stranded. Its secret was not re-encrypted meanwhile.
                output.warning(&format!(
                    "{name} keeps its own binding rules and secret; if it predates the last switchover, review the \
                     rules and supply the secret again with `carrack acl auth-method update {name}`"
                ));
            }
            continue;
        }

        let note = match mode {
            CopyMode::Suggest => format!("the backup has the auth method {name}; add --auth-methods to copy it"),
            CopyMode::Plan => format!("the auth method {name} would be copied"),
            CopyMode::Write => {
                write(&client, method).await?;
                format!("copied the auth method {name} with its binding rules")
            }
        };
        output.note(&note);
    }
    Ok(())
}

async fn write(client: &Client, exported: &ExportedMethod) -> Result<(), CliError> {
    client.send(WRITE_AUTH_METHOD.with_json(&exported.method)).await?;

    for rule in &exported.rules {
        if let Err(error) = client.send(CREATE_BINDING_RULE.with_json(rule)).await {
            // A repeated command would skip a method that has only some of its rules.
            client.send(DELETE_AUTH_METHOD.request().variable(&exported.name)).await?;
            return Err(error);
        }
    }
    Ok(())
}

//! `carrack ca restore-key`: supplies the root keys that a promotion or a recovery has lost.

use std::path::PathBuf;

use carrack_authority::roots::root::{LOST_PROVIDER, NewRoot};
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output},
};
use carrack_client::{ca::RootKeyRequest, endpoints};
use carrack_server::backup::recover::UnlockedBackup;
use serde_json::json;

use crate::cli::cluster::snapshot::unlock;

/// The arguments of `carrack ca restore-key`.
#[derive(Clone, Debug, clap::Args)]
pub struct RestoreKeyArguments {
    /// Backup of the former primary that contains the key, or the settings of the CA provider that holds it. A
    /// directory of its scheduled backups selects the newest
    #[arg(long, value_name = "FILE", requires = "recovery_key", required_unless_present = "private_key")]
    snapshot: Option<PathBuf>,
    /// age key file of a recovery recipient of that backup
    #[arg(long, value_name = "FILE", requires = "snapshot")]
    recovery_key: Option<PathBuf>,
    /// PEM file with the private key of one root, instead of a backup
    #[arg(long, value_name = "FILE", requires = "root", conflicts_with = "snapshot")]
    private_key: Option<PathBuf>,
    /// ID of that root, as shown by `carrack ca status`
    #[arg(long, value_name = "ID", requires = "private_key")]
    root: Option<String>,
}

impl RestoreKeyArguments {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let backup = self.snapshot.as_deref().zip(self.recovery_key.as_deref());
        let backup = backup.map(|(file, recovery_key)| unlock(file, recovery_key, None, output)).transpose()?;

        let mut lost = roots_without_key(client).await?;
        if let Some((file, id)) = self.private_key.as_deref().zip(self.root.as_ref()) {
            let private_key = Some(files::secret_text(file)?.to_string());
            let body = RootKeyRequest { root_id: Some(id.clone()), private_key, provider_settings: None };
            client.send(endpoints::RESTORE_ROOT_KEY.with_body(&body)).await?;
            let remaining = roots_without_key(client).await?;
            lost.retain(|id| !remaining.contains(id));
        }
        let mut restored = Vec::new();
        for id in &lost {
            let is_restored = match &backup {
                Some(backup) => restore(client, backup, id).await?,
                None => true,
            };
            if is_restored {
                restored.push(id);
            }
        }
        if restored.is_empty() && !lost.is_empty() {
            let message = format!("the backup has no key of the roots {}", lost.join(", "));
            return Err(CliError::usage(message, "use a backup of the former primary from after the last rotation"));
        }

        if output.format() == Format::Json {
            return output.json(&json!({ "Restored": restored }));
        }
        if lost.is_empty() {
            return output.line("This datacenter has no lost key to restore. Nothing was changed.");
        }
        for id in &lost {
            if restored.contains(&id) {
                output.line(&format!("Restored the key of root {id}."))?;
            } else {
                output.line(&format!("The backup has no key of root {id}."))?;
            }
        }
        Ok(())
    }
}

/// Restores every lost key that the backup itself contains.
pub(in crate::cli) async fn restore_built_in(client: &Client, backup: &UnlockedBackup) -> Result<(), CliError> {
    for id in roots_without_key(client).await? {
        if let Some(body) = request(backup, &id).filter(|body| body.private_key.is_some()) {
            client.send(endpoints::RESTORE_ROOT_KEY.with_body(&body)).await?;
        }
    }
    Ok(())
}

async fn roots_without_key(client: &Client) -> Result<Vec<String>, CliError> {
    let status = client.send(endpoints::READ_CA_STATUS.request()).await?.value;
    Ok(status.roots.into_iter().filter(|root| root.provider == LOST_PROVIDER).map(|root| root.id).collect())
}

/// Returns the root with this ID in the backup's trust bundle.
fn find_root(backup: &UnlockedBackup, id: &str) -> Option<NewRoot> {
    let root = backup.state.roots().mesh().bundle().into_iter().find(|root| root.material.id.to_string() == id);
    root.map(|root| root.material.clone())
}

/// Returns the request that restores the key of root `id`, or `None` if the backup does not show where that key is.
pub(in crate::cli) fn request(backup: &UnlockedBackup, id: &str) -> Option<RootKeyRequest> {
    let root = find_root(backup, id)?;
    let text = |secret: &[u8]| String::from_utf8_lossy(secret).into_owned();
    let private_key = backup.root_key(&root).map(text);
    let provider_settings = if private_key.is_some() { None } else { Some(text(backup.provider_settings(&root)?)) };
    Some(RootKeyRequest { root_id: Some(id.into()), private_key, provider_settings })
}

/// Restores the key of root `id`. Returns `false` if the backup does not show where that key is.
pub(in crate::cli) async fn restore(client: &Client, backup: &UnlockedBackup, id: &str) -> Result<bool, CliError> {
    let Some(body) = request(backup, id) else { return Ok(false) };
    client.send(endpoints::RESTORE_ROOT_KEY.with_body(&body)).await.map(|_| true)
}

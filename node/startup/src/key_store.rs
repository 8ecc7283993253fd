//! Opens the key store of a starting server, and waits while the backend of its wrapping key is unavailable.

use std::{sync::Arc, time::Duration};

use carrack_authority::backoff::Backoff;
use carrack_base::{config::Config, data_directory::DataDirectory, keys::store::KeyStore, log};
use carrack_ports::error_chain::format_chain;
use carrack_server::{
    ServerPorts,
    key_encryption::{KeyEncryptionError, KeyStoreOpener, OpenedKeys},
};
use tokio::{sync::watch, time::sleep};

use super::server::OPENING;

/// The range of the delay between two attempts.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(5);

pub(super) async fn open(
    config: &Config,
    ports: &ServerPorts,
    (data, files): (&Arc<DataDirectory>, &Arc<dyn KeyStore>),
    progress: &watch::Sender<String>,
) -> Result<OpenedKeys, KeyEncryptionError> {
    let opener = KeyStoreOpener::new(&config.key_encryption, &ports.entropy, &ports.workers)?;
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);

    loop {
        match opener.open(data, files).await {
            Err(error) if error.is_transient() => {
                let reason = format!("waiting for the wrapping key: {}", format_chain(&error));
                if progress.send_replace(reason.clone()) != reason {
                    log::warn!(reason, "this server cannot start yet");
                }
                sleep(backoff.next_delay()).await;
            }
            result => {
                // A notification would report the server as started to systemd.
                progress.send_if_modified(|text| {
                    OPENING.clone_into(text);
                    false
                });
                return result;
            }
        }
    }
}

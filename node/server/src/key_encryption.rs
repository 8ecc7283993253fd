//! Encrypts a server's private keys on disk. A data key encrypts the keys, and a wrapping key outside the data
//! directory encrypts the data key. This module opens the key store, migrates it to the configured wrapping key, and
//! checks periodically that the server could restart.

mod store;
#[cfg(test)]
mod tests;
mod wrapping_keys;

use std::{io::ErrorKind, path::Path, sync::Arc, time::Duration};

use carrack_authority::{State, WatchKey, id::FeatureLevel};
use carrack_base::{
    config::key_encryption::{KeyEncryptionSettings, OFF, PREVIOUS_WRAPPING_KEY, WRAPPING_KEY, WrappingBackend},
    data_directory::{DataDirectory, DataDirectoryError, encrypted_keys_path},
    input_file::read_bytes,
    keys::store::{KeySlot, KeyStore, KeyStoreError},
    log,
    system::SystemEntropy,
};
use carrack_integrations::key_wrapping::WrapError;
use carrack_ports::{Entropy, NamedThreads, Workers, error_chain::format_chain};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;

use self::{
    store::{EncryptedKeyStore, Phase},
    wrapping_keys::WrappingKeys,
};
use crate::reconciler::{Step, StepError, Task, TaskScope};

/// Interval between checks of a key file.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks of Vault or an HSM. Each check logs in.
const REMOTE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The reason why a server cannot open its key store.
#[derive(Debug, thiserror::Error)]
pub enum KeyEncryptionError {
    #[error(transparent)]
    Store(#[from] KeyStoreError),
    #[error(transparent)]
    Data(#[from] DataDirectoryError),
    /// A wrapping key has invalid settings, or cannot wrap a new data key.
    #[error("cannot use {setting}")]
    Unusable { setting: &'static str, source: WrapError },
    #[error("cannot decrypt the private keys: {reason}")]
    Unavailable { reason: String },
    #[error(
        "cannot decrypt the private keys, which were encrypted with {encrypted_with}: {reason}. Provide the original \
         key as {WRAPPING_KEY}, or as {PREVIOUS_WRAPPING_KEY} to switch from it. If it is lost, see \
         docs/operations/key-encryption.md"
    )]
    WrongKey { encrypted_with: String, reason: String },
    #[error(
        "the data directory's identity file says that the private keys are encrypted, but keys/{} is missing. \
         Plaintext key files are not accepted in its place. Restore that file. If it is lost, see \
         docs/operations/key-encryption.md",
        KeySlot::Encrypted
    )]
    FileMissing,
}

impl KeyEncryptionError {
    /// Returns whether another attempt with the same settings may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Unusable { source: WrapError::Unavailable(_), .. })
    }
}

/// Opens a server's key store with its wrapping keys.
pub struct KeyStoreOpener {
    keys: Arc<WrappingKeys>,
    entropy: Arc<dyn Entropy>,
}

/// An open key store, with its encryption if a wrapping key is configured.
pub type OpenedKeys = (Arc<dyn KeyStore>, Option<Arc<KeyEncryption>>);

impl KeyStoreOpener {
    pub fn new(
        settings: &KeyEncryptionSettings,
        entropy: &Arc<dyn Entropy>,
        workers: &Arc<dyn Workers>,
    ) -> Result<Self, KeyEncryptionError> {
        Ok(Self { keys: Arc::new(WrappingKeys::new(settings, entropy, workers)?), entropy: entropy.clone() })
    }

    /// Opens the key store whose files are in `files`, and migrates it if the wrapping key has changed. Nothing is
    /// written until every call to a backend has succeeded.
    ///
    /// The plaintext keys of an existing server are not encrypted yet, because its feature level is still unknown.
    pub async fn open(
        &self,
        data: &Arc<DataDirectory>,
        files: &Arc<dyn KeyStore>,
    ) -> Result<OpenedKeys, KeyEncryptionError> {
        let is_marked = data.are_keys_encrypted()?;
        let Some(file) = store::read_file(&**files)? else {
            if is_marked == Some(true) {
                return Err(KeyEncryptionError::FileMissing);
            }

            let Some(current) = &self.keys.current else { return Ok((files.clone(), None)) };
            let data_key = current.new_data_key(&*self.entropy).await?;
            let phase = if is_marked.is_some() { Phase::Deferred } else { Phase::Migrating };
            return self.finish(self.store(data, files, data_key, phase), current.backend);
        };

        let (stored_key, setting) = self.keys.unwrap(&file.data_key).await?;
        let slots = stored_key.decrypt(&file)?;
        let is_complete = !store::has_plaintext_copies(&**files, &slots)? && is_marked == Some(true);
        let Some(current) = &self.keys.current else {
            store::write_plaintext(&**files, data, &slots)?;
            log::warn!("this server's private keys are now stored in plaintext, because {WRAPPING_KEY} is {OFF}");
            return Ok((files.clone(), None));
        };

        // Wrapping a new data key reveals whether the backend has a newer version of the wrapping key.
        let new_key = match current.new_data_key(&*self.entropy).await {
            Ok(key) if setting == WRAPPING_KEY && key.wrapped.wrapping_key == file.data_key.wrapping_key => None,
            Ok(key) => Some(key),
            Err(error) if setting == WRAPPING_KEY => {
                log::warn!(error = format_chain(&error), "cannot check for a newer version of the wrapping key");
                None
            }
            Err(error) => return Err(error),
        };

        let is_replaced = new_key.is_some();
        let phase = if is_complete { Phase::Encrypted } else { Phase::Migrating };
        let store = self.store(data, files, new_key.unwrap_or(stored_key), phase);
        if is_replaced {
            store.save(&slots)?;
            let from = &file.data_key.wrapping_key;
            let to = &store.data_key.wrapped.wrapping_key;
            log::info!(from, to, "changed the wrapping key of this server's private keys");
        }

        self.finish(store, current.backend)
    }

    fn store(
        &self,
        data: &Arc<DataDirectory>,
        files: &Arc<dyn KeyStore>,
        data_key: store::DataKey,
        phase: Phase,
    ) -> EncryptedKeyStore {
        let files = files.clone();
        let data = data.clone();
        let entropy = self.entropy.clone();
        EncryptedKeyStore { files, data, entropy, data_key, phase: Mutex::new(phase) }
    }

    fn finish(&self, store: EncryptedKeyStore, backend: WrappingBackend) -> Result<OpenedKeys, KeyEncryptionError> {
        if !store.is_deferred() {
            store.encrypt()?;
        }

        let store = Arc::new(store);
        let encryption =
            KeyEncryption { store: store.clone(), keys: self.keys.clone(), backend, problem: Mutex::default() };
        Ok((store, Some(Arc::new(encryption))))
    }
}

/// Checks, without contacting Vault or an HSM, whether a server with these settings could open the keys in `data_dir`.
/// It does not lock or change the directory.
pub async fn check_settings(settings: &KeyEncryptionSettings, data_dir: &Path) -> Result<(), KeyEncryptionError> {
    let entropy: Arc<dyn Entropy> = Arc::new(SystemEntropy);
    let workers: Arc<dyn Workers> = Arc::new(NamedThreads);
    let keys = WrappingKeys::new(settings, &entropy, &workers)?;
    if let Some(file) = keys.current.as_ref().filter(|current| current.backend == WrappingBackend::File) {
        file.new_data_key(&*entropy).await?;
    }

    let path = encrypted_keys_path(data_dir);
    let wrapped = match read_bytes(&path, KeySlot::Encrypted.bytes_max()) {
        Ok(bytes) => store::parse_file(&bytes)?.data_key,
        // The caller may be a user who cannot read the data directory.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => return Ok(()),
        Err(source) => return Err(KeyStoreError::Io { what: "read", path, source }.into()),
    };

    let mut backends = [&keys.current, &keys.previous].into_iter().flatten().map(|wrapper| wrapper.backend);
    if backends.any(|backend| backend != WrappingBackend::File && backend.as_str() == wrapped.backend) {
        return Ok(());
    }
    keys.unwrap(&wrapped).await.map(drop)
}

/// The key encryption of a running server, and the task that maintains it.
pub struct KeyEncryption {
    store: Arc<EncryptedKeyStore>,
    keys: Arc<WrappingKeys>,
    backend: WrappingBackend,
    /// The error of the last check.
    problem: Mutex<Option<String>>,
}

impl KeyEncryption {
    /// Completes the encryption of a data directory that has an identity file. The keys of an existing server stay in
    /// plaintext until its state has reached [`FeatureLevel::OLDEST`], because the release that wrote an older state
    /// may be unable to decrypt them. The task repeats the call whenever the level changes.
    pub fn encrypt_if_supported(&self, state: &State) -> Result<(), KeyStoreError> {
        if self.store.is_deferred() && !state.cluster().supports(FeatureLevel::OLDEST) {
            Ok(())
        } else {
            self.store.encrypt()
        }
    }

    /// Returns the backend of the wrapping key, or `None` while any private key is still stored in plaintext.
    pub fn active_backend(&self) -> Option<WrappingBackend> {
        self.store.is_encrypted().then_some(self.backend)
    }

    /// Returns the problem to report while the keys are not encrypted yet.
    pub(crate) fn plaintext_problem(&self) -> Option<String> {
        self.active_backend().is_none().then(|| {
            format!(
                "{WRAPPING_KEY} is set, but the private keys are still stored in plaintext; they are encrypted once \
                 the server has caught up with its datacenter and the wrapping key is available"
            )
        })
    }

    /// Returns the reason why the server could not restart, as of the last check.
    pub(crate) fn restart_problem(&self) -> Option<String> {
        let problem = self.problem.lock().clone()?;
        Some(format!("a restart would fail, so keep the server running: {problem}"))
    }

    /// Returns the problem to report if the wrapping key can be used without this server's credentials.
    pub(crate) fn exposure_problem(&self) -> Option<String> {
        self.keys.current.as_ref()?.exposure()
    }

    async fn check(&self) -> Result<(), KeyEncryptionError> {
        self.keys.unwrap(&self.store.data_key.wrapped).await?;
        Ok(self.store.verify()?)
    }
}

impl Task for KeyEncryption {
    fn name(&self) -> &'static str {
        "encrypt the private keys"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let problem = self.check().await.err().map(|error| format_chain(&error));
            let former = std::mem::replace(&mut *self.problem.lock(), problem.clone());
            if problem.is_some() && problem != former {
                log::warn!(problem, "this server could not decrypt its private keys after a restart");
            }

            // The wrapping key may have been lost since the server started.
            if problem.is_none() && !self.store.is_encrypted() {
                self.encrypt_if_supported(&observed.state)?;
            }

            let is_file = self.backend == WrappingBackend::File;
            Ok(Step::Idle(if is_file { FILE_CHECK_INTERVAL } else { REMOTE_CHECK_INTERVAL }))
        }
        .boxed()
    }
}

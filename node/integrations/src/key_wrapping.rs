//! The backends of wrapping keys. A wrapping key encrypts the data key with which a server encrypts its private keys.

mod file;
mod pkcs11;

use std::sync::Arc;

use carrack_base::{
    config::key_encryption::{WrappingBackend, WrappingKey},
    log,
};
use carrack_ports::{Entropy, Workers};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use zeroize::Zeroizing;

use self::{file::FileWrapper, pkcs11::HsmWrapper};
use crate::provider::vault::transit::TransitWrapper;

/// A failed call to a wrapping key's backend, with a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WrapError {
    /// The call may succeed later with the same settings.
    #[error("{0}")]
    Unavailable(String),
    /// The key is wrong or missing, or its settings are invalid.
    #[error("{0}")]
    Refused(String),
}

/// The result of wrapping a data key.
#[derive(Debug)]
pub struct Wrapped {
    /// The location of the wrapping key, and its version if the backend has versions.
    pub wrapping_key: String,
    pub ciphertext: Vec<u8>,
}

/// A wrapping key. Each call reads the key or the credentials again, so it succeeds only if it would after a restart.
pub trait KeyWrapper: Send + Sync {
    fn wrap<'a>(&'a self, data_key: &'a [u8]) -> BoxFuture<'a, Result<Wrapped, WrapError>>;

    /// Decrypts and authenticates the result of [`Self::wrap`].
    fn unwrap<'a>(&'a self, ciphertext: &'a [u8]) -> BoxFuture<'a, Result<Zeroizing<Vec<u8>>, WrapError>>;

    /// Describes how the key can be used without the server's credentials, if the last call has revealed that. Such a
    /// key is not refused, because existing data depends on it.
    fn exposure(&self) -> Option<String> {
        None
    }
}

/// Stores the result of [`KeyWrapper::exposure`], and logs it when it changes.
#[derive(Default)]
pub(crate) struct KeyExposure(Mutex<Option<String>>);

impl KeyExposure {
    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    pub(crate) fn set(&self, problem: Option<String>) {
        let mut stored = self.0.lock();
        if problem.is_some() && problem != *stored {
            log::warn!(problem, "a wrapping key is exposed");
        }
        *stored = problem;
    }
}

/// Validates the settings of a wrapping key and creates its client, without contacting the backend.
pub fn client(
    key: &WrappingKey,
    entropy: &Arc<dyn Entropy>,
    workers: &Arc<dyn Workers>,
) -> Result<Box<dyn KeyWrapper>, WrapError> {
    Ok(match key.backend {
        WrappingBackend::File => Box::new(FileWrapper(key.file().map(Into::into).unwrap_or_default())),
        WrappingBackend::Vault => {
            Box::new(TransitWrapper::new(key).map_err(|error| WrapError::Refused(error.to_string()))?)
        }
        WrappingBackend::Pkcs11 => Box::new(HsmWrapper::new(key, entropy.clone(), workers.clone())),
    })
}

//! Wraps and unwraps a server's data key with the configured wrapping keys.

use std::sync::Arc;

use carrack_base::config::key_encryption::{
    KeyEncryptionSettings, PREVIOUS_WRAPPING_KEY, WRAPPING_KEY, WrappingBackend, WrappingKey,
};
use carrack_integrations::key_wrapping::{self, KeyWrapper, WrapError};
use carrack_ports::{Entropy, Workers};
use carrack_proto::stored::keys::WrappedDataKey;
use zeroize::Zeroizing;

use super::{
    KeyEncryptionError,
    store::{DATA_KEY_BYTES, DataKey},
};

/// A configured wrapping key with the client for its backend.
pub(super) struct Wrapper {
    pub(super) setting: &'static str,
    pub(super) backend: WrappingBackend,
    client: Box<dyn KeyWrapper>,
}

impl Wrapper {
    /// Generates a data key and wraps it.
    pub(super) async fn new_data_key(&self, entropy: &dyn Entropy) -> Result<DataKey, KeyEncryptionError> {
        let mut bytes = Zeroizing::new([0; DATA_KEY_BYTES]);
        entropy.fill(&mut *bytes);
        let wrapped = self.client.wrap(&*bytes).await.map_err(|source| self.unusable(source))?;

        // A policy that allows only encryption would otherwise go unnoticed until the plaintext keys are deleted.
        let unwrapped = self.client.unwrap(&wrapped.ciphertext).await.map_err(|source| self.unusable(source))?;
        if unwrapped.as_slice() != bytes.as_slice() {
            return Err(self.unusable(WrapError::Refused("it does not decrypt what it has encrypted".into())));
        }

        let backend = self.backend.as_str().into();
        let wrapping_key = wrapped.wrapping_key;
        Ok(DataKey::new(&*bytes, WrappedDataKey { backend, wrapping_key, ciphertext: wrapped.ciphertext })?)
    }

    pub(super) fn exposure(&self) -> Option<String> {
        self.client.exposure()
    }

    fn unusable(&self, source: WrapError) -> KeyEncryptionError {
        KeyEncryptionError::Unusable { setting: self.setting, source }
    }
}

pub(super) struct WrappingKeys {
    pub(super) current: Option<Wrapper>,
    pub(super) previous: Option<Wrapper>,
}

impl WrappingKeys {
    pub(super) fn new(
        settings: &KeyEncryptionSettings,
        entropy: &Arc<dyn Entropy>,
        workers: &Arc<dyn Workers>,
    ) -> Result<Self, KeyEncryptionError> {
        let wrapper = |setting, key: &Option<WrappingKey>| -> Result<_, KeyEncryptionError> {
            let Some(key) = key else { return Ok(None) };
            let client = key_wrapping::client(key, entropy, workers);
            let client = client.map_err(|source| KeyEncryptionError::Unusable { setting, source })?;
            Ok(Some(Wrapper { setting, backend: key.backend, client }))
        };

        Ok(Self {
            current: wrapper(WRAPPING_KEY, &settings.wrapping_key)?,
            previous: wrapper(PREVIOUS_WRAPPING_KEY, &settings.previous_wrapping_key)?,
        })
    }

    /// Unwraps a data key with the first wrapping key that fits. Also returns the name of that key's setting.
    pub(super) async fn unwrap(&self, wrapped: &WrappedDataKey) -> Result<(DataKey, &'static str), KeyEncryptionError> {
        let mut reasons = Vec::new();
        let mut may_succeed_later = false;
        let wrappers = [&self.current, &self.previous].into_iter().flatten();
        for wrapper in Vec::from_iter(wrappers.filter(|wrapper| wrapper.backend.as_str() == wrapped.backend)) {
            match wrapper.client.unwrap(&wrapped.ciphertext).await {
                Ok(bytes) => return Ok((DataKey::new(&bytes, wrapped.clone())?, wrapper.setting)),
                Err(error) => {
                    may_succeed_later |= matches!(error, WrapError::Unavailable(_));
                    reasons.push(error.to_string());
                }
            }
        }

        if reasons.is_empty() {
            reasons.push(format!("no wrapping key of the type `{}` is configured", wrapped.backend));
        }
        let reason = reasons.join("; ");
        if may_succeed_later {
            return Err(KeyEncryptionError::Unavailable { reason });
        }
        Err(KeyEncryptionError::WrongKey { encrypted_with: wrapped.wrapping_key.clone(), reason })
    }
}

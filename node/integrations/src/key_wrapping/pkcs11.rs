//! A wrapping key in an HSM, accessed through PKCS#11.

use std::{sync::Arc, time::Duration};

use carrack_base::{
    config::key_encryption::WrappingKey,
    input_file::{read_text, trim_trailing_blank_lines},
    log,
};
use carrack_pkcs11::{Hsm, HsmError, HsmTokenConfig, IV_BYTES};
use carrack_ports::{Entropy, Workers, error_chain::format_chain};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::{KeyExposure, KeyWrapper, WrapError, Wrapped};
use crate::provider::pkcs11::{HsmCallError, HsmThreads, PIN_BYTES_MAX};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct HsmWrapper {
    key: WrappingKey,
    entropy: Arc<dyn Entropy>,
    threads: HsmThreads,
    exposure: KeyExposure,
}

impl HsmWrapper {
    pub(super) fn new(key: &WrappingKey, entropy: Arc<dyn Entropy>, workers: Arc<dyn Workers>) -> Self {
        Self { key: key.clone(), entropy, threads: HsmThreads::new(workers), exposure: KeyExposure::default() }
    }

    fn setting(&self, name: &str) -> String {
        self.key.attribute(name).unwrap_or_default().into()
    }

    fn location(&self) -> String {
        format!("the key `{}` in the HSM token `{}`", self.setting("KeyLabel"), self.setting("TokenLabel"))
    }

    fn record_exposure(&self, is_usable_without_pin: Result<bool, HsmError>) {
        match is_usable_without_pin {
            Ok(false) => self.exposure.set(None),
            Ok(true) => self.exposure.set(Some(format!(
                "{} decrypts without the PIN, because its CKA_PRIVATE is false; generate a key with --private, and \
                 change to that wrapping key (docs/operations/key-encryption.md)",
                self.location()
            ))),
            Err(error) => log::warn!(error = format_chain(&error), "cannot read the attributes of the wrapping key"),
        }
    }

    /// Logs in, and runs `work` with the key's label and a random IV.
    async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Hsm, &str, [u8; IV_BYTES]) -> Result<T, HsmError> + Send + 'static,
    ) -> Result<T, WrapError> {
        let pin_file = self.setting("PinFile");
        let label = self.setting("KeyLabel");
        let mut iv = [0; IV_BYTES];
        self.entropy.fill(&mut iv);

        let pin = read_text(pin_file.as_ref(), PIN_BYTES_MAX).await;
        let pin = pin.map_err(|error| WrapError::Unavailable(format!("PinFile {pin_file} cannot be read: {error}")))?;
        let config = HsmTokenConfig {
            module: self.setting("Module").into(),
            token: self.setting("TokenLabel"),
            pin: Zeroizing::new(trim_trailing_blank_lines(&pin).to_owned()),
        };

        let call = self.threads.run(move || work(&Hsm::open(&config)?, &label, iv));
        let result = timeout(CALL_TIMEOUT, call).await.unwrap_or(Err(HsmCallError::Timeout));
        let result = result.map_err(|error| WrapError::Unavailable(error.to_string()))?;

        result.map_err(|error| match error {
            HsmError::NoModule { .. }
            | HsmError::NotPkcs11 { .. }
            | HsmError::NoUniqueSecretKey { .. }
            | HsmError::WrongSecretKey { .. } => WrapError::Refused(format_chain(&error)),
            // This includes a wrong PIN. If the server exited, each restart would try that PIN and lock the token.
            _ => WrapError::Unavailable(format_chain(&error)),
        })
    }
}

impl KeyWrapper for HsmWrapper {
    fn wrap<'a>(&'a self, data_key: &'a [u8]) -> BoxFuture<'a, Result<Wrapped, WrapError>> {
        let data_key = Zeroizing::new(data_key.to_vec());
        async move {
            let ciphertext = self.call(move |hsm, label, iv| hsm.encrypt(label, iv, &data_key)).await?;
            Ok(Wrapped { wrapping_key: self.location(), ciphertext })
        }
        .boxed()
    }

    fn unwrap<'a>(&'a self, ciphertext: &'a [u8]) -> BoxFuture<'a, Result<Zeroizing<Vec<u8>>, WrapError>> {
        let ciphertext = ciphertext.to_vec();
        async move {
            let call = self.call(move |hsm, label, iv| {
                let data_key = hsm.decrypt(label, iv, &ciphertext)?;
                Ok((data_key, hsm.is_usable_without_pin(label)))
            });
            let (data_key, is_usable_without_pin) = call.await?;

            self.record_exposure(is_usable_without_pin);
            Ok(data_key)
        }
        .boxed()
    }

    fn exposure(&self) -> Option<String> {
        self.exposure.get()
    }
}

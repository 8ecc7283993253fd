//! Signers that fail temporarily, like keys in an unreachable HSM.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use carrack_authority::key::{KeyKind, PublicKey, Signer, SignerError};
use carrack_base::keys::secret::{KeyError, KeyFactory, SecretKey};

/// A switch that makes a server's signing operations fail. Clones share the same switch.
#[derive(Clone, Debug, Default)]
pub struct FailingSwitch(Arc<AtomicBool>);

impl FailingSwitch {
    /// Makes signing fail if `fails` is true, and restores it otherwise.
    pub fn fail(&self, fails: bool) {
        self.0.store(fails, Ordering::Relaxed);
    }

    fn fails(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A key factory whose signers fail while a [`FailingSwitch`] is on.
pub struct FailingKeyFactory<M> {
    inner: M,
    switch: FailingSwitch,
}

impl<M> FailingKeyFactory<M> {
    /// Wraps `inner` so that its signers fail while `switch` is on.
    pub fn new(inner: M, switch: FailingSwitch) -> Self {
        Self { inner, switch }
    }
}

impl<M: KeyFactory> KeyFactory for FailingKeyFactory<M> {
    fn generate(&self, kind: KeyKind) -> Result<SecretKey, KeyError> {
        self.inner.generate(kind)
    }

    fn import(&self, pem: &str) -> Result<SecretKey, KeyError> {
        self.inner.import(pem)
    }

    fn signer(&self, key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError> {
        let signer = self.inner.signer(key)?;
        Ok(Arc::new(FailingSigner { signer, switch: self.switch.clone() }))
    }
}

/// The error text that a signer returns while an injected signing fault is active.
pub const INJECTED_FAILURE: &str = "the device that holds the key is unreachable";

struct FailingSigner {
    signer: Arc<dyn Signer>,
    switch: FailingSwitch,
}

impl Signer for FailingSigner {
    fn public_key(&self) -> &PublicKey {
        self.signer.public_key()
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError> {
        if self.switch.fails() {
            let PublicKey { kind, id, .. } = *self.signer.public_key();
            return Err(SignerError { kind, id, reason: INJECTED_FAILURE.into() });
        }
        self.signer.sign(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
        random::Seed,
    };

    #[test]
    fn signing_fails_only_while_the_switch_is_on() {
        let switch = FailingSwitch::default();
        let factory = SeededKeyFactory::new(Seed(1), &ProcessIncarnation::new("a", 1), KeyRegistry::default());
        let factory = FailingKeyFactory::new(factory, switch.clone());
        let signer = factory.signer(&factory.generate(KeyKind::EcP256).unwrap()).unwrap();
        let before = signer.sign(b"x").unwrap();

        switch.fail(true);
        assert!(signer.sign(b"x").unwrap_err().to_string().contains("is unreachable"));

        switch.fail(false);
        assert_eq!(signer.sign(b"x").unwrap(), before);
    }
}

//! A signer whose private key stays in an HSM.

use std::{fmt, sync::Arc};

use carrack_authority::key::{PublicKey, Signer, SignerError};
use cryptoki::object::ObjectHandle;
use parking_lot::Mutex;

use crate::{
    error::HsmError,
    search,
    token::{Login, SessionError, TokenSession},
};

/// A private key in an HSM. Signing may block. Several threads may sign concurrently, but their calls to the token are
/// serialized.
pub struct HsmKey {
    login: Arc<Login>,
    public: PublicKey,
    cached: Mutex<SessionKeyHandle>,
}

/// A private key's object handle, which is valid only in the session that found it.
#[derive(Clone, Copy)]
struct SessionKeyHandle {
    session: u64,
    private: ObjectHandle,
}

impl HsmKey {
    /// Creates a key from the handle `private`, which was found in the session with the number `session`.
    pub(crate) fn new(login: Arc<Login>, public: PublicKey, session: u64, private: ObjectHandle) -> Self {
        Self { login, public, cached: Mutex::new(SessionKeyHandle { session, private }) }
    }

    fn handle(&self, active: &TokenSession) -> Result<ObjectHandle, SessionError> {
        let mut cached = self.cached.lock();
        if cached.session != active.number {
            *cached = SessionKeyHandle {
                session: active.number,
                private: search::require_private_key(active, &self.public)?,
            };
        }
        Ok(cached.private)
    }

    fn sign_in_token(&self, message: &[u8]) -> Result<Vec<u8>, HsmError> {
        self.login.with_session(|active| search::sign(active, self.handle(active)?, self.public.kind, message))
    }
}

impl Signer for HsmKey {
    fn public_key(&self) -> &PublicKey {
        &self.public
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError> {
        let to_signer_error =
            |error: HsmError| SignerError { kind: self.public.kind, id: self.public.id, reason: error.to_string() };
        self.sign_in_token(message).map_err(to_signer_error)
    }
}

impl fmt::Debug for HsmKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HsmKey({} {} in `{}`)", self.public.kind, self.public.id, self.login.display_label())
    }
}

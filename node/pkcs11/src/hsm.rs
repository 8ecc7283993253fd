//! An HSM's token, logged in: finds key pairs in it, and makes them.

use std::{fmt, sync::Arc};

use carrack_authority::{
    key::{KeyKind, PublicKey},
    redacted::Given,
};
use cryptoki::{
    object::{Attribute, ObjectClass, ObjectHandle},
    session::Session,
};

use crate::{
    code,
    error::HsmError,
    key::HsmKey,
    module::Module,
    place::Place,
    public, search, template,
    token::{Failure, Login, Opened},
};

/// A token of an HSM, logged in until the last clone and the last key of it are dropped. Its calls may block.
///
/// If the session ends (the token was pulled out, the HSM restarted), it is opened and logged in anew once, and the call is repeated.
#[derive(Clone)]
pub struct Hsm {
    login: Arc<Login>,
}

impl Hsm {
    /// Loads the module, finds the token by its label, and logs in. Whoever opens a token twice shares one login.
    ///
    /// A PIN that the token refused is not tried again in this process, because tokens lock after a few wrong ones.
    pub fn open(place: &Place) -> Result<Self, HsmError> {
        let login = Module::load(&place.module)?.token(&place.token)?.log_in(&place.pin)?;
        Ok(Self { login: Arc::new(login) })
    }

    /// The key pair whose private half has this CKA_LABEL. Several private keys with one label are an error.
    ///
    /// The key signs once here, which proves that the public key found beside it is its own.
    pub fn find(&self, label: &str) -> Result<Option<HsmKey>, HsmError> {
        self.login.work(|opened| {
            let Some(private) = search::labelled(opened, label)? else { return Ok(None) };
            let lonely = || HsmError::NoPublicKey { token: opened.token.clone(), label: Given::new(label).to_string() };
            let public = search::public_of(opened, private)?.ok_or_else(lonely)?;
            Ok(Some(HsmKey::new(Arc::clone(&self.login), public, opened.number, private)))
        })
    }

    /// Makes a key pair in the token: persistent, sensitive, not extractable, for signatures only. Its CKA_ID is the public key's id.
    ///
    /// A label that a key has is refused. Two processes that make one at the same moment can both succeed, and [`Self::find`] then says so.
    pub fn make(&self, label: &str, kind: KeyKind) -> Result<HsmKey, HsmError> {
        let public = self.login.work(|opened| {
            refuse_taken(opened, label)?;
            let mechanism = template::mechanism(kind);
            if !opened.mechanisms.contains(&mechanism.mechanism_type()) {
                let mechanisms = mechanism.mechanism_type().to_string();
                return Err(
                    HsmError::NoMechanism { token: opened.token.clone(), work: "make", kind, mechanisms }.into()
                );
            }
            let session = self.login.writing(opened.slot)?;
            // The id follows from the key, which does not exist yet. Until then the label, which is the pair's alone, stands there.
            let (public, private) = session.generate_key_pair(
                &mechanism,
                &template::public(kind, label, label.as_bytes()),
                &template::private(label, label.as_bytes()),
            )?;
            let unreadable =
                || HsmError::NoPublicKey { token: opened.token.clone(), label: Given::new(label).to_string() };
            let key = public::read(&session, public)?.ok_or_else(unreadable)?;
            let key = key.map_err(|reason| HsmError::KeyNotAccepted { token: opened.token.clone(), reason })?;
            name(&session, opened, &key, [private, public]);
            Ok(key)
        })?;
        self.of(&public)
    }

    /// Finds the matching private key, even if another tool generated it. Searches by CKA_ID, then by the public key.
    ///
    /// The key signs once here, which proves that it is the one.
    pub fn of(&self, key: &PublicKey) -> Result<HsmKey, HsmError> {
        self.login.work(|opened| {
            let private = search::expected(opened, key)?;
            Ok(HsmKey::new(Arc::clone(&self.login), key.clone(), opened.number, private))
        })
    }
}

fn refuse_taken(opened: &Opened, label: &str) -> Result<(), Failure> {
    for class in [ObjectClass::PRIVATE_KEY, ObjectClass::PUBLIC_KEY] {
        let wanted = [Attribute::Class(class), Attribute::Label(label.into())];
        if !search::objects(&opened.session, &wanted)?.is_empty() {
            let label = Given::new(label).to_string();
            return Err(HsmError::LabelTaken { token: opened.token.clone(), label }.into());
        }
    }
    Ok(())
}

/// Gives both halves the key's id as CKA_ID. Some tokens allow no change: the pair is found by the key itself there.
fn name(session: &Session, opened: &Opened, key: &PublicKey, halves: [ObjectHandle; 2]) {
    for half in halves {
        if let Err(error) = session.update_attributes(half, &[Attribute::Id(key.id.0.into())]) {
            let reason = code::named(&error);
            tracing::warn!(token = opened.token, key = %key.id, reason, "the token keeps its first CKA_ID for a new key");
            return;
        }
    }
}

impl fmt::Debug for Hsm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hsm(`{}`, ...)", self.login.shown())
    }
}

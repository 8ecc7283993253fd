//! Encrypts and decrypts small values with an AES key in an HSM token, in Galois/Counter Mode (GCM).

use carrack_authority::text::redacted::Redacted;
use cryptoki::{
    error::Error,
    mechanism::{Mechanism, aead::GcmParams},
    object::{Attribute, AttributeType, ObjectClass, ObjectHandle},
};
use zeroize::Zeroizing;

use crate::{
    code,
    error::HsmError,
    search,
    token::{SessionError, TokenSession},
};

/// The length of the initialization vector (IV), which precedes each ciphertext.
pub const IV_BYTES: usize = 12;
const TAG_BITS: u64 = 128;

pub(crate) fn encrypt(
    active: &TokenSession,
    label: &str,
    mut iv: [u8; IV_BYTES],
    plaintext: &[u8],
) -> Result<Vec<u8>, SessionError> {
    let ciphertext = active.session.encrypt(&gcm(&mut iv)?, find_key(active, label)?, plaintext)?;
    // Some HSMs replace the caller's IV with their own, so it is read after the call.
    Ok([&iv[..], &ciphertext].concat())
}

pub(crate) fn decrypt(
    active: &TokenSession,
    label: &str,
    probe_iv: [u8; IV_BYTES],
    encrypted: &[u8],
) -> Result<Zeroizing<Vec<u8>>, SessionError> {
    let key = find_key(active, label)?;
    let wrong_key =
        || HsmError::WrongSecretKey { token: active.token.clone(), label: Redacted::new(label).to_string() };
    let attempt = |encrypted: &[u8]| -> Result<_, SessionError> {
        let (&(mut iv), ciphertext) = encrypted.split_first_chunk::<IV_BYTES>().ok_or_else(wrong_key)?;
        Ok(Zeroizing::new(active.session.decrypt(&gcm(&mut iv)?, key, ciphertext)?))
    };

    match attempt(encrypted) {
        // Modules have no common code for a wrong tag: SoftHSM returns CKR_GENERAL_ERROR. If the key decrypts a new
        // value, the HSM works.
        Err(SessionError::Call(error)) if !code::is_session_lost(&error) => {
            attempt(&encrypt(active, label, probe_iv, &probe_iv)?)?;
            attempt(encrypted).map_err(|_| wrong_key().into())
        }
        result => result,
    }
}

pub(crate) fn is_usable_without_pin(active: &TokenSession, label: &str) -> Result<bool, SessionError> {
    let attributes = active.session.get_attributes(find_key(active, label)?, &[AttributeType::Private])?;
    Ok(attributes == [Attribute::Private(false)])
}

fn gcm(iv: &mut [u8]) -> Result<Mechanism<'_>, Error> {
    GcmParams::new(iv, &[], TAG_BITS.into()).map(Mechanism::AesGcm)
}

fn find_key(active: &TokenSession, label: &str) -> Result<ObjectHandle, SessionError> {
    let template = [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::Label(label.into())];
    match search::objects(&active.session, &template)?.as_slice() {
        [key] => Ok(*key),
        keys => {
            let token = active.token.clone();
            let label = Redacted::new(label).to_string();
            Err(HsmError::NoUniqueSecretKey { token, label, keys: keys.len() }.into())
        }
    }
}

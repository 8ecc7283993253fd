//! Finds private keys and their matching public keys in an HSM token. Attributes only identify candidate pairs, and a
//! test signature proves the match.

use carrack_authority::{
    key::{KeyKind, PublicKey},
    text::redacted::Redacted,
};
use cryptoki::{
    error::Error,
    object::{Attribute, AttributeType, ObjectClass, ObjectHandle},
    session::Session,
};

use crate::{
    code,
    error::HsmError,
    public, signature,
    token::{SessionError, TokenSession},
};

/// Maximum number of objects with the same label or CKA_ID to examine.
const OBJECTS_MAX: usize = 16;

/// Maximum number of keys of one class to compare on a token that cannot search by key value. A YubiHSM 2 holds 256
/// objects.
const LISTED_KEYS_MAX: usize = 1024;

/// The test message that is signed to prove that a private key matches a public key. No X.509 structure starts with
/// these bytes.
const PROOF: &[u8] = b"carrack: this private key belongs to its public key";

/// Returns up to [`OBJECTS_MAX`] objects with these attributes.
pub(crate) fn objects(session: &Session, template: &[Attribute]) -> Result<Vec<ObjectHandle>, Error> {
    session.iter_objects(template)?.take(OBJECTS_MAX).collect()
}

/// Returns the private key with this label. Fails if there are several.
pub(crate) fn find_private_by_label(active: &TokenSession, label: &str) -> Result<Option<ObjectHandle>, SessionError> {
    let template = [Attribute::Class(ObjectClass::PRIVATE_KEY), Attribute::Label(label.into())];
    match objects(&active.session, &template)?.as_slice() {
        [] => Ok(None),
        [key] => Ok(Some(*key)),
        several => Err(SessionError::Known(HsmError::SeveralKeys {
            token: active.token.clone(),
            label: Redacted::new(label).to_string(),
            keys: several.len(),
        })),
    }
}

/// Finds the public key for a private key. Reads it from the private key object itself, or from a public key object
/// with the same CKA_ID or label.
pub(crate) fn find_public_key(active: &TokenSession, private: ObjectHandle) -> Result<Option<PublicKey>, SessionError> {
    let session = &active.session;
    let kind = key_type(session, private)?;

    let mut candidates = vec![private];
    for shared in links(session, private)? {
        for object in objects(session, &[Attribute::Class(ObjectClass::PUBLIC_KEY), shared])? {
            if key_type(session, object)? == kind {
                candidates.push(object);
            }
        }
    }

    let mut unsupported = None;
    for candidate in candidates {
        match public::read(session, candidate)? {
            Some(Ok(key)) if is_pair(active, private, &key)? => return Ok(Some(key)),
            Some(Err(reason)) => {
                unsupported = Some(HsmError::UnsupportedKey { token: active.token.clone(), reason });
            }
            _ => {}
        }
    }

    unsupported.map_or(Ok(None), |error| Err(error.into()))
}

/// Finds the private key for a public key. Tries the CKA_ID that carrack assigns, then a search by key value, then a
/// scan of all keys.
///
/// Only the second step searches by attributes other than class, ID and label, which are all that a YubiHSM supports.
fn find_private_key(active: &TokenSession, key: &PublicKey) -> Result<Option<ObjectHandle>, SessionError> {
    let session = &active.session;
    if let Some(private) = linked_private(active, key, Attribute::Id(key.id.0.into()))? {
        return Ok(Some(private));
    }

    let by_value = public::search_attributes(key).into_iter().map(|value| (value, true));
    let by_class = [ObjectClass::PUBLIC_KEY, ObjectClass::PRIVATE_KEY].map(|class| (Attribute::Class(class), false));
    for (attribute, is_optional) in by_value.chain(by_class) {
        let found = session.iter_objects(&[attribute]).and_then(|found| found.take(LISTED_KEYS_MAX).collect());
        let found: Vec<ObjectHandle> = match found {
            Err(error) if is_optional && !code::is_session_lost(&error) => continue,
            found => found?,
        };

        for object in found {
            if let Some(private) = private_of_object(active, key, object)? {
                return Ok(Some(private));
            }
        }
    }

    Ok(None)
}

/// Returns the private key that pairs with the PKCS#11 object `object`, if that object holds the public key `key`. The
/// check is needed because an HSM token may ignore a search attribute and return unrelated objects.
fn private_of_object(
    active: &TokenSession,
    key: &PublicKey,
    object: ObjectHandle,
) -> Result<Option<ObjectHandle>, SessionError> {
    let session = &active.session;
    match public::read(session, object) {
        Ok(Some(Ok(found))) if found == *key => {}
        Err(error) if code::is_session_lost(&error) => return Err(error.into()),
        // Skip unreadable objects, so that another application's key cannot abort the search.
        _ => return Ok(None),
    }

    if session.get_attributes(object, &[AttributeType::Class])? == [Attribute::Class(ObjectClass::PRIVATE_KEY)] {
        return Ok(is_pair(active, object, key)?.then_some(object));
    }

    for link in links(session, object)? {
        if let Some(private) = linked_private(active, key, link)? {
            return Ok(Some(private));
        }
    }
    Ok(None)
}

/// Finds the private key that has this CKA_ID or CKA_LABEL and matches `key`.
fn linked_private(
    active: &TokenSession,
    key: &PublicKey,
    link: Attribute,
) -> Result<Option<ObjectHandle>, SessionError> {
    let Some(kind) = public::key_type(key.kind).map(|kind| [Attribute::KeyType(kind)]) else { return Ok(None) };

    for private in objects(&active.session, &[Attribute::Class(ObjectClass::PRIVATE_KEY), link])? {
        if key_type(&active.session, private)? == kind && is_pair(active, private, key)? {
            return Ok(Some(private));
        }
    }
    Ok(None)
}

fn key_type(session: &Session, object: ObjectHandle) -> Result<Vec<Attribute>, Error> {
    session.get_attributes(object, &[AttributeType::KeyType])
}

/// Finds the private key for a public key, and fails if there is none.
pub(crate) fn require_private_key(active: &TokenSession, key: &PublicKey) -> Result<ObjectHandle, SessionError> {
    let missing = || HsmError::NoKey { token: active.token.clone(), kind: key.kind, id: key.id };
    Ok(find_private_key(active, key)?.ok_or_else(missing)?)
}

/// Returns the object's non-empty CKA_ID and CKA_LABEL, which the two objects of a key pair share.
fn links(session: &Session, object: ObjectHandle) -> Result<Vec<Attribute>, Error> {
    let mut links = session.get_attributes(object, &[AttributeType::Id, AttributeType::Label])?;
    links.retain(|link| !matches!(link, Attribute::Id(octets) | Attribute::Label(octets) if octets.is_empty()));
    Ok(links)
}

fn is_pair(active: &TokenSession, private: ObjectHandle, key: &PublicKey) -> Result<bool, SessionError> {
    match sign(active, private, key.kind, PROOF) {
        Ok(signature) => Ok(signature::is_valid(key, PROOF, &signature)),
        // A signature of the wrong length means that the private key has another size.
        Err(SessionError::Known(HsmError::MalformedSignature { .. })) => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Signs `message` with a private key in the token.
pub(crate) fn sign(
    active: &TokenSession,
    private: ObjectHandle,
    kind: KeyKind,
    message: &[u8],
) -> Result<Vec<u8>, SessionError> {
    let Some((mechanism, input)) = signature::first_supported(signature::mechanisms(kind), &active.mechanisms) else {
        let needed = signature::mechanisms(kind)
            .iter()
            .map(|(mechanism, _)| mechanism.mechanism_type().to_string())
            .collect::<Vec<_>>();
        let mechanisms = needed.join(", ");
        return Err(HsmError::NoMechanism { token: active.token.clone(), work: "sign with", kind, mechanisms }.into());
    };

    let raw_signature = active.session.sign(&mechanism, private, &signature::input(kind, input, message))?;
    signature::to_x509_signature(kind, raw_signature)
        .ok_or_else(|| HsmError::MalformedSignature { token: active.token.clone(), kind }.into())
}

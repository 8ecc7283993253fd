//! Finds private keys and the public ones that belong to them. The token's attributes only suggest a pair: a signature proves it.

use carrack_authority::{
    key::{KeyKind, PublicKey},
    redacted::Given,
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
    token::{Failure, Opened},
};

/// How many objects with one label or CKA_ID are looked at.
const OBJECTS_MAX: usize = 16;

/// How many keys of one class are compared on a token that cannot search by key value. A YubiHSM 2 holds 256 objects.
const LISTED_KEYS_MAX: usize = 1024;

/// What a key signs to prove its public half. It is the beginning of no X.509 structure.
const PROOF: &[u8] = b"carrack: this private key belongs to its public key";

/// The objects with these attributes, at most [`OBJECTS_MAX`].
pub(crate) fn objects(session: &Session, wanted: &[Attribute]) -> Result<Vec<ObjectHandle>, Error> {
    session.iter_objects(wanted)?.take(OBJECTS_MAX).collect()
}

/// The one private key with this label.
pub(crate) fn labelled(opened: &Opened, label: &str) -> Result<Option<ObjectHandle>, Failure> {
    let wanted = [Attribute::Class(ObjectClass::PRIVATE_KEY), Attribute::Label(label.into())];
    match objects(&opened.session, &wanted)?.as_slice() {
        [] => Ok(None),
        [key] => Ok(Some(*key)),
        several => Err(Failure::Known(HsmError::SeveralKeys {
            token: opened.token.clone(),
            label: Given::new(label).to_string(),
            keys: several.len(),
        })),
    }
}

/// The public key of a private one: as its own object tells it, or as a public object with its CKA_ID or its label does.
pub(crate) fn public_of(opened: &Opened, private: ObjectHandle) -> Result<Option<PublicKey>, Failure> {
    let session = &opened.session;
    let kind = key_type(session, private)?;
    let mut tellers = vec![private];
    for shared in links(session, private)? {
        for object in objects(session, &[Attribute::Class(ObjectClass::PUBLIC_KEY), shared])? {
            if key_type(session, object)? == kind {
                tellers.push(object);
            }
        }
    }
    let mut not_accepted = None;
    for teller in tellers {
        match public::read(session, teller)? {
            Some(Ok(key)) if is_pair(opened, private, &key)? => return Ok(Some(key)),
            Some(Err(reason)) => {
                not_accepted = Some(HsmError::KeyNotAccepted { token: opened.token.clone(), reason });
            }
            _ => {}
        }
    }
    not_accepted.map_or(Ok(None), |error| Err(error.into()))
}

/// The private key of a public one. Tries the CKA_ID that carrack assigns, then a search by key value, then a list of all keys.
///
/// Only the second step searches by other attributes than class, ID and label, which are all that a YubiHSM supports.
fn private_of(opened: &Opened, key: &PublicKey) -> Result<Option<ObjectHandle>, Failure> {
    let session = &opened.session;
    if let Some(private) = linked_private(opened, key, Attribute::Id(key.id.0.into()))? {
        return Ok(Some(private));
    }
    let by_value = public::searches(key).into_iter().map(|value| (value, true));
    let by_class = [ObjectClass::PUBLIC_KEY, ObjectClass::PRIVATE_KEY].map(|class| (Attribute::Class(class), false));
    for (wanted, is_optional) in by_value.chain(by_class) {
        let found = session.iter_objects(&[wanted]).and_then(|found| found.take(LISTED_KEYS_MAX).collect());
        let found: Vec<ObjectHandle> = match found {
            Err(error) if is_optional && !code::is_lost(&error) => continue,
            found => found?,
        };
        for object in found {
            if let Some(private) = private_of_object(opened, key, object)? {
                return Ok(Some(private));
            }
        }
    }
    Ok(None)
}

/// The private half of `object`, if `object` holds `key`. A token may ignore a search attribute and return unrelated objects.
fn private_of_object(opened: &Opened, key: &PublicKey, object: ObjectHandle) -> Result<Option<ObjectHandle>, Failure> {
    let session = &opened.session;
    match public::read(session, object) {
        Ok(Some(Ok(found))) if found == *key => {}
        Err(error) if code::is_lost(&error) => return Err(error.into()),
        // Another application's unreadable key must not hide this one.
        _ => return Ok(None),
    }
    if session.get_attributes(object, &[AttributeType::Class])? == [Attribute::Class(ObjectClass::PRIVATE_KEY)] {
        return Ok(is_pair(opened, object, key)?.then_some(object));
    }
    for link in links(session, object)? {
        if let Some(private) = linked_private(opened, key, link)? {
            return Ok(Some(private));
        }
    }
    Ok(None)
}

/// The private key that has this CKA_ID or CKA_LABEL and belongs to `key`.
fn linked_private(opened: &Opened, key: &PublicKey, link: Attribute) -> Result<Option<ObjectHandle>, Failure> {
    let kind = [Attribute::KeyType(public::key_type(key.kind))];
    for private in objects(&opened.session, &[Attribute::Class(ObjectClass::PRIVATE_KEY), link])? {
        if key_type(&opened.session, private)? == kind && is_pair(opened, private, key)? {
            return Ok(Some(private));
        }
    }
    Ok(None)
}

fn key_type(session: &Session, object: ObjectHandle) -> Result<Vec<Attribute>, Error> {
    session.get_attributes(object, &[AttributeType::KeyType])
}

/// The private key of a public one, which must be there.
pub(crate) fn expected(opened: &Opened, key: &PublicKey) -> Result<ObjectHandle, Failure> {
    let missing = || HsmError::NoKey { token: opened.token.clone(), kind: key.kind, id: key.id };
    Ok(private_of(opened, key)?.ok_or_else(missing)?)
}

/// What both halves of a pair share: their CKA_ID and their label, where the object has them.
fn links(session: &Session, object: ObjectHandle) -> Result<Vec<Attribute>, Error> {
    let mut links = session.get_attributes(object, &[AttributeType::Id, AttributeType::Label])?;
    links.retain(|link| !matches!(link, Attribute::Id(octets) | Attribute::Label(octets) if octets.is_empty()));
    Ok(links)
}

fn is_pair(opened: &Opened, private: ObjectHandle, key: &PublicKey) -> Result<bool, Failure> {
    match sign(opened, private, key.kind, PROOF) {
        Ok(signature) => Ok(signature::is_of(key, PROOF, &signature)),
        // A key of another size.
        Err(Failure::Known(HsmError::OddSignature { .. })) => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Signs with a private key of the token.
pub(crate) fn sign(opened: &Opened, private: ObjectHandle, kind: KeyKind, message: &[u8]) -> Result<Vec<u8>, Failure> {
    let Some((mechanism, input)) = signature::offered(signature::mechanisms(kind), &opened.mechanisms) else {
        let needed = signature::mechanisms(kind)
            .iter()
            .map(|(mechanism, _)| mechanism.mechanism_type().to_string())
            .collect::<Vec<_>>();
        let mechanisms = needed.join(", ");
        return Err(HsmError::NoMechanism { token: opened.token.clone(), work: "sign with", kind, mechanisms }.into());
    };
    let answer = opened.session.sign(&mechanism, private, &signature::input(kind, input, message))?;
    signature::encoded(kind, answer).ok_or_else(|| HsmError::OddSignature { token: opened.token.clone(), kind }.into())
}

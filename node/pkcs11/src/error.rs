//! Errors from using an HSM or its keys. Errors never contain a PIN.

use std::path::PathBuf;

use carrack_authority::{id::KeyId, key::KeyKind, x509::public_key::PublicKeyError};

use crate::pin::PinDefect;

/// An error from using an HSM or one of its keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HsmError {
    #[error("the PKCS#11 provider does not support {0} keys; choose an EC, Ed25519 or RSA key type")]
    UnsupportedKeyType(KeyKind),
    /// The PKCS#11 module file is missing or unreadable.
    #[error(
        "the PKCS#11 module {} cannot be read: {reason}; install the HSM's software on this server, or correct the \
         path",
        path.display()
    )]
    NoModule { path: PathBuf, reason: String },
    /// The file is not a shared library, or does not implement PKCS#11.
    #[error(
        "{} cannot be loaded as a PKCS#11 module on this server: {reason}; specify the PKCS#11 shared library from \
         the HSM vendor",
        path.display()
    )]
    NotPkcs11 {
        path: PathBuf,
        /// The dynamic loader's error message.
        reason: String,
    },
    /// The module failed to initialize or to list its tokens.
    #[error("the PKCS#11 module {} failed: {reason}; check the module's configuration file and log", path.display())]
    NotStarted {
        path: PathBuf,
        /// The failed PKCS#11 call and its return code.
        reason: String,
    },
    /// No token has this label.
    #[error(
        "the PKCS#11 module {} has no token with the label `{label}` (available tokens: {found}); correct the \
         label, or connect the HSM",
        path.display()
    )]
    NoToken {
        path: PathBuf,
        label: String,
        /// The labels of the available tokens.
        found: String,
    },
    /// Several tokens have this label.
    #[error("{tokens} tokens of the PKCS#11 module {} have the label `{label}`; give each token a unique label", path.display())]
    SeveralTokens {
        path: PathBuf,
        label: String,
        /// The number of tokens with this label.
        tokens: usize,
    },
    /// The PIN is malformed, so no login was attempted.
    #[error("the PIN was not sent to the HSM token `{token}`, because {defect}; correct Pin, PinFile or PinVariable")]
    MalformedPin { token: String, defect: PinDefect },
    /// The token rejected the PIN.
    #[error(
        "the HSM token `{token}` rejected the PIN; provide the correct PIN (this one is not retried, because tokens \
         lock after a few failed logins)"
    )]
    WrongPin { token: String },
    /// The token rejected this PIN earlier, so no login was attempted.
    #[error(
        "the HSM token `{token}` rejected this PIN earlier, and it is not retried because tokens lock after a few \
         failed logins; provide the correct PIN, or restart this process if the token's PIN has since been changed \
         to this one"
    )]
    PinRefusedBefore { token: String },
    /// The token's user PIN is locked.
    #[error(
        "the PIN of the HSM token `{token}` is locked after too many failed logins; the token's security officer \
         can set a new PIN"
    )]
    PinLocked { token: String },
    /// A key pair cannot be generated, because its label is already in use.
    #[error(
        "the HSM token `{token}` already has a key with the label `{label}`; use that key, or choose another label"
    )]
    LabelTaken { token: String, label: String },
    /// Several private keys have the label.
    #[error("{keys} private keys in the HSM token `{token}` have the label `{label}`; give each key a unique label")]
    SeveralKeys {
        token: String,
        label: String,
        /// The number of private keys with this label.
        keys: usize,
    },
    /// The token has no private key that matches this public key.
    #[error(
        "the HSM token `{token}` has no private key that matches the {kind} public key {id}; configure the token \
         that holds the key, or import the private and public key with the same CKA_ID"
    )]
    NoKey { token: String, kind: KeyKind, id: KeyId },
    /// The token has no public key that matches a private key.
    #[error(
        "the HSM token `{token}` has no public key that matches its private key `{label}`; import the public key \
         into the token with the same CKA_ID as the private key"
    )]
    NoPublicKey {
        token: String,
        /// The label of the private key.
        label: String,
    },
    /// No AES key has the label, or several do.
    #[error("the HSM token `{token}` has {keys} secret keys with the label `{label}`, but must have exactly one")]
    NoUniqueSecretKey { token: String, label: String, keys: usize },
    /// The AES key works, but did not encrypt the ciphertext.
    #[error("the key `{label}` in the HSM token `{token}` is a different key")]
    WrongSecretKey { token: String, label: String },
    /// A key in the token has a type that carrack does not support.
    #[error("a key in the HSM token `{token}` cannot be used: {reason}")]
    UnsupportedKey { token: String, reason: PublicKeyError },
    /// The token supports no PKCS#11 mechanism for this key type.
    #[error(
        "the HSM token `{token}` cannot {work} {kind} keys: it has none of the mechanisms {mechanisms}; choose \
         another EC, Ed25519 or RSA key type or another token"
    )]
    NoMechanism {
        token: String,
        /// The unsupported operation, as a verb phrase.
        work: &'static str,
        kind: KeyKind,
        /// The mechanisms that would support the operation.
        mechanisms: String,
    },
    /// The token returned a signature with the wrong length for the key type.
    #[error(
        "the HSM token `{token}` returned a signature with the wrong length for the key type {kind}; update the \
         HSM's PKCS#11 module, or choose another key type"
    )]
    MalformedSignature { token: String, kind: KeyKind },
    /// Any other failed PKCS#11 call.
    #[error("a call to the HSM token `{token}` failed ({reason}); {advice}")]
    Refused {
        token: String,
        /// The failed PKCS#11 call and its return code.
        reason: String,
        advice: &'static str,
    },
}

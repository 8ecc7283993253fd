//! Why an HSM, or a key in it, cannot be used. No error holds a PIN.

use std::path::PathBuf;

use carrack_authority::{
    id::KeyId,
    key::KeyKind,
    x509::public_key::{ACCEPTED_KEYS, PublicKeyError},
};

use crate::pin::PinDefect;

/// An HSM, or a key in it, cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HsmError {
    /// The module's file is not there or not readable.
    #[error(
        "the PKCS#11 module {} cannot be read: {reason}; install the HSM's software on this server, or correct the path",
        path.display()
    )]
    NoModule {
        /// The path that was given.
        path: PathBuf,
        /// What the system said.
        reason: String,
    },
    /// The file is no shared library, or not one of PKCS#11.
    #[error(
        "{} is no PKCS#11 module for this server: {reason}; name the shared library that the HSM's maker gives for PKCS#11",
        path.display()
    )]
    NotPkcs11 {
        /// The file.
        path: PathBuf,
        /// What the loader said.
        reason: String,
    },
    /// The module refused to start, or to list its tokens.
    #[error("the PKCS#11 module {} does not work: {reason}; check its own configuration file and its log", path.display())]
    NotStarted {
        /// The module.
        path: PathBuf,
        /// The call and its code.
        reason: String,
    },
    /// No token has this label.
    #[error(
        "the PKCS#11 module {} has no token with the label `{label}`, but {found}; correct the label, or connect the HSM",
        path.display()
    )]
    NoToken {
        /// The module.
        path: PathBuf,
        /// The label that was given.
        label: String,
        /// The tokens that there are.
        found: String,
    },
    /// Several tokens have this label.
    #[error("{tokens} tokens of the PKCS#11 module {} have the label `{label}`; give each a label of its own", path.display())]
    SeveralTokens {
        /// The module.
        path: PathBuf,
        /// Their label.
        label: String,
        /// How many.
        tokens: usize,
    },
    /// The PIN cannot be correct, so no login was attempted.
    #[error("the PIN was not sent to the token `{token}`, because {defect}; correct Pin, PinFile or PinVariable")]
    MalformedPin {
        /// The token.
        token: String,
        /// What is wrong with the PIN.
        defect: PinDefect,
    },
    /// The token refused the PIN just now.
    #[error(
        "the token `{token}` refused the PIN; it is not tried again, because tokens lock after a few wrong ones: give the right one"
    )]
    WrongPin {
        /// The token.
        token: String,
    },
    /// The token refused this PIN before, so that it was not asked again.
    #[error(
        "the token `{token}` refused this PIN before, and was not asked again, because tokens lock after a few wrong ones: give the \
         right one; if the token's PIN has been set to this one since, restart this process"
    )]
    PinRefusedBefore {
        /// The token.
        token: String,
    },
    /// The token locked its PIN.
    #[error(
        "the PIN of the token `{token}` is locked after too many wrong ones; its security officer can set a new one"
    )]
    PinLocked {
        /// The token.
        token: String,
    },
    /// A key pair was to be made under a label that is taken.
    #[error("the token `{token}` has a key with the label `{label}` already; use that one, or choose another label")]
    LabelTaken {
        /// The token.
        token: String,
        /// The label.
        label: String,
    },
    /// Several private keys have the label.
    #[error("{keys} private keys in the token `{token}` have the label `{label}`; give each a label of its own")]
    SeveralKeys {
        /// The token.
        token: String,
        /// Their label.
        label: String,
        /// How many.
        keys: usize,
    },
    /// The token has no private key of this public key.
    #[error(
        "the token `{token}` has no private key that signs for the {kind} key {id}; name the token that has it, or import it with its \
         public key and one CKA_ID for both"
    )]
    NoKey {
        /// The token.
        token: String,
        /// The kind of the key.
        kind: KeyKind,
        /// The key.
        id: KeyId,
    },
    /// The public key of a private key is not to be found.
    #[error(
        "the token `{token}` has no public key that belongs to its private key `{label}`; write the public key into it, with the \
         CKA_ID of the private key"
    )]
    NoPublicKey {
        /// The token.
        token: String,
        /// The label of the private key.
        label: String,
    },
    /// A key in the token is of a kind that this CA does not use.
    #[error("a key in the token `{token}` cannot be used: {reason}")]
    KeyNotAccepted {
        /// The token.
        token: String,
        /// Why.
        reason: PublicKeyError,
    },
    /// The token has no mechanism for this kind of key.
    #[error(
        "the token `{token}` cannot {work} {kind} keys: it has none of the mechanisms {mechanisms}; choose another kind of key (there are \
         {ACCEPTED_KEYS}) or another token"
    )]
    NoMechanism {
        /// The token.
        token: String,
        /// What it should do with the key.
        work: &'static str,
        /// The kind of the key.
        kind: KeyKind,
        /// Those that would do.
        mechanisms: String,
    },
    /// The token signed, but not with what the mechanism should give.
    #[error(
        "the token `{token}` made a signature that is none of a {kind} key; update the HSM's module, or choose another kind of key"
    )]
    OddSignature {
        /// The token.
        token: String,
        /// The kind of the key.
        kind: KeyKind,
    },
    /// The token refused something else.
    #[error("the token `{token}` refused ({reason}); {advice}")]
    Refused {
        /// The token.
        token: String,
        /// The call and its code.
        reason: String,
        /// What may help.
        advice: &'static str,
    },
}

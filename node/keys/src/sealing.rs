//! Seals (encrypts) secrets that one server stores and other servers must be able to decrypt. It uses the age format
//! (age-encryption.org/v1) with X25519 recipients, so operators can also decrypt them with standard tools.

use std::{
    collections::BTreeSet,
    fmt,
    io::{Read, Write},
    str::FromStr,
};

use age::secrecy::ExposeSecret;
use carrack_base::keys::recipient::{Recipient, RecipientError};
use zeroize::Zeroizing;

/// Maximum number of recipients of one sealed value. It covers a Raft joint configuration of seven old and seven new
/// voters, the recovery recipient, and some learners.
pub const RECIPIENTS_MAX: usize = 32;
/// Maximum size of a value to seal or unseal. An RSA 4096 root key takes 2.4 KiB as PKCS#8, and each recipient stanza
/// adds 0.1 KiB.
pub const SEALED_BYTES_MAX: usize = 64 * 1024;

/// An age X25519 identity: the private key that decrypts sealed values. It is zeroized on drop and redacted in `Debug`
/// output.
pub struct SealingIdentity {
    text: Zeroizing<String>,
    recipient: Recipient,
}

impl SealingIdentity {
    /// Returns the recipient (public key) of this identity.
    pub fn recipient(&self) -> &Recipient {
        &self.recipient
    }

    /// Returns the secret key as text, `AGE-SECRET-KEY-1...`. The caller must zeroize any copy.
    pub fn expose_text(&self) -> &str {
        &self.text
    }
}

impl fmt::Debug for SealingIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingIdentity(of {}, ...)", self.recipient)
    }
}

/// Encrypts and decrypts sealed values. The simulator uses a seeded implementation.
pub trait Sealer: Send + Sync {
    /// Generates an age identity, either for a server or as an operator's recovery identity.
    fn generate(&self) -> Result<SealingIdentity, SealError>;

    /// Parses an age identity.
    fn read_identity(&self, text: &str) -> Result<SealingIdentity, SealError>;

    /// Encrypts `plaintext` so that any one of the recipients can decrypt it.
    fn seal(&self, plaintext: &[u8], recipients: &[Recipient]) -> Result<Vec<u8>, SealError>;

    /// Decrypts a value that was sealed to `identity`'s recipient.
    fn unseal(&self, sealed: &[u8], identity: &SealingIdentity) -> Result<Zeroizing<Vec<u8>>, SealError>;
}

/// Parses the identities in a key file, as `age-keygen` writes it: one per line, with comments and blank lines.
pub fn read_identities(sealer: &dyn Sealer, text: &str) -> Result<Vec<SealingIdentity>, SealError> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let identities: Vec<_> = lines.map(|line| sealer.read_identity(line)).collect::<Result<_, _>>()?;
    if identities.is_empty() { Err(SealError::BadIdentity) } else { Ok(identities) }
}

/// An error from sealing or unsealing. It never contains plaintext or key bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error(transparent)]
    Recipient(#[from] RecipientError),
    /// The text is not a valid age identity.
    #[error("not an age identity: expected `AGE-SECRET-KEY-1...`")]
    BadIdentity,
    /// The number of recipients is out of bounds.
    #[error("expected between 1 and {RECIPIENTS_MAX} age recipients, but got {count}")]
    RecipientCount { count: usize },
    #[error("age recipient {0} is listed twice")]
    DuplicateRecipient(Recipient),
    /// The value exceeds [`SEALED_BYTES_MAX`].
    #[error("cannot encrypt or decrypt {bytes} bytes with age: the limit is {SEALED_BYTES_MAX}")]
    TooLarge { bytes: usize },
    /// The encryption failed.
    #[error("age encryption of the value failed")]
    EncryptionFailed,
    /// The value was not encrypted to this identity.
    #[error("the value is not encrypted to the age recipient {0}")]
    NotARecipient(Recipient),
    /// The sealed value is corrupt or not in the age format.
    #[error("the encrypted value is damaged or is not in the age format")]
    Damaged,
}

/// A sealer that uses the `age` crate and the operating system's random number generator.
#[derive(Clone, Copy, Debug, Default)]
pub struct AgeSealer;

impl Sealer for AgeSealer {
    fn generate(&self) -> Result<SealingIdentity, SealError> {
        from_age(&age::x25519::Identity::generate())
    }

    fn read_identity(&self, text: &str) -> Result<SealingIdentity, SealError> {
        from_age(&parse_identity(text)?)
    }

    fn seal(&self, plaintext: &[u8], recipients: &[Recipient]) -> Result<Vec<u8>, SealError> {
        check_sealable(plaintext, recipients)?;

        let parse = |recipient: &Recipient| age::x25519::Recipient::from_str(recipient.as_str());
        let keys: Vec<_> =
            recipients.iter().map(parse).collect::<Result<_, _>>().map_err(|_| SealError::EncryptionFailed)?;
        let encryptor = age::Encryptor::with_recipients(keys.iter().map(|key| key as &dyn age::Recipient));

        let mut sealed = Vec::new();
        let mut writer = encryptor
            .map_err(|_| SealError::EncryptionFailed)?
            .wrap_output(&mut sealed)
            .map_err(|_| SealError::EncryptionFailed)?;
        writer.write_all(plaintext).map_err(|_| SealError::EncryptionFailed)?;
        writer.finish().map_err(|_| SealError::EncryptionFailed)?;
        Ok(sealed)
    }

    fn unseal(&self, sealed: &[u8], identity: &SealingIdentity) -> Result<Zeroizing<Vec<u8>>, SealError> {
        check_size(sealed)?;

        let key = parse_identity(identity.expose_text())?;
        let decryptor = age::Decryptor::new(sealed).map_err(|_| SealError::Damaged)?;
        let decrypted = decryptor.decrypt(std::iter::once(&key as &dyn age::Identity));
        let reader = decrypted.map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => SealError::NotARecipient(identity.recipient.clone()),
            _ => SealError::Damaged,
        })?;

        // The plaintext is shorter than the ciphertext, so this buffer never reallocates and leaves no copy in freed
        // memory.
        let mut plaintext = Zeroizing::new(Vec::with_capacity(sealed.len()));
        reader.take(SEALED_BYTES_MAX as u64).read_to_end(&mut plaintext).map_err(|_| SealError::Damaged)?;
        Ok(plaintext)
    }
}

fn parse_identity(text: &str) -> Result<age::x25519::Identity, SealError> {
    age::x25519::Identity::from_str(text).map_err(|_| SealError::BadIdentity)
}

fn from_age(identity: &age::x25519::Identity) -> Result<SealingIdentity, SealError> {
    let text = Zeroizing::new(identity.to_string().expose_secret().to_owned());
    Ok(SealingIdentity { text, recipient: identity.to_public().to_string().parse()? })
}

/// Checks the limits that apply to every sealer. Fails if the recipients are empty, too many or duplicated, or if the
/// plaintext is too large.
pub fn check_sealable(plaintext: &[u8], recipients: &[Recipient]) -> Result<(), SealError> {
    check_recipients(recipients)?;
    check_size(plaintext)
}

fn check_size(bytes: &[u8]) -> Result<(), SealError> {
    if bytes.len() > SEALED_BYTES_MAX { Err(SealError::TooLarge { bytes: bytes.len() }) } else { Ok(()) }
}

fn check_recipients(recipients: &[Recipient]) -> Result<(), SealError> {
    if recipients.is_empty() || recipients.len() > RECIPIENTS_MAX {
        return Err(SealError::RecipientCount { count: recipients.len() });
    }

    let mut seen = BTreeSet::new();
    match recipients.iter().find(|recipient| !seen.insert(*recipient)) {
        Some(duplicate) => Err(SealError::DuplicateRecipient(duplicate.clone())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;

//! The sealed secrets in a backup. A server decrypts them to authenticate the backup that it writes, and an operator
//! decrypts them with a recovery key to check that backup.

use carrack_authority::{
    State,
    plan::seal::{SealedRecord, sealed_records},
    roots::root::SealedKey,
    x509::CertificateFacts,
};
use carrack_base::keys::secret::KeyFactory;
use carrack_keys::sealing::{Sealer, SealingIdentity};
use zeroize::Zeroizing;

use super::{error::BackupError, file::Backup};
use crate::service::login::method_secret::MethodSecret;

/// The secrets in a backup that an operator's recovery key decrypts.
pub struct RecoveredSecrets {
    /// The CA keys and provider settings, each with its plaintext.
    pub keys: Vec<(SealedRecord, Zeroizing<Vec<u8>>)>,
    /// The secrets of auth methods, each with its plaintext if it is recoverable.
    pub method_secrets: Vec<(MethodSecret, Option<Zeroizing<String>>)>,
    /// The private half of the succession key, if the backup has one.
    pub succession_key: Option<Zeroizing<Vec<u8>>>,
}

impl RecoveredSecrets {
    /// Returns the secrets of auth methods that the recovery key cannot decrypt.
    pub fn unrecoverable(&self) -> impl Iterator<Item = &MethodSecret> {
        self.method_secrets.iter().filter(|(_, plaintext)| plaintext.is_none()).map(|(secret, _)| secret)
    }
}

/// Decrypts the secrets of `backup`, whose state is `state`, with any of `identities`. Fails unless every CA key
/// matches its certificate and authenticates the backup.
pub fn recover(
    (backup, state): (&Backup<'_>, &State),
    identities: &[SealingIdentity],
    sealer: &dyn Sealer,
    key_factory: &dyn KeyFactory,
) -> Result<RecoveredSecrets, BackupError> {
    let mut recovered = RecoveredSecrets { keys: Vec::new(), method_secrets: Vec::new(), succession_key: None };
    let unseal = |sealed: &SealedKey, name: String| {
        let recipients = sealed.recovery.clone().ok_or(BackupError::NoRecipient)?;
        let secret = identities.iter().find_map(|identity| sealer.unseal(sealed.ciphertext.as_bytes(), identity).ok());
        secret.ok_or(BackupError::WrongRecoveryKey { secret: name, recipients })
    };

    for record in sealed_records(state) {
        let Some(sealed) = record.key() else { continue };
        let secret = unseal(sealed, record.to_string())?;
        if !backup.is_authenticated_by(&secret) || !matches_certificate(&record, &secret, key_factory) {
            return Err(BackupError::Forged { secret: record.to_string() });
        }
        recovered.keys.push((record, secret));
    }

    // A genuine backup always has the sealed key of its signer.
    let has_signer = |(record, _): &(SealedRecord, _)| match record {
        SealedRecord::Root(_, root) => root.material.certificate == backup.head.signer,
        _ => false,
    };
    if !recovered.keys.iter().any(has_signer) {
        return Err(BackupError::Forged { secret: "the key of the server CA".into() });
    }

    let succession_key = state.roots().succession_key().and_then(|key| key.sealed_key.as_ref());
    recovered.succession_key = succession_key.map(|sealed| unseal(sealed, "the succession key".into())).transpose()?;

    for secret in MethodSecret::all(state) {
        let plaintext = identities.iter().find_map(|identity| secret.sealed.unseal(sealer, identity).ok());
        let plaintext = plaintext.filter(|text| backup.is_authenticated_by(text.as_bytes()));
        recovered.method_secrets.push((secret, plaintext));
    }
    Ok(recovered)
}

/// Returns whether the secret of a root is the private key for its certificate. Other records have no certificate.
fn matches_certificate(record: &SealedRecord, secret: &[u8], key_factory: &dyn KeyFactory) -> bool {
    let SealedRecord::Root(_, root) = record else { return true };

    let key = key_factory.import(&Zeroizing::new(String::from_utf8_lossy(secret).into_owned()));
    let signer = key.and_then(|key| key_factory.signer(&key));
    match (signer, CertificateFacts::read(root.material.certificate.as_bytes())) {
        (Ok(signer), Ok(certificate)) => *signer.public_key() == certificate.public_key,
        _ => false,
    }
}

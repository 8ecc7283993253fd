//! Encrypts and decrypts ACL token secrets with a datacenter's data key.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use carrack_authority::access::acl::{AccessorId, secrets::EncryptedSecret};
use uuid::Uuid;
use zeroize::Zeroizing;

/// The size of a data key.
pub const KEY_BYTES: usize = 32;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key for token secrets or an encrypted secret is corrupt")]
pub struct TokenCipherError;

/// An unsealed data key.
pub struct TokenCipher {
    id: Uuid,
    key: LessSafeKey,
}

impl TokenCipher {
    pub fn new(id: Uuid, key: &[u8]) -> Result<Self, TokenCipherError> {
        Ok(Self { id, key: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).map_err(|_| TokenCipherError)?) })
    }

    /// Encrypts a secret. `nonce` must be random.
    pub fn encrypt(
        &self,
        accessor: AccessorId,
        secret: &Uuid,
        nonce: [u8; 12],
    ) -> Result<EncryptedSecret, TokenCipherError> {
        let mut bytes = secret.as_bytes().to_vec();
        let sealed = self.key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(accessor.0.as_bytes()),
            &mut bytes,
        );
        sealed.map_err(|_| TokenCipherError)?;

        Ok(EncryptedSecret { key: self.id, nonce, ciphertext: bytes.try_into().map_err(|_| TokenCipherError)? })
    }

    pub fn decrypt(&self, accessor: AccessorId, secret: &EncryptedSecret) -> Result<Uuid, TokenCipherError> {
        let mut bytes = Zeroizing::new(secret.ciphertext);
        let nonce = Nonce::assume_unique_for_key(secret.nonce);

        let plaintext = self.key.open_in_place(nonce, Aad::from(accessor.0.as_bytes()), &mut *bytes);
        Uuid::from_slice(plaintext.map_err(|_| TokenCipherError)?).map_err(|_| TokenCipherError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_decrypted_only_with_its_key_and_for_its_token() {
        let [cipher, other] = [1, 2].map(|byte| TokenCipher::new(Uuid::nil(), &[byte; KEY_BYTES]).unwrap());
        let accessor = AccessorId(Uuid::from_u128(1000));
        let secret = Uuid::max();

        let encrypted = cipher.encrypt(accessor, &secret, [3; 12]).unwrap();

        assert_eq!(cipher.decrypt(accessor, &encrypted), Ok(secret));
        assert_eq!(other.decrypt(accessor, &encrypted), Err(TokenCipherError));
        assert_eq!(cipher.decrypt(AccessorId::ANONYMOUS, &encrypted), Err(TokenCipherError));
    }
}

//! The login that a pod agent can resume after a restart.
//!
//! The login's secret is encrypted with a key that is derived from the pod's service account token. That token is in
//! another volume, so a copy of the data directory is not enough to use the login.

use std::{io, sync::Arc};

use carrack_authority::{
    access::acl::{AccessorId, secrets::EncryptedSecret},
    id::{Digest, FeatureLevel},
};
use carrack_base::keys::token_secrets::TokenCipher;
use carrack_ports::{Entropy, Files};
use carrack_proto::stored::{self, Kind, Schema};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const FILE: &str = "pod-login";
/// Separates the key from any other digest of the token.
const KEY_CONTEXT: &str = "carrack pod login";

#[derive(Serialize, Deserialize)]
struct StoredLogin {
    secret: EncryptedSecret,
}

/// The file with the stored login.
pub struct LoginFile(pub(crate) Arc<dyn Files>);

impl LoginFile {
    pub fn exists(&self) -> io::Result<bool> {
        Ok(self.0.read(FILE)?.is_some())
    }

    /// Returns the login's secret.
    pub fn read(&self, pod_token: &str) -> io::Result<Uuid> {
        let bytes = self.0.read(FILE)?.ok_or(io::ErrorKind::NotFound)?;
        let login: StoredLogin = stored::decode(Kind::PodLogin, &bytes).map_err(io::Error::other)?;

        let secret = cipher(pod_token).decrypt(AccessorId::ANONYMOUS, &login.secret);
        secret.map_err(|_| io::Error::other("it was stored with another token of the pod"))
    }

    pub fn save(&self, secret: &Uuid, pod_token: &str, entropy: &dyn Entropy) -> io::Result<()> {
        let mut nonce = [0; 12];
        entropy.fill(&mut nonce);
        let secret = cipher(pod_token).encrypt(AccessorId::ANONYMOUS, secret, nonce).map_err(io::Error::other)?;

        let bytes = stored::encode(Kind::PodLogin, Schema::for_level(FeatureLevel::OLDEST), &StoredLogin { secret });
        self.0.replace(FILE, &bytes.map_err(io::Error::other)?)
    }

    pub fn delete(&self) -> io::Result<()> {
        self.0.remove(FILE)
    }
}

fn cipher(pod_token: &str) -> TokenCipher {
    let key = Digest::sha256(format!("{KEY_CONTEXT}\0{pod_token}").as_bytes());
    TokenCipher::new(Uuid::nil(), &key.0).expect("a digest has the size of a key")
}

//! Derives the MAC keys of ACME credentials from one sealed key.

use std::sync::Arc;

use carrack_authority::{State, access::acme::AcmeCredential, roots::root::SealedKey};
use carrack_base::jwt::flattened::hmac_sha256;
use carrack_integrations::provider::{BuiltinProvider, ProviderError};
use carrack_ports::{Entropy, error_chain::format_chain};
use zeroize::Zeroizing;

use crate::acme::problem::Problem;

#[derive(Clone)]
pub struct AcmeKey(pub(super) Arc<BuiltinProvider>);

impl AcmeKey {
    pub(crate) fn generate(&self, state: &State, entropy: &dyn Entropy) -> Result<SealedKey, ProviderError> {
        super::generate_data_key(&self.0, state, entropy)
    }

    /// Derives a credential's MAC key.
    pub(crate) fn mac_key(&self, state: &State, credential: &AcmeCredential) -> Result<Zeroizing<[u8; 32]>, Problem> {
        let key = state
            .access()
            .acme()
            .key()
            .ok_or_else(|| Problem::unavailable("the key for ACME credentials is missing"))?;
        let key = self.0.unseal_bytes(&key.sealed).map_err(|error| {
            let cause = format_chain(&error);
            Problem::unavailable(format!(
                "cannot unseal the key for ACME credentials ({cause}); retry on another server"
            ))
        })?;

        let mut mac_key =
            Zeroizing::new(hmac_sha256(&key, &[&credential.id.0.as_bytes()[..], &credential.salt].concat()));
        // In base64url, the key then starts with a letter. Command-line clients would read `-` as the start of a flag.
        mac_key[0] &= 0x7f;
        Ok(mac_key)
    }
}

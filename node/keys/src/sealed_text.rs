//! A secret in the replicated state, encrypted so that only the datacenter's servers can read it. It lets all servers
//! use a secret that was supplied to one of them.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_base::keys::recipient::Recipient;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::sealing::{SealError, Sealer, SealingIdentity};

/// A string encrypted in the age format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SealedText {
    sealed: String,
    recipients: Vec<String>,
}

impl SealedText {
    pub(super) fn seal(sealer: &dyn Sealer, text: &str, recipients: Vec<String>) -> Result<Self, SealError> {
        let keys = recipients.iter().map(|text| text.parse()).collect::<Result<Vec<Recipient>, _>>()?;
        let sealed = STANDARD.encode(sealer.seal(text.as_bytes(), &keys)?);
        Ok(Self { sealed, recipients })
    }

    /// Decrypts the text with the identity of one of its recipients.
    pub fn unseal(&self, sealer: &dyn Sealer, identity: &SealingIdentity) -> Result<Zeroizing<String>, SealError> {
        let sealed = STANDARD.decode(&self.sealed).map_err(|_| SealError::Damaged)?;
        let plaintext = sealer.unseal(&sealed, identity)?;
        let text = std::str::from_utf8(&plaintext).map_err(|_| SealError::Damaged)?;
        Ok(Zeroizing::new(text.to_owned()))
    }

    /// Returns whether the text is encrypted to exactly these recipients.
    pub fn is_for(&self, recipients: &[String]) -> bool {
        self.recipients == recipients
    }
}

impl fmt::Debug for SealedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealedText(...)")
    }
}

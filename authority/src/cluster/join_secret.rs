//! The replicated record of which shared join secret admits servers. It holds only fingerprints of the secrets.

use serde::{Deserialize, Serialize};

use crate::id::Digest;

/// Maximum number of retired secrets that are remembered. An older one could be installed again.
pub const RETIRED_SECRETS_MAX: usize = 64;

/// The reason why a join secret no longer admits servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Retirement {
    #[error("a newer join secret has replaced this one; install the newest secret, or a new one, on every server")]
    Replaced,
    #[error("an operator has disabled the join secret; install a new secret on every server to enable it again")]
    Disabled,
    #[error(
        "the join secret was disabled because a compromised server could read it; install a new secret on every \
         remaining server"
    )]
    Compromised,
}

/// The datacenter's current and former join secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinSecrets {
    pub active: Option<Digest>,
    /// The retired secrets, oldest first.
    pub retired: Vec<(Digest, Retirement)>,
}

impl JoinSecrets {
    /// Returns why the secret with this fingerprint was retired, if it was.
    pub fn retirement(&self, fingerprint: &Digest) -> Option<Retirement> {
        self.retired.iter().find(|(retired, _)| retired == fingerprint).map(|(_, reason)| *reason)
    }
}

//! Commands with the ML-DSA key types.

use carrack_authority::{Command, id::Revision, key::KeyKind, roots::ca_config::CaConfig};

pub(crate) fn commands() -> [Command; 3] {
    [KeyKind::MlDsa44, KeyKind::MlDsa65, KeyKind::MlDsa87].map(|key_kind| Command::SetCaConfig {
        expected: Revision(1),
        config: CaConfig { key_kind, ..super::config() },
        rotation_period: None,
        rotation: None,
    })
}

//! Generates the commands for the CA configuration and external CA providers.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    id::{FeatureLevel, Revision},
    key::KeyKind,
    roots::{
        ca_config::{CaConfig, CaSettings},
        external_ca::{ExternalProvider, ProviderWrite, RequestedRoot},
    },
};

use super::Chooser;
use crate::world::*;

impl Chooser<'_> {
    pub(super) fn configuration_command(&mut self, state: &State) -> Command {
        let expected = self.expected(Some(state.roots().ca_config().modified));
        match self.below(8) {
            0..2 => {
                let leaf_ttl = self.of(&[DAY * 3, DAY, HOUR, Duration::ZERO, Duration::MAX]);
                let config = CaConfig { leaf_ttl, ..CaConfig::default() };
                let rotation = self.once_in(4).then(|| Box::new(self.rotation_request(state)));
                Command::SetCaConfig { expected, config, rotation_period: self.of(&[None, Some(DAY * 90)]), rotation }
            }
            2 if state.cluster().supports(FeatureLevel(5)) && self.once_in(2) => {
                let config = CaConfig { leaf_ttl: self.of(&[DAY * 3, DAY * 2]), ..CaConfig::default() };
                let default_leaf_ttl = self.of(&[None, Some(DAY), Some(Duration::MAX)]);
                Command::SetCaSettings(Box::new(CaSettings {
                    expected,
                    config,
                    rotation_period: None,
                    default_leaf_ttl,
                }))
            }
            2 => Command::SetRotationPeriod { period: self.of(&[None, Some(DAY * 30), Some(Duration::MAX)]) },
            3 => Command::DescribeCaConfig { expected, keys: self.of(&["{}", "[", ""]).into() },
            4 => self.external_provider(state),
            5..7 => self.requested_root(state),
            _ => Command::DeleteRequestedRoot { key: key_id(self.of(&["root 2", "x"])) },
        }
    }

    fn external_provider(&mut self, state: &State) -> Command {
        let mut provider = ExternalProvider {
            id: self.of(&["vault-1", "vault-2"]).into(),
            kind: "vault".into(),
            location: "pki".into(),
            settings: self.sealed(state),
            written_at: self.now,
            created: Revision(0),
            modified: Revision(0),
        };
        self.spoil(&mut provider.kind, &["pkcs11".into(), "x".repeat(1 << 12)]);

        let expected = self.expected(state.roots().external_provider(&provider.id).map(|found| found.modified));
        if state.cluster().supports(FeatureLevel(5)) && self.once_in(2) {
            let shares_credentials_with = [self.of(&["vault-1", "vault-2"]).into()].into();
            return Command::WriteProvider(Box::new(ProviderWrite { expected, provider, shares_credentials_with }));
        }

        Command::PutExternalProvider { expected, provider: Box::new(provider) }
    }

    fn requested_root(&mut self, state: &State) -> Command {
        let mut requested = RequestedRoot {
            key: key_id("root 2"),
            provider: "builtin".into(),
            key_kind: KeyKind::EcP256,
            csr: der("csr"),
            sealed_key: Some(self.sealed(state)),
            requested_at: self.now,
            created: Revision(0),
            modified: Revision(0),
        };
        self.spoil(&mut requested.csr, &[der(""), der("x")]);

        let expected = self.expected(state.roots().requested_root().map(|found| found.modified));
        Command::PutRequestedRoot { expected, requested: Box::new(requested) }
    }
}

//! Generates the commands for JWT signing keys, federated trust domains and the trust anchors of other meshes.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    roots::{mesh::MeshConfirmation, partners::BundleHost, root::Ca},
};

use super::Chooser;
use crate::{scenario::datacenter_name, trust, world::*};

impl Chooser<'_> {
    pub(super) fn trust_command(&mut self, state: &State, peer: &State) -> Command {
        let key = self.pick(state.issuance().jwt_keys()).map_or(key_id("x"), |key| key.public_key.id);
        let trust_domain = self.of(&["one.example", "two.example", "example.org"]);

        match self.below(11) {
            0..3 => {
                let owner = self.of(&[state, peer]);
                let label = format!("jwt key {}", self.below(12));
                trust::publish(datacenter_name(owner).as_str(), self.any_node(owner).0, &label)
            }
            3 => Command::ConfirmJwtKey { key, datacenter: datacenter_name(peer) },
            4 => Command::DeleteJwtKey { key },
            5..7 => {
                let bundle = Box::new(trust::bundle(trust_domain, self.of(&["{}", "{\"keys\":[]}"])));
                let expected = self
                    .expected(state.federation().federated_bundle(&bundle.trust_domain).map(|found| found.modified));
                Command::PutFederatedBundle { expected, bundle }
            }
            7 => Command::DeleteFederatedBundle { trust_domain: trust_domain.parse().unwrap() },
            8 => self.refresh_hint(BundleHost::Server(self.leader)),
            9 => Command::ConfirmMesh(MeshConfirmation::Istio),
            _ => {
                let anchors = self.once_in(2).then(|| [self.any_root(state, Ca::Mesh)].into());
                Command::ConfirmMesh(MeshConfirmation::Linkerd(anchors))
            }
        }
    }

    pub(super) fn refresh_hint(&mut self, host: BundleHost) -> Command {
        let mut refresh_hint = self.of(&[Some(HOUR / 12), Some(HOUR), None]);
        self.spoil(&mut refresh_hint, &[Some(Duration::MAX)]);
        Command::AnnounceRefreshHint { host, refresh_hint }
    }
}

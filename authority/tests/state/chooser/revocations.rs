//! Generates the commands that revoke leaves, issuers, servers and datacenters.

use carrack_authority::{
    Command, State,
    id::{FeatureLevel, NodeId},
    issuance::issuer::IssuerReference,
    revocation::{Revocation, exposure::Dismissal},
    roots::root::Ca,
    time::Timestamp,
};

use super::Chooser;
use crate::{scenario::datacenter_name, world::*};

impl Chooser<'_> {
    pub(super) fn revocation_command(&mut self, state: &State, peer: &State) -> Command {
        let reason = self.reason();
        let removed = self.pick(state.removed_datacenters()).map_or(datacenter_name(peer), |removed| removed.name);

        if state.cluster().supports(FeatureLevel(5)) && self.once_in(4) {
            let id = self.pick(state.issuer_certificates().map(|(id, _)| id)).unwrap_or(key_id("x"));
            let root = self.any_root(state, Ca::Mesh);
            let issuer =
                IssuerReference { id, key_identifier: id, root, serial: serial(900), not_after: self.now.plus(DAY) };

            if state.cluster().supports(FeatureLevel(6)) && self.once_in(3) {
                return Command::ForceIssuerWithdrawal(issuer);
            }
            return if self.once_in(2) { Command::DrainIssuer(issuer) } else { Command::WithdrawIssuer(issuer) };
        }

        match self.below(16) {
            0..2 => {
                let Revocation { serial, until, .. } = self.revocation(state);
                Command::RevokeLeaf { serial, until, reason }
            }
            2 if state.cluster().supports(FeatureLevel(5)) => {
                Command::RevokeForwardedLeaves(datacenter_name(peer), vec![self.revocation(state)])
            }
            2..4 => Command::RevokeLeaves((0..=self.below(2)).map(|_| self.revocation(state)).collect()),
            4..6 => {
                let own = state.issuance().issuers().map(|issuer| issuer.id);
                let remote = state.issuance().remote_issuers().map(|issuer| issuer.id);
                let issuer = self.pick(own.chain(remote)).unwrap_or(key_id("x"));
                Command::RevokeIssuer { issuer, reason, is_forced: self.once_in(2) }
            }
            6 => {
                let datacenter = datacenter_name(self.of(&[state, peer]));
                Command::ReportCompromise { datacenter, node: NodeId(self.below(5) as u64), reason }
            }
            7..9 => match self.pick(state.revocation().compromised_servers()) {
                Some(server) => Command::CloseCompromise { datacenter: server.datacenter.clone(), node: server.node },
                None => Command::CloseCompromise { datacenter: datacenter_name(peer), node: self.any_node(peer) },
            },
            9..11 => Command::RevokeDatacenter { name: removed, includes_member: self.once_in(2), reason },
            11 => Command::RemoveDatacenter { name: datacenter_name(peer) },
            12 if state.cluster().supports(FeatureLevel(5)) => Command::Dismiss(Dismissal::ProviderCredentials),
            12..15 => Command::Dismiss(Dismissal::Datacenter(removed)),
            _ => Command::Dismiss(Dismissal::Root(self.any_root(state, Ca::Mesh))),
        }
    }

    fn revocation(&mut self, state: &State) -> Revocation {
        let arbitrary = serial(self.below(200) as u64);
        let issued = state.issuance().log().after(0).map(|record| record.issuance.serial);
        let serial = self.pick(issued.chain([arbitrary])).unwrap();

        let mut until = self.now.plus(DAY);
        self.spoil(&mut until, &[Timestamp(0), Timestamp(u64::MAX), self.now]);

        Revocation::new(serial, until, &self.reason())
    }
}

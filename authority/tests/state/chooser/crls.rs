//! Generates the commands for CRLs and their subscribers.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    State,
    id::{FeatureLevel, KeyId, Revision},
    plan::crl,
    revocation::crl::{
        Crl, CrlCommand, CrlGap, CrlRecord, DatacenterCrlReport,
        subscriber::{Subscriber, SubscriberId},
    },
    roots::{party::ProgramToken, root::Ca},
};

use super::Chooser;
use crate::{scenario::datacenter_name, world::*};

impl Chooser<'_> {
    pub(super) fn crl_command(&mut self, state: &State, peer: &State) -> CrlCommand {
        // A verifier can subscribe only after every signer has a CRL and every datacenter has reported.
        match crl::start_gap(state).filter(|_| !self.once_in(5)) {
            Some(CrlGap::Root(signer) | CrlGap::Issuer { issuer: signer, .. }) => return self.crl(state, signer),
            Some(CrlGap::NoReport(_)) => return self.crl_report(state, peer),
            _ => {}
        }

        let mut id = SubscriberId::for_agent(&name(self.of(&["n1", "n2"])), "nginx");
        self.spoil(&mut id, &[SubscriberId::for_service(&name("web"), "not valid")]);

        match self.below(8) {
            0 => {
                let root = self.any_root(state, Ca::Mesh);
                let signer = self.pick(state.issuance().issuers().map(|issuer| issuer.id).chain([root])).unwrap();
                self.crl(state, signer)
            }
            1..3 => self.crl_report(state, peer),
            3 | 4 if state.cluster().supports(FeatureLevel(5)) => {
                let subscriber = Subscriber::new(id, state.revisions().crl_revision(), self.now.plus(DAY));
                CrlCommand::SubscribeWithToken(subscriber, ProgramToken::from(&management_token()))
            }
            3..6 => CrlCommand::Subscribe(Subscriber::new(
                id,
                self.expected(Some(state.revisions().crl_revision())),
                self.now.plus(DAY),
            )),
            6 => {
                let subscriber = self.pick(state.revocation().crls().subscribers().after(None));
                CrlCommand::Unsubscribe(subscriber.map_or(id, |subscriber| subscriber.id.clone()))
            }
            _ => CrlCommand::ReleaseIssuers(state.issuance().issuers().map(|issuer| issuer.id).collect()),
        }
    }

    fn crl(&mut self, state: &State, signer: KeyId) -> CrlCommand {
        let root = match state.issuance().issuer(&signer) {
            Some(issuer) => issuer.root,
            None if state.roots().mesh().find(&signer).is_some() => signer,
            None => self.any_root(state, Ca::Mesh),
        };
        let mut crl = Crl {
            signer,
            root,
            number: state.index(),
            this_update: self.now.minus(DAY),
            not_after: self.now.plus(DAY * 365),
            der: der("crl"),
        };
        self.spoil(&mut crl.number, &[0]);
        self.spoil(&mut crl.der, &[der("")]);

        let serials = state
            .revocation()
            .revoked_leaves()
            .all()
            .take(2)
            .map(|revocation| (revocation.serial, Revision(0)))
            .collect();
        CrlCommand::Publish(Arc::new(CrlRecord {
            crl,
            issuer: None,
            serials,
            created: Revision(0),
            modified: Revision(0),
        }))
    }

    fn crl_report(&mut self, state: &State, peer: &State) -> CrlCommand {
        let reporter = if self.once_in(6) { state } else { peer };
        let mut report = crl::own_report(reporter, self.now, &BTreeSet::new());

        // Confirm the subscription without the round trip through the peer, which random steps would rarely complete.
        if let Some(since) = crl::own_report(state, self.now, &BTreeSet::new()).subscribed_since {
            report.confirmed.insert(datacenter_name(state), since);
        }

        let revision = self.expected(Some(Revision(reporter.index())));
        CrlCommand::Report(Arc::new(DatacenterCrlReport { datacenter: datacenter_name(reporter), revision, report }))
    }
}

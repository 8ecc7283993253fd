//! Dispatches the commands for CRLs, and releases the issuers that have waited for subscribers.

use std::collections::BTreeSet;

use crate::{
    id::KeyId,
    issuance::issuer::IssuerPhase,
    outcome::{Outcome, Rejection, WatchKey},
    plan::crl::{knows_datacenters, start_gap},
    revocation::crl::{CrlCommand, subscriber::Subscriber},
    roots::{
        party::{PartyId, ProgramToken},
        root::Ca,
    },
    state::{ApplyContext, State},
};

impl State {
    pub(super) fn apply_crl_command(
        &mut self,
        change: &mut ApplyContext,
        command: &CrlCommand,
    ) -> Result<Outcome, Rejection> {
        match command {
            CrlCommand::Publish(record) => self.revocation.publish_crl(change, &self.cluster, &self.roots, record)?,
            CrlCommand::Report(report) => {
                self.revocation.record_crl_report(change, &self.cluster, &self.federation, report)?
            }
            CrlCommand::Subscribe(report) => self.subscribe(change, report, None)?,
            CrlCommand::SubscribeWithToken(report, token) => self.subscribe(change, report, Some(*token))?,
            CrlCommand::Unsubscribe(id) => {
                self.revocation.remove_crl_subscriber(change, id)?;
                self.roots.remove_party(change, &PartyId::Program(id.clone()));
            }
            CrlCommand::ReleaseIssuers(issuers) => self.release_issuers(change, issuers),
        }
        Ok(Outcome::Done)
    }

    fn subscribe(
        &mut self,
        change: &mut ApplyContext,
        report: &Subscriber,
        token: Option<ProgramToken>,
    ) -> Result<(), Rejection> {
        if let Some(subscriber) = self.updated_subscriber(report, token)? {
            self.revocation.put_crl_subscriber(change, subscriber, token);
        }
        Ok(())
    }

    /// Lets pending issuers sign, and retires the issuers that they replace.
    fn release_issuers(&mut self, change: &mut ApplyContext, issuers: &BTreeSet<KeyId>) {
        for id in issuers {
            let was_pending = self.revocation.end_wait_for_crl(id);
            let live = self.issuance.issuer(id).filter(|issuer| issuer.phase == IssuerPhase::Live);
            if was_pending && let Some(new) = live.cloned() {
                self.issuance
                    .retire_issuers(change, |old| (old.node, old.root) == (new.node, new.root) && old.id != new.id);
                change.touch(WatchKey::Issuers);
            }
        }
    }

    /// Releases the issuers under a root that was just activated, if none of them could sign otherwise.
    pub(super) fn release_issuers_under(&mut self, change: &mut ApplyContext, root: &KeyId) {
        let live = self.issuance.issuers().filter(|issuer| issuer.root == *root && issuer.phase == IssuerPhase::Live);
        let live = BTreeSet::from_iter(live.map(|issuer| issuer.id));
        if live.iter().all(|issuer| self.revocation.crls().is_pending(issuer)) {
            self.release_issuers(change, &live);
        }
    }

    /// Applies the consequences of a log entry's other changes. This runs for every entry, so it scans the CRLs only if
    /// the issuers or roots have changed. An expired CRL of another datacenter stays until then, which is harmless.
    pub(in crate::state) fn maintain_crls(&mut self, change: &mut ApplyContext) {
        let trust_keys = [WatchKey::Roots(Ca::Mesh), WatchKey::RevokedIssuers, WatchKey::Issuers, WatchKey::Crls];
        if trust_keys.iter().any(|key| change.has_touched(key)) {
            self.revocation.withdraw_crls(change, &self.cluster, &self.roots);
            self.revocation.end_waits_of_retired_issuers(&self.issuance);
        }
        if change.has_touched(&WatchKey::Datacenters) && knows_datacenters(self) {
            self.revocation.remove_orphaned_crl_reports(change, &self.cluster, &self.federation);
        }
        if change.has_touched(&WatchKey::Crls) {
            self.revocation.record_crl_change(change);
        }

        self.revocation.update_crl_delivery(change);

        let crls = self.revocation.crls();
        if crls.subscribers.count() > 0 && !crls.is_started() && start_gap(self).is_none() {
            self.revocation.start_crl_enforcement(change);
        }
    }
}

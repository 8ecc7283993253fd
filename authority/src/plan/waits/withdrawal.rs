//! The waits of a drained issuer, before an operator's request withdraws it.

use std::{collections::BTreeSet, time::Duration};

use super::{Renewal, Urgency, Wait, WaitKind, WaitState, Waits};
use crate::{
    id::KeyId,
    issuance::{
        HolderId, IssuanceRecord,
        issuer::{Issuer, IssuerPhase},
    },
    roots::party::{PartyId, PartyRecord},
    time::Timestamp,
};

/// How long a leaf counts as in use after its renewal. It covers the clients that report no reloads, and the time that
/// the report of another party needs to be committed.
const RENEWAL_ALLOWANCE: Duration = Duration::from_secs(12);

impl<'a> Waits<'a> {
    /// Returns the waits of all drained issuers of this datacenter.
    pub fn of_withdrawals(&self) -> Vec<Wait> {
        self.state.issuance().issuers().flat_map(|issuer| self.of_withdrawal(issuer)).collect()
    }

    /// Returns the waits for the holders of a drained issuer's leaves. A live issuer still waits for its replacement.
    pub fn of_withdrawal(&self, issuer: &Issuer) -> Vec<Wait> {
        let revocation = self.state.revocation();
        let is_draining = revocation.is_issuer_drained(&issuer.id) && !revocation.rejects_issuer(&issuer.id);
        if !is_draining || issuer.phase == IssuerPhase::Live {
            return Vec::new();
        }

        // An emergency elsewhere is no reason to cut off programs for an issuer whose key is safe.
        let waits = self.with_urgency(Urgency::Routine);
        let last_renewal = self.last_renewal([issuer.id]);

        let mut open = waits.for_issuer_renewals(issuer, last_renewal.unwrap_or(self.now));
        let Some(since) = last_renewal else { return open };

        open.extend(waits.for_issuer_load(issuer, since));
        if open.is_empty() {
            return waits.for_skipped_loads(issuer, since);
        }
        open
    }

    /// Returns the leaves of a local issuer that are in use, or were renewed only a moment ago.
    pub fn presented_leaves(&self, issuer: KeyId) -> impl Iterator<Item = &'a IssuanceRecord> + use<'a> {
        let log = self.state.issuance().log();
        let now = self.now;

        let is_just_renewed = move |record: &IssuanceRecord| {
            let successor = record.successor().and_then(|sequence| log.find_by_sequence(sequence));
            successor.is_some_and(|successor| now.since(successor.recorded_at) < RENEWAL_ALLOWANCE)
        };

        log.for_issuer(issuer)
            .filter(move |record| record.issuance.not_after >= now)
            .filter(move |record| log.is_in_use(record) || is_just_renewed(record))
    }

    fn for_issuer_renewals(&self, issuer: &Issuer, since: Timestamp) -> Vec<Wait> {
        let log = self.state.issuance().log();
        let in_use = log.for_issuer(issuer.id).filter(|record| log.is_in_use(record) && !self.predates_join(record));

        let mut holders = BTreeSet::new();
        let mut deadline = None;

        for (leaf, renewal) in self.classify(issuer.root, in_use) {
            let holder = match (renewal, &leaf.holder.id) {
                (Renewal::Awaited(holder) | Renewal::Disconnected(holder), _) => holder,
                (Renewal::HolderRemoved, HolderId::Agent(name)) => PartyId::Agent(name.clone()),
                _ => continue,
            };

            holders.insert(holder);
            deadline = deadline.max(Some(leaf.not_after));
        }

        let open = |parties| Wait { deadline, ..self.open(WaitKind::IssuerRenewal, Some(issuer.id), parties, since) };
        self.list_holders(&holders).into_iter().map(open).collect()
    }

    /// A rebuilt host joins under the old name, but cannot renew the leaves from before its join.
    fn predates_join(&self, record: &IssuanceRecord) -> bool {
        let HolderId::Agent(name) = &record.issuance.holder.id else { return false };
        self.state.cluster().agent(name).is_some_and(|agent| record.index < agent.modified.0)
    }

    fn for_issuer_load(&self, issuer: &Issuer, since: Timestamp) -> Vec<Wait> {
        let groups = self.verifiers_behind(|party| self.awaits(party) && self.may_present(party, &issuer.id));

        let waits =
            groups.iter().map(|group| self.open(WaitKind::IssuerLoad, Some(issuer.id), self.summarize(group), since));
        waits.filter(Wait::is_blocking).collect()
    }

    /// Lists the parties that still report the issuer, but are no longer awaited. The withdrawal cuts them off.
    fn for_skipped_loads(&self, issuer: &Issuer, since: Timestamp) -> Vec<Wait> {
        let parties = self.state.roots().parties();
        let groups = self.verifiers_behind(|party| parties.presented_issuers(&party.id).any(|id| *id == issuer.id));

        let waits =
            groups.iter().map(|group| self.open(WaitKind::IssuerLoad, Some(issuer.id), self.summarize(group), since));
        waits.map(|wait| Wait { state: WaitState::NotBlocking, ..wait }).collect()
    }

    /// A program always has a certificate. If it has reported no issuer, it gets the whole time that a reload can take.
    fn may_present(&self, party: &PartyRecord, issuer: &KeyId) -> bool {
        let presented: Vec<_> = self.state.roots().parties().presented_issuers(&party.id).collect();

        let is_unreported = matches!(party.id, PartyId::Program(_)) && presented.is_empty();
        is_unreported || presented.contains(&issuer)
    }
}

//! The waits for CRL subscribers, which reject an issuer's certificates until they have loaded its CRL.

use std::collections::BTreeSet;

use super::{Detail, PartyKind, PartyList, Urgency, Wait, WaitKind, Waits};
use crate::{
    id::{KeyId, NodeId, Revision},
    issuance::issuer::Issuer,
    plan::{
        crl::{is_ready, issuers_in_use, may_sign, root_gap},
        renew::issuer_renewal_time,
    },
    revocation::crl::{
        CrlReport, LATE_AFTER,
        subscriber::{Subscriber, SubscriberList},
    },
    roots::root::{Root, RootPhase},
    spiffe::Name,
    time::Timestamp,
};

/// The reason why a pending issuer may start to sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Every awaited subscriber has loaded the CRLs of the issuer and its root.
    Delivered,
    /// Waiting would stop issuance for every service of the datacenter.
    NoOtherIssuer,
    DeadlinePassed,
}

/// An issuer that may not sign yet.
struct PendingIssuer<'a> {
    issuer: &'a Issuer,
    root: &'a Root,
    since: Timestamp,
}

impl<'a> Waits<'a> {
    /// Returns the waits of the pending issuers under the active root. The rotation waits for the other ones.
    pub fn of_new_issuers(&self) -> Vec<Wait> {
        let pending = self.pending_issuers().filter(|pending| pending.root.phase == RootPhase::Active);
        pending.filter_map(|pending| self.for_issuer(&pending)).collect()
    }

    /// Returns the waits of one server's pending issuers under the active root.
    pub fn of_new_issuers_on(&self, node: NodeId) -> Vec<Wait> {
        let is_on_server = |id: KeyId| self.state.issuance().issuer(&id).is_some_and(|issuer| issuer.node == node);

        let mut waits = self.of_new_issuers();
        waits.retain(|wait| wait.key.is_some_and(is_on_server));
        waits
    }

    /// Returns the pending issuers that may sign now.
    pub fn releases(&self) -> Vec<(KeyId, Release)> {
        self.pending_issuers().filter_map(|pending| Some((pending.issuer.id, self.release(&pending)?))).collect()
    }

    /// Returns the subscribers that lack the CRL of `root`, or of an issuer under it.
    pub fn subscribers_without_root(&self, root: &KeyId) -> PartyList {
        let crls = self.state.revocation().crls().by_signer.values().map(|record| &record.crl);
        let signers: Vec<_> = crls.filter(|crl| crl.root == *root).map(|crl| crl.signer).collect();

        self.with_urgency(Urgency::Routine).awaited_subscribers(&signers)
    }

    fn release(&self, pending: &PendingIssuer<'_>) -> Option<Release> {
        if pending.root.phase != RootPhase::Active {
            return self.with_urgency(Urgency::Routine).is_delivered(pending).then_some(Release::Delivered);
        }

        let Some(wait) = self.for_issuer(pending) else { return Some(Release::Delivered) };
        if self.servers_that_sign(pending.issuer).is_empty() {
            return Some(Release::NoOtherIssuer);
        }

        let has_crl = self.state.revocation().crls().find(&pending.issuer.id).is_some();
        (has_crl && !wait.is_blocking()).then_some(Release::DeadlinePassed)
    }

    fn for_issuer(&self, pending: &PendingIssuer<'_>) -> Option<Wait> {
        let PendingIssuer { issuer, root, since } = *pending;

        let (kind, urgency) = if self.servers_that_sign(issuer).contains(&issuer.node) {
            (WaitKind::RenewedIssuerCrl, Urgency::Routine)
        } else if self.interrupts_issuance(pending) {
            (WaitKind::NewIssuerCrl, Urgency::Emergency)
        } else {
            (WaitKind::NewIssuerCrl, self.urgency)
        };

        let waits = self.with_urgency(urgency);
        let subscribers = waits.awaited_subscribers(&[issuer.id, root.material.id]);
        (!waits.is_delivered(pending)).then(|| waits.open(kind, Some(issuer.id), subscribers, since))
    }

    /// Returns whether clients depend on a server that cannot sign until this issuer is released. That is not the
    /// case for a follower that has just joined.
    fn interrupts_issuance(&self, PendingIssuer { issuer, root, since }: &PendingIssuer<'_>) -> bool {
        let is_predecessor =
            |other: &Issuer| other.node == issuer.node && !self.state.revocation().crls().is_pending(&other.id);

        // Only the leader signs pod certificates.
        self.presence.leader == Some(issuer.node)
            || *since < root.phase_since
            || self.state.issuance().issuers().any(|other| is_predecessor(other))
    }

    /// Returns the reachable servers that can sign under the root of `new` without it.
    fn servers_that_sign(&self, new: &Issuer) -> BTreeSet<NodeId> {
        let needed_until = self.now.plus(self.state.roots().ca_config().config.leaf_ttl).min(new.not_after);

        let is_usable = |old: &Issuer| {
            // A server replaces an issuer early only if it is drained, or unusable, for example because its key is
            // lost.
            let is_abandoned = issuer_renewal_time(old) > self.now
                && !self.state.revocation().is_issuer_drained(&old.id)
                && self.pending_issuers().any(|next| next.issuer.node == old.node && next.issuer.root == old.root);
            let is_present = !self.presence.absent_servers.contains(&old.node);

            may_sign(self.state, old) && is_present && old.not_after >= needed_until && !is_abandoned
        };

        let issuers = self.state.issuance().issuers();
        issuers.filter(|old| old.root == new.root && is_usable(old)).map(|old| old.node).collect()
    }

    /// Returns the primary's wait for the new root's CRL, and its routine wait for the subscribers of all datacenters.
    pub(super) fn for_rotation_crls(&self, root: &Root) -> Option<Wait> {
        let id = root.material.id;
        self.valid_active_root().filter(|_| self.has_subscribers())?;

        if let Some(gap) = root_gap(self.state, root) {
            let provider = PartyList::new(PartyKind::Provider, [&root.material.provider]);
            let wait = self.open(WaitKind::RootCrl, Some(id), provider, root.phase_since);
            return Some(wait.with_detail(Detail::CrlGap(gap)));
        }

        let is_ready_in = |name: &Name| {
            let report = self.state.revocation().crls().report_of(name);
            // A datacenter that is ahead of this restored primary accepts no new root before its activation.
            report.is_some_and(|report| report.ready_roots.contains(&id))
                || self.state.roots().forgotten_activation(name).is_some()
        };
        let is_ready = is_ready(self.state, &id, &self.presence.absent_servers)
            && self.state.federation().datacenters().all(|other| is_ready_in(&other.name));

        (!is_ready && self.urgency == Urgency::Routine)
            .then(|| self.open(WaitKind::RotationCrls, Some(id), self.subscribers_without_root(&id), root.phase_since))
    }

    /// In an emergency or after a lost key, each datacenter waits briefly for the CRLs of its own new issuers.
    pub(super) fn for_urgent_rotation_crls(&self, root: &Root) -> Option<Wait> {
        let id = root.material.id;
        self.valid_active_root().filter(|_| self.urgency == Urgency::Emergency || self.is_key_lost())?;

        let waits = self.with_urgency(Urgency::Emergency);
        let undelivered: Vec<_> = self
            .pending_issuers()
            .filter(|pending| pending.issuer.root == id && !waits.is_delivered(pending))
            .collect();

        let since = undelivered.iter().map(|pending| pending.since).max()?;
        let signers: Vec<_> = undelivered.iter().map(|pending| pending.issuer.id).chain([id]).collect();
        Some(waits.open(WaitKind::RotationCrls, Some(id), waits.awaited_subscribers(&signers), since))
    }

    /// Returns the wait of a rotation whose CRLs do not exist yet.
    pub(super) fn for_all_subscribers(&self) -> Option<Wait> {
        let subscribers = self.list_subscribers(Revision(u64::MAX), |_| true, |_| true);
        let waits = if self.is_key_lost() { self.with_urgency(Urgency::Emergency) } else { *self };

        (subscribers.count > 0).then(|| waits.open(WaitKind::RotationCrls, None, subscribers, self.now))
    }

    /// Returns the subscribers that enforce CRLs without that of an issuer that already signs. Those of another
    /// datacenter appear once it has reported them as late.
    pub(super) fn for_missing_crls(&self) -> Option<Wait> {
        let active = self.state.roots().mesh().active().filter(|_| self.has_subscribers())?;
        let crls = self.state.revocation().crls();

        let reports = self.state.federation().datacenters().filter_map(|other| crls.report_of(&other.name));
        let mut signers: Vec<_> = issuers_in_use(self.state).map(|issuer| issuer.id).collect();
        signers.extend(reports.flat_map(|report| report.issuers.keys()));
        signers.retain(|signer| crls.find(signer).is_some_and(|record| record.crl.root == active.material.id));

        let subscribers = self.list_subscribers(
            self.first_revision_with(&signers),
            |subscriber| subscriber.acknowledged > Revision::default(),
            |report| report.late.count > 0 && lacks_any(report, &signers),
        );
        self.for_harmed_subscribers(WaitKind::CrlMissing, subscribers)
    }

    pub fn of_late_subscribers(&self) -> Option<Wait> {
        let own = self.state.cluster().identity()?;
        let late = self.state.revocation().crls().late_subscribers(self.now);

        let mut subscribers = PartyList::from_subscribers(&own.datacenter, &late);
        self.append_remote_subscribers(&mut subscribers, |report| report.late.count > 0);
        self.for_harmed_subscribers(WaitKind::CrlLate, subscribers)
    }

    fn for_harmed_subscribers(&self, kind: WaitKind, subscribers: PartyList) -> Option<Wait> {
        // The state has the times of only the latest changes, so the subscribers may be further behind.
        let changes = &self.state.revocation().crls().delivery.changes;
        let overdue = changes.range(..=self.now.minus(LATE_AFTER)).next_back();
        let since = overdue.map_or(self.now, |(changed_at, _)| *changed_at);

        (subscribers.count > 0).then(|| self.open(kind, None, subscribers, since).harmful_if(true))
    }

    fn is_delivered(&self, PendingIssuer { issuer, root, .. }: &PendingIssuer<'_>) -> bool {
        let signers = [issuer.id, root.material.id];
        let has_crls = signers.iter().all(|signer| self.state.revocation().crls().find(signer).is_some())
            && root_gap(self.state, root).is_none();

        !self.has_subscribers() || (has_crls && self.awaited_subscribers(&signers).count == 0)
    }

    fn awaited_subscribers(&self, signers: &[KeyId]) -> PartyList {
        let is_started = self.state.revocation().crls().is_started();

        self.list_subscribers(
            self.first_revision_with(signers),
            |subscriber| is_started && self.urgency.awaits_subscriber(self.state, subscriber, self.now),
            |report| lacks_any(report, signers),
        )
    }

    /// Lists the selected local subscribers that have not loaded `revision`, and those of the selected datacenters.
    fn list_subscribers(
        &self,
        revision: Revision,
        select_local: impl Fn(&Subscriber) -> bool,
        select_remote: impl Fn(&CrlReport) -> bool,
    ) -> PartyList {
        let behind = self.state.revocation().crls().subscribers().behind(revision);
        let selected: SubscriberList = behind.filter(|subscriber| select_local(subscriber)).collect();

        let mut subscribers = PartyList::from_subscribers(self.own_datacenter(), &selected);
        self.append_remote_subscribers(&mut subscribers, select_remote);
        subscribers
    }

    fn append_remote_subscribers(&self, subscribers: &mut PartyList, select: impl Fn(&CrlReport) -> bool) {
        let reports = self.state.revocation().subscribed_datacenters(self.state.cluster());

        for (name, report) in reports.filter(|(_, report)| select(report)) {
            subscribers.append(self.list_remote_subscribers(name, report));
        }
    }

    /// The replicated report names only the late subscribers. Until then, the datacenter's status report names them.
    /// Without either, they count as one.
    fn list_remote_subscribers(&self, name: &Name, report: &CrlReport) -> PartyList {
        let mut lists = [&report.late].into_iter().chain(self.presence.remote_subscribers.get(name));

        let Some(behind) = lists.find(|list| !list.named.is_empty()) else {
            let named = vec![format!("subscribers in datacenter {name}")];
            return PartyList { kind: PartyKind::CrlSubscriber, named, ..self.list_datacenter(name) };
        };

        let named = behind.named.iter().map(|id| format!("{id} in datacenter {name}")).collect();
        PartyList { named, ..PartyList::from_subscribers(name, behind) }
    }

    /// Returns the revision of the first set that has the existing CRLs of all `signers`.
    fn first_revision_with(&self, signers: &[KeyId]) -> Revision {
        let records = signers.iter().filter_map(|signer| self.state.revocation().crls().find(signer));
        records.map(|record| record.created).max().unwrap_or_default()
    }

    fn pending_issuers(&self) -> impl Iterator<Item = PendingIssuer<'a>> {
        self.state.revocation().crls().delivery.pending_issuers.iter().filter_map(|(id, since)| {
            let issuer = self.state.issuance().issuer(id)?;
            let root = self.state.roots().mesh().find(&issuer.root)?;
            Some(PendingIssuer { issuer, root, since: *since })
        })
    }

    fn has_subscribers(&self) -> bool {
        self.state.revocation().has_crl_subscribers(self.state.cluster())
    }
}

fn lacks_any(report: &CrlReport, signers: &[KeyId]) -> bool {
    signers.iter().any(|signer| !report.delivered.contains(signer))
}

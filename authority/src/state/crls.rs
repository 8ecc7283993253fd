//! Applies the commands for CRLs and their subscribers. Each datacenter withdraws CRLs by its own roots and revoked
//! issuers, so no message from another datacenter can bring a withdrawn CRL back.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{ApplyContext, State, check};
use crate::{
    agent::LAGGING_NAMED_MAX,
    crl::{
        CRLS_MAX, Crl, CrlCommand, CrlRecord, CrlReport, Crls, DatacenterCrlReport, LATE_AFTER, TrustedSigners,
        WITHDRAWN_SERIALS_MAX,
        subscriber::{
            SUBSCRIBER_ID_BYTES_MAX, SUBSCRIBERS_MAX, SUBSCRIBERS_PER_AGENT_MAX, SUBSCRIBERS_PER_NAMESPACE_MAX,
            Subscriber, SubscriberId,
        },
    },
    federation::DATACENTERS_MAX,
    id::{KeyId, Revision},
    issuer::{ISSUERS_MAX, IssuerPhase},
    key::CERTIFICATE_BYTES_MAX,
    levels::CRLS,
    outcome::{Outcome, Rejection, WatchKey},
    plan::crl::{first_subscription_gap, knows_datacenters, start_gap},
    redacted::Redacted,
    root::{Ca, ROOTS_MAX},
    spiffe::Name,
    x509::crl::{CRL_BYTES_MAX, CRL_ENTRIES_MAX},
};

/// Within this time, a report with a lower revision is a delayed one. Later, it comes from a restored datacenter.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(60);

impl State {
    pub const fn crls(&self) -> &Crls {
        &self.crls
    }

    /// Returns the revision of the last change to the set of CRLs.
    pub fn crl_revision(&self) -> Revision {
        self.last_change(&WatchKey::Crls).unwrap_or_default()
    }

    pub fn trusted_signers(&self) -> TrustedSigners {
        TrustedSigners {
            roots: self.mesh().roots.keys().copied().collect(),
            revoked_issuers: self.revoked_issuers.all().map(|revoked| revoked.issuer).collect(),
            expiry_cutoff: self.expiry_cutoff(),
        }
    }

    /// Returns the reports of the other datacenters that have CRL subscribers.
    pub fn subscribed_datacenters(&self) -> impl Iterator<Item = (&Name, &CrlReport)> {
        let reports = self.crls.reports.iter().map(|(name, (recorded, _))| (name, &recorded.report));
        reports.filter(|(name, report)| report.subscribed_since.is_some() && !self.is_own_datacenter(name))
    }

    /// Returns whether any datacenter is known to have CRL subscribers.
    pub fn has_crl_subscribers(&self) -> bool {
        self.crls.subscribers.count() > 0 || self.subscribed_datacenters().next().is_some()
    }

    /// Returns whether a rotation must choose a root that can sign a CRL. An emergency takes precedence.
    pub fn next_root_needs_crl(&self) -> bool {
        self.has_crl_subscribers() && !self.is_active_root_unusable()
    }

    /// Rejects a change that adds certificates without a CRL, if a subscriber would reject them.
    pub fn require_no_crl_subscribers(&self, what: &str, cause: &str) -> Result<(), Rejection> {
        if !self.has_crl_subscribers() {
            return Ok(());
        }
        let reason = format!(
            "{cause}, so the verifiers that enforce CRLs would reject valid certificates; `carrack ca crl-subscribers` \
             lists those verifiers"
        );
        Err(check::invalid(what, reason))
    }

    pub(crate) fn accepts_crl(&self, crl: &Crl) -> bool {
        self.trusted_signers().includes(crl)
            && self.crls.find(&crl.signer).is_none_or(|it| it.crl.version() < crl.version())
    }

    pub(super) fn apply_crl_command(
        &mut self,
        change: &mut ApplyContext,
        command: &CrlCommand,
    ) -> Result<Outcome, Rejection> {
        match command {
            CrlCommand::Publish(record) => self.publish_crl(change, record)?,
            CrlCommand::Report(report) => self.record_crl_report(change, report)?,
            CrlCommand::Subscribe(subscriber) => {
                if let Some(subscriber) = self.updated_subscriber(subscriber)? {
                    self.put_crl_subscriber(change, subscriber);
                }
            }
            CrlCommand::Unsubscribe(id) => self.remove_crl_subscriber(change, id)?,
            CrlCommand::ReleaseIssuers(issuers) => self.release_issuers(change, issuers),
        }
        Ok(Outcome::Done)
    }

    fn publish_crl(&mut self, change: &mut ApplyContext, record: &CrlRecord) -> Result<(), Rejection> {
        check::der("the CRL", &record.crl.der, CRL_BYTES_MAX)?;
        check::at_most("entries in a CRL", record.serials.len(), CRL_ENTRIES_MAX)?;
        record.issuer.iter().try_for_each(|it| check::der("the issuer's certificate", it, CERTIFICATE_BYTES_MAX))?;
        if !self.accepts_crl(&record.crl) {
            return Ok(());
        }
        let (signer, modified) = (record.crl.signer, change.revision());
        let previous = self.crls.find(&signer).cloned();
        if previous.is_none() {
            check::has_capacity("CRLs", self.crls.by_signer.len(), CRLS_MAX)?;
            // The deadline counts from the first moment at which a subscriber can load the CRL.
            Arc::make_mut(&mut self.crls.delivery).pending_issuers.entry(signer).and_modify(|it| *it = change.now);
        }
        let listed_since = |serial| previous.as_ref().and_then(|it| it.serials.get(serial).copied());
        let serials = record.serials.keys().map(|serial| (*serial, listed_since(serial).unwrap_or(modified))).collect();
        let created = previous.map_or(modified, |previous| previous.created);
        let (crl, issuer) = (record.crl.clone(), record.issuer.clone());
        self.crls.by_signer.insert(signer, Arc::new(CrlRecord { crl, issuer, serials, created, modified }));
        change.touch(WatchKey::Crls);
        Ok(())
    }

    fn record_crl_report(
        &mut self,
        change: &mut ApplyContext,
        new: &Arc<DatacenterCrlReport>,
    ) -> Result<(), Rejection> {
        let (name, report) = (&new.datacenter, &new.report);
        if !self.is_own_datacenter(name) && self.datacenter(name).is_none() {
            return Err(check::not_found(format!("datacenter `{name}`")));
        }
        check::at_most("datacenters in a CRL report", report.confirmed.len(), DATACENTERS_MAX)?;
        check::at_most("issuers in a CRL report", report.issuers.len(), ISSUERS_MAX)?;
        check::at_most("CRLs in a CRL report", report.delivered.len(), CRLS_MAX)?;
        check::at_most("roots in a CRL report", report.ready_roots.len(), ROOTS_MAX)?;
        check::at_most("subscribers in a CRL report", report.late.named.len(), LAGGING_NAMED_MAX)?;
        check::at_most("serial numbers in a CRL report", report.withdrawn_serials.len(), WITHDRAWN_SERIALS_MAX)?;
        report.late.named.iter().try_for_each(check_subscriber_id)?;
        let is_outdated = self.crls.reports.get(name).is_some_and(|(known, at)| {
            let is_recent = (*at..at.plus(REPORT_DELAY_MAX)).contains(&change.now);
            known == new || (known.revision > new.revision && is_recent)
        });
        if !is_outdated {
            self.crls.reports.insert(name.clone(), (new.clone(), change.now));
            change.touch(WatchKey::CrlReports);
        }
        Ok(())
    }

    /// Returns the record that a subscriber's report produces, or `None` if the report changes nothing.
    pub fn updated_subscriber(&self, report: &Subscriber) -> Result<Option<Subscriber>, Rejection> {
        self.require(CRLS)?;
        check_subscriber_id(&report.id)?;
        let mut updated = Subscriber {
            id: report.id.clone(),
            // A later revision comes from log entries that a restore has lost.
            acknowledged: Some(report.acknowledged).filter(|it| *it <= self.crl_revision()).unwrap_or_default(),
            expires_at: report.expires_at.min(self.now().plus(self.leaf_ttl())),
            subscribed_at: self.now(),
        };
        let all = &self.crls().subscribers;
        if let Some(known) = all.find(&report.id) {
            updated.acknowledged = updated.acknowledged.max(known.acknowledged);
            updated.expires_at = updated.expires_at.max(known.expires_at);
            updated.subscribed_at = known.subscribed_at;
            return Ok(Some(updated).filter(|updated| updated != known));
        }
        let refused = |reason: String| Err(check::invalid("the CRL subscription", reason));
        if updated.expires_at <= self.now() {
            return refused("the verifier's own certificate has expired".into());
        }
        if let Some(gap) = first_subscription_gap(self) {
            return refused(gap.to_string());
        }
        let (owner, owner_max, total_max) = if report.id.has_agent() {
            ("CRL subscribers of one agent", SUBSCRIBERS_PER_AGENT_MAX, SUBSCRIBERS_MAX)
        } else {
            ("CRL subscribers of one namespace", SUBSCRIBERS_PER_NAMESPACE_MAX, SUBSCRIBERS_MAX / 2)
        };
        check::has_capacity("CRL subscribers", all.count(), total_max)?;
        check::has_capacity(owner, all.with_owner_of(&report.id).count(), owner_max)?;
        Ok(Some(updated))
    }

    pub(super) fn remove_crl_subscribers_of(&mut self, change: &mut ApplyContext, agent: &Name) {
        for id in Vec::from_iter(self.crls.subscribers.with_owner_of(&SubscriberId::for_agent(agent, "")).cloned()) {
            self.crls.subscribers.remove(&id);
            change.touch(WatchKey::CrlSubscribers);
        }
    }

    /// Lets pending issuers sign, and retires the issuers that they replace.
    fn release_issuers(&mut self, change: &mut ApplyContext, issuers: &BTreeSet<KeyId>) {
        for id in issuers {
            let was_pending = self.end_wait_for_crl(id);
            if let Some(new) = self.issuer(id).filter(|it| was_pending && it.phase == IssuerPhase::Live).cloned() {
                self.retire_issuers(change, |old| (old.node, old.root) == (new.node, new.root) && old.id != new.id);
                change.touch(WatchKey::Issuers);
            }
        }
    }

    /// Releases the issuers under a root that was just activated, if none of them could sign otherwise.
    pub(super) fn release_issuers_under(&mut self, change: &mut ApplyContext, root: &KeyId) {
        let live = self.issuers().filter(|issuer| issuer.root == *root && issuer.phase == IssuerPhase::Live);
        let live = BTreeSet::from_iter(live.map(|issuer| issuer.id));
        if live.iter().all(|issuer| self.crls().is_pending(issuer)) {
            self.release_issuers(change, &live);
        }
    }

    /// Applies the consequences of a log entry's other changes. This runs for every entry, so it scans the CRLs only if
    /// the issuers or roots have changed. An expired CRL of another datacenter stays until then, which is harmless.
    pub(super) fn maintain_crls(&mut self, change: &mut ApplyContext) {
        let trust_keys = [WatchKey::Roots(Ca::Mesh), WatchKey::RevokedIssuers, WatchKey::Issuers, WatchKey::Crls];
        if trust_keys.iter().any(|key| change.has_touched(key)) {
            self.withdraw_crls(change);
            self.end_waits_of_retired_issuers();
        }
        if change.has_touched(&WatchKey::Datacenters) && knows_datacenters(self) {
            self.remove_orphaned_crl_reports(change);
        }
        if change.has_touched(&WatchKey::Crls) {
            self.record_crl_change(change);
        }

        self.update_crl_delivery(change);

        let crls = self.crls();
        if crls.subscribers.count() > 0 && !crls.is_started() && start_gap(self).is_none() {
            self.start_crl_enforcement(change);
        }
    }

    /// Sends a withdrawal to the subscribers, which may have the signer's CRL even if a recovered datacenter does not.
    pub(super) fn announce_crl_withdrawal(&self, change: &mut ApplyContext) {
        if !self.crls.by_signer.is_empty() {
            change.touch(WatchKey::Crls);
        }
    }

    fn withdraw_crls(&mut self, change: &mut ApplyContext) {
        let trusted = self.trusted_signers();
        let withdrawn = self.crls.by_signer.values().filter(|record| !trusted.includes(&record.crl));
        for signer in Vec::from_iter(withdrawn.map(|record| record.crl.signer)) {
            self.crls.by_signer.remove(&signer);
            change.touch(WatchKey::Crls);
        }
    }

    fn update_crl_delivery(&mut self, change: &mut ApplyContext) {
        if self.crls.subscribers.expire(change.ended_by) {
            change.touch(WatchKey::CrlSubscribers);
        }
        let has_subscribers = self.crls.subscribers.count() > 0;
        if has_subscribers != self.crls.delivery.subscribed_since.is_some() {
            let delivery = Arc::make_mut(&mut self.crls.delivery);
            (delivery.subscribed_since, delivery.is_started) = (has_subscribers.then_some(change.revision()), false);
        }
    }

    /// Removes the reports of the datacenters that have left the federation.
    fn remove_orphaned_crl_reports(&mut self, change: &mut ApplyContext) {
        let is_removed = |name: &&Name| !self.is_own_datacenter(name) && self.datacenter(name).is_none();

        for name in Vec::from_iter(self.crls.reports.keys().filter(is_removed).cloned()) {
            self.crls.reports.remove(&name);
            change.touch(WatchKey::CrlReports);
        }
    }

    fn put_crl_subscriber(&mut self, change: &mut ApplyContext, subscriber: Subscriber) {
        self.crls.subscribers.put(subscriber);
        change.touch(WatchKey::CrlSubscribers);
    }

    fn remove_crl_subscriber(&mut self, change: &mut ApplyContext, id: &SubscriberId) -> Result<(), Rejection> {
        let removed = self.crls.subscribers.remove(id);
        removed.ok_or_else(|| check::not_found(format!("the CRL subscriber `{}`", Redacted::new(&id.0))))?;

        change.touch(WatchKey::CrlSubscribers);
        Ok(())
    }

    fn start_crl_enforcement(&mut self, change: &mut ApplyContext) {
        Arc::make_mut(&mut self.crls.delivery).is_started = true;
        change.touch(WatchKey::CrlSubscribers);
    }

    /// Records when the CRLs changed, which determines when a subscriber counts as late.
    fn record_crl_change(&mut self, change: &ApplyContext) {
        let changes = &mut Arc::make_mut(&mut self.crls.delivery).changes;
        let oldest = changes.range(..=change.now.minus(LATE_AFTER)).next_back().map(|(at, _)| *at);

        changes.retain(|at, _| (oldest.unwrap_or_default()..=change.now).contains(at));
        changes.insert(change.now.floor_to_second(), change.revision());
    }

    /// Keeps a new issuer from signing until the subscribers have its CRL. Does nothing without subscribers.
    pub(super) fn begin_wait_for_crl(&mut self, change: &ApplyContext, issuer: KeyId) {
        if self.has_crl_subscribers() {
            Arc::make_mut(&mut self.crls.delivery).pending_issuers.insert(issuer, change.now);
        }
    }

    /// Returns whether the issuer was waiting.
    fn end_wait_for_crl(&mut self, issuer: &KeyId) -> bool {
        Arc::make_mut(&mut self.crls.delivery).pending_issuers.remove(issuer).is_some()
    }

    fn end_waits_of_retired_issuers(&mut self) {
        let mut pending = self.crls.delivery.pending_issuers.clone();
        pending.retain(|id, _| self.issuer(id).is_some_and(|issuer| issuer.phase == IssuerPhase::Live));
        Arc::make_mut(&mut self.crls.delivery).pending_issuers = pending;
    }
}

/// Operators copy an ID from a status message into a command, so it must contain no shell syntax.
fn check_subscriber_id(id: &SubscriberId) -> Result<(), Rejection> {
    check::text("the ID of a CRL subscriber", &id.0, SUBSCRIBER_ID_BYTES_MAX)?;
    if id.0.bytes().all(SubscriberId::is_allowed_byte) {
        return Ok(());
    }
    Err(check::invalid("the name of a CRL subscriber", "it may contain only ASCII letters, digits and / : . _ - %"))
}

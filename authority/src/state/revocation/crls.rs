//! Stores CRLs, and each datacenter's report on them. Each datacenter withdraws CRLs by its own roots and revoked
//! issuers, so no message from another datacenter can bring a withdrawn CRL back.

use std::{sync::Arc, time::Duration};

use super::{RevocationState, crl_subscribers::check_subscriber_id};
use crate::{
    cluster::agent::LAGGING_NAMED_MAX,
    federation::DATACENTERS_MAX,
    issuance::issuer::ISSUERS_MAX,
    key::CERTIFICATE_BYTES_MAX,
    outcome::{Rejection, WatchKey},
    revocation::crl::{CRLS_MAX, Crl, CrlRecord, Crls, DatacenterCrlReport, TrustedSigners, WITHDRAWN_SERIALS_MAX},
    roots::root::ROOTS_MAX,
    spiffe::Name,
    state::{ApplyContext, ClusterState, FederationState, RootsState, check},
    x509::crl::{CRL_BYTES_MAX, CRL_ENTRIES_MAX},
};

/// Within this time, a report with a lower revision is a delayed one. Later, it comes from a restored datacenter.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(60);

impl RevocationState {
    pub const fn crls(&self) -> &Crls {
        &self.crls
    }

    pub fn trusted_signers(&self, cluster: &ClusterState, roots: &RootsState) -> TrustedSigners {
        let revoked = self.revoked_issuers.all().map(|revoked| revoked.issuer);
        let withdrawn = self.withdrawn_issuers().map(|(issuer, _)| issuer.id);

        TrustedSigners {
            roots: roots.mesh().roots.keys().copied().collect(),
            revoked_issuers: revoked.chain(withdrawn).collect(),
            expiry_cutoff: cluster.expiry_cutoff(),
        }
    }

    pub fn accepts_crl(&self, cluster: &ClusterState, roots: &RootsState, crl: &Crl) -> bool {
        self.trusted_signers(cluster, roots).includes(crl)
            && self.crls.find(&crl.signer).is_none_or(|stored| stored.crl.version() < crl.version())
    }

    pub(in crate::state) fn publish_crl(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        record: &CrlRecord,
    ) -> Result<(), Rejection> {
        check::der("the CRL", &record.crl.der, CRL_BYTES_MAX)?;
        check::at_most("entries in a CRL", record.serials.len(), CRL_ENTRIES_MAX)?;
        if let Some(issuer) = &record.issuer {
            check::der("the issuer's certificate", issuer, CERTIFICATE_BYTES_MAX)?;
        }
        if !self.accepts_crl(cluster, roots, &record.crl) {
            return Ok(());
        }

        let signer = record.crl.signer;
        let modified = change.revision();
        let previous = self.crls.find(&signer).cloned();
        if previous.is_none() {
            check::has_capacity("CRLs", self.crls.by_signer.len(), CRLS_MAX)?;
            // The deadline counts from the first moment at which a subscriber can load the CRL.
            Arc::make_mut(&mut self.crls.delivery)
                .pending_issuers
                .entry(signer)
                .and_modify(|since| *since = change.now);
        }

        let listed_since = |serial| previous.as_ref().and_then(|previous| previous.serials.get(serial).copied());
        let serials = record.serials.keys().map(|serial| (*serial, listed_since(serial).unwrap_or(modified))).collect();
        let created = previous.map_or(modified, |previous| previous.created);

        let stored = CrlRecord { crl: record.crl.clone(), issuer: record.issuer.clone(), serials, created, modified };
        self.crls.by_signer.insert(signer, Arc::new(stored));
        change.touch(WatchKey::Crls);
        Ok(())
    }

    pub(in crate::state) fn record_crl_report(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        new: &Arc<DatacenterCrlReport>,
    ) -> Result<(), Rejection> {
        let name = &new.datacenter;
        let report = &new.report;
        if !cluster.is_own_datacenter(name) && federation.datacenter(name).is_none() {
            return Err(check::not_found(format!("datacenter `{name}`")));
        }

        check::at_most("datacenters in a CRL report", report.confirmed.len(), DATACENTERS_MAX)?;
        check::at_most("issuers in a CRL report", report.issuers.len(), ISSUERS_MAX)?;
        check::at_most("CRLs in a CRL report", report.delivered.len(), CRLS_MAX)?;
        check::at_most("roots in a CRL report", report.ready_roots.len(), ROOTS_MAX)?;
        check::at_most("subscribers in a CRL report", report.late.named.len(), LAGGING_NAMED_MAX)?;
        check::at_most("serial numbers in a CRL report", report.withdrawn_serials.len(), WITHDRAWN_SERIALS_MAX)?;
        report.late.named.iter().try_for_each(check_subscriber_id)?;

        let is_outdated = self.crls.reports.get(name).is_some_and(|(known, received_at)| {
            let is_recent = (*received_at..received_at.plus(REPORT_DELAY_MAX)).contains(&change.now);
            known == new || (known.revision > new.revision && is_recent)
        });
        if !is_outdated {
            self.crls.reports.insert(name.clone(), (new.clone(), change.now));
            change.touch(WatchKey::CrlReports);
        }
        Ok(())
    }

    /// Sends a withdrawal to the subscribers, which may have the signer's CRL even if a recovered datacenter does not.
    pub(in crate::state) fn announce_crl_withdrawal(&self, change: &mut ApplyContext) {
        if !self.crls.by_signer.is_empty() {
            change.touch(WatchKey::Crls);
        }
    }

    pub(in crate::state) fn withdraw_crls(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
    ) {
        let trusted = self.trusted_signers(cluster, roots);
        let withdrawn = self.crls.by_signer.values().filter(|record| !trusted.includes(&record.crl));
        for signer in Vec::from_iter(withdrawn.map(|record| record.crl.signer)) {
            self.crls.by_signer.remove(&signer);
            change.touch(WatchKey::Crls);
        }
    }

    /// Removes the reports of the datacenters that have left the federation.
    pub(in crate::state) fn remove_orphaned_crl_reports(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
    ) {
        let is_removed = |name: &&Name| !cluster.is_own_datacenter(name) && federation.datacenter(name).is_none();

        for name in Vec::from_iter(self.crls.reports.keys().filter(is_removed).cloned()) {
            self.crls.reports.remove(&name);
            change.touch(WatchKey::CrlReports);
        }
    }
}

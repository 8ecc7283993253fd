//! Selects the CRLs and reports that another datacenter lacks.

use crate::{
    id::Revision,
    revocation::crl::sync::{CrlInventory, CrlItem, INVENTORY_KEYS},
    state::State,
};

/// Maximum number of CRLs, and of reports, in one exchange. Together they have at most 10 MiB.
const ITEMS_MAX: usize = 32;

impl State {
    /// Returns the revision of the last change to the inventory.
    pub fn crl_inventory_revision(&self) -> Revision {
        INVENTORY_KEYS.iter().map(|key| self.modified(key)).max().unwrap_or_default()
    }

    pub fn crl_inventory(&self) -> CrlInventory {
        let revision =
            |name| self.revocation.crls().reports.get(name).map(|(report, _)| report.revision).unwrap_or_default();

        CrlInventory {
            signers: self.revocation.trusted_signers(&self.cluster, &self.roots),
            crls: self
                .revocation
                .crls()
                .by_signer
                .iter()
                .map(|(signer, record)| (*signer, record.crl.version()))
                .collect(),
            reports: self.federation.datacenters().map(|other| (other.name.clone(), revision(&other.name))).collect(),
        }
    }

    /// Returns the next items that the other datacenter lacks. Only the primary relays the reports of others.
    pub fn crl_items_for(&self, other: &CrlInventory) -> Vec<CrlItem> {
        let crls = self.revocation.crls().by_signer.values().filter(|record| {
            let crl = &record.crl;
            other.signers.includes(crl) && other.crls.get(&crl.signer).is_none_or(|theirs| *theirs < crl.version())
        });
        let crls = crls.map(|record| CrlItem::Crl {
            root: record.crl.root,
            issuer: record.issuer.clone(),
            der: record.crl.der.clone(),
        });

        let reports = self.revocation.crls().reports.values().map(|(report, _)| report).filter(|report| {
            let may_send = self.cluster.primary().is_none() || self.federation.datacenter(&report.datacenter).is_none();
            may_send && other.reports.get(&report.datacenter).is_some_and(|theirs| *theirs != report.revision)
        });

        reports.take(ITEMS_MAX).cloned().map(CrlItem::Report).chain(crls.take(ITEMS_MAX)).collect()
    }
}

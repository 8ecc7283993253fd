//! Synchronizes CRLs and reports between a secondary and the primary. Each side compares the other's inventory with its
//! own state. There is no cursor, so the same exchange also repairs a datacenter after a recovery or a promotion.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CrlCommand, CrlRecord, CrlVersion, DatacenterCrlReport, TrustedSigners};
use crate::{
    Command, State, WatchKey,
    id::{KeyId, Revision},
    key::Der,
    root::Ca,
    spiffe::Name,
    x509::crl::CrlError,
};

/// The tables from which a [`CrlInventory`] is derived.
pub const INVENTORY_KEYS: [WatchKey; 5] =
    [WatchKey::Crls, WatchKey::CrlReports, WatchKey::Roots(Ca::Mesh), WatchKey::Datacenters, WatchKey::Cluster];
/// Maximum number of CRLs, and of reports, in one exchange. Together they have at most 10 MiB.
const ITEMS_MAX: usize = 32;

/// The CRLs and reports that a datacenter has, and those that it would accept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrlInventory {
    pub signers: TrustedSigners,
    pub crls: BTreeMap<KeyId, CrlVersion>,
    /// The revision of each other datacenter's report, or zero if it has not reported.
    pub reports: BTreeMap<Name, Revision>,
}

/// A record that one datacenter sends to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CrlItem {
    Crl { root: KeyId, issuer: Option<Der>, der: Der },
    Report(Arc<DatacenterCrlReport>),
}

impl CrlItem {
    /// Verifies the item, and returns the command that stores it. The signatures prove who owns a CRL, so any
    /// datacenter may relay one. Returns `None` for a CRL that is withdrawn or is not newer than the stored one.
    pub fn into_command(self, state: &State) -> Result<Option<Command>, CrlError> {
        let command = match self {
            Self::Report(report) => Some(CrlCommand::Report(report)),
            Self::Crl { root, issuer, der } => {
                let root = state.roots(Ca::Mesh).find(&root);
                let record = root.map(|root| CrlRecord::verify(&root.made, issuer, der)).transpose()?;
                record.filter(|record| state.accepts_crl(&record.crl)).map(|record| CrlCommand::Publish(record.into()))
            }
        };
        Ok(command.map(Command::Crl))
    }
}

impl State {
    pub fn crl_inventory(&self) -> CrlInventory {
        let revision = |name| self.crls().reports.get(name).map(|(report, _)| report.revision).unwrap_or_default();
        CrlInventory {
            signers: self.trusted_signers(),
            crls: self.crls().by_signer.iter().map(|(signer, record)| (*signer, record.crl.version())).collect(),
            reports: self.datacenters().map(|other| (other.name.clone(), revision(&other.name))).collect(),
        }
    }

    /// Returns the revision of the last change to the inventory.
    pub fn crl_inventory_revision(&self) -> Revision {
        INVENTORY_KEYS.iter().map(|key| self.modified(key)).max().unwrap_or_default()
    }

    /// Returns the next items that the other datacenter lacks. Only the primary relays the reports of others.
    pub fn crl_items_for(&self, other: &CrlInventory) -> Vec<CrlItem> {
        let crls = self.crls().by_signer.values().filter(|record| {
            let crl = &record.crl;
            other.signers.includes(crl) && other.crls.get(&crl.signer).is_none_or(|theirs| *theirs < crl.version())
        });
        let crls =
            crls.map(|it| CrlItem::Crl { root: it.crl.root, issuer: it.issuer.clone(), der: it.crl.der.clone() });
        let reports = self.crls().reports.values().map(|(report, _)| report).filter(|report| {
            let may_send = self.primary().is_none() || self.datacenter(&report.datacenter).is_none();
            may_send && other.reports.get(&report.datacenter).is_some_and(|theirs| *theirs != report.revision)
        });
        reports.take(ITEMS_MAX).cloned().map(CrlItem::Report).chain(crls.take(ITEMS_MAX)).collect()
    }
}

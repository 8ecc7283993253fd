//! Synchronizes CRLs and reports between a secondary and the primary. Each side compares the other's inventory with its
//! own state. There is no cursor, so the same exchange also repairs a datacenter after a recovery or a promotion.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CrlCommand, CrlRecord, CrlVersion, DatacenterCrlReport, TrustedSigners};
use crate::{
    Command, State, WatchKey,
    id::{KeyId, Revision},
    key::Der,
    roots::root::Ca,
    spiffe::Name,
    x509::crl::CrlError,
};

/// The tables from which a [`CrlInventory`] is derived.
pub const INVENTORY_KEYS: [WatchKey; 5] =
    [WatchKey::Crls, WatchKey::CrlReports, WatchKey::Roots(Ca::Mesh), WatchKey::Datacenters, WatchKey::Cluster];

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
                let Some(root) = state.roots().mesh().find(&root) else { return Ok(None) };
                let record = CrlRecord::verify(&root.material, issuer, der)?;

                let is_accepted = state.revocation().accepts_crl(state.cluster(), state.roots(), &record.crl);
                is_accepted.then(|| CrlCommand::Publish(record.into()))
            }
        };
        Ok(command.map(Command::Crl))
    }
}

//! Federated trust domains (partners) poll our trust bundle, so a new root is published for some time before it is
//! activated.
//!
//! A cross-signed certificate covers only one rotation. A partner that misses two can no longer authenticate our bundle
//! endpoint.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    id::{NodeId, Revision},
    spiffe::Name,
    time::Timestamp,
};

/// The number of bundle refresh intervals between the publication of a root and its activation. A federated trust
/// domain may therefore miss two polls.
pub const PARTNER_WAIT_INTERVALS: u32 = 3;
/// The maximum SPIFFE bundle refresh hint. A hint this long delays each root rotation by three days.
pub const REFRESH_HINT_MAX: Duration = Duration::from_secs(86_400);

/// A server or datacenter from which federated trust domains (partners) fetch the trust bundle.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BundleHost {
    /// A server of this datacenter.
    Server(NodeId),
    /// A secondary datacenter, by its name and cluster ID. Only the primary records these.
    Datacenter(Name, Uuid),
}

/// The replicated state that controls how long a rotation waits for federated trust domains (partners) to fetch the new
/// root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerPolling {
    /// The SPIFFE bundle refresh hint of each server or datacenter that federated trust domains poll. Each has at most
    /// one entry.
    pub refresh_hints: BTreeMap<BundleHost, Duration>,
    /// The ID of the last rotation whose wait for federated trust domains was restarted, and the time of the restart.
    /// The wait restarts when a server or datacenter that they poll receives the new root.
    pub restarted: Option<(Revision, Timestamp)>,
    /// The ID of the last rotation in which an operator skipped the wait for federated trust domains to fetch the new
    /// root.
    pub skipped: Option<Revision>,
}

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

/// The number of refresh intervals between the publication of a root and its activation. A partner may miss two polls.
pub const PARTNER_WAIT_INTERVALS: u32 = 3;
/// The maximum refresh hint. A hint this long delays each rotation by three days.
pub const REFRESH_HINT_MAX: Duration = Duration::from_secs(86_400);

/// A server or datacenter from which partners fetch the trust bundle.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BundleHost {
    /// A server of this datacenter.
    Server(NodeId),
    /// A secondary datacenter, by its name and cluster ID. Only the primary records these.
    Datacenter(Name, Uuid),
}

/// The replicated state that controls how long a rotation waits for partners to fetch the new root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerPolling {
    /// The refresh hint of each host that partners poll. There is at most one entry for each server and datacenter.
    pub refresh_hints: BTreeMap<BundleHost, Duration>,
    /// The rotation whose wait was last restarted, and when. A wait restarts when a polled host receives the root.
    pub restarted: Option<(Revision, Timestamp)>,
    /// The rotation whose wait an operator last skipped.
    pub skipped: Option<Revision>,
}

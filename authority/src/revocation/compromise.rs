//! The record of a compromised server. It is kept until the server's issuers are revoked, its membership is removed,
//! and the roots whose keys it could unseal are replaced.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Revision},
    roots::{external_ca::ExternalProvider, root::Root},
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of compromised servers that are tracked at a time. One root rotation covers all of them.
pub const COMPROMISED_MAX: usize = 32;

/// A server that an operator has reported as compromised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompromisedServer {
    pub datacenter: Name,
    /// The server's node ID within its datacenter.
    pub node: NodeId,
    /// The server's name, if it belonged to the primary datacenter.
    pub name: Option<Name>,
    /// A human-readable reason.
    pub reason: String,
    /// The time of the operator's report. Set by the state machine.
    pub reported_at: Timestamp,
    pub created: Revision,
}

/// An external CA provider with trusted roots under which a revoked server's credentials could sign.
#[derive(Clone, Debug)]
pub struct ExposedProvider {
    pub provider: Arc<ExternalProvider>,
    /// The roots that the provider held while those credentials were in use.
    pub roots: Vec<Arc<Root>>,
    /// The revoked servers of this datacenter that had them. Empty if only a former primary's server did.
    pub servers: BTreeSet<NodeId>,
    /// Whether the provider has since received credentials that no revoked server had.
    pub has_new_credentials: bool,
}

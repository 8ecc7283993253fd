//! The record of a compromised server. It is kept until the server's issuers are revoked, its membership is removed,
//! and the roots whose keys it could unseal are replaced.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Revision},
    roots::{
        external_ca::{CredentialHolder, ExternalProvider},
        root::Root,
    },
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

/// An external CA provider with trusted roots under which the credentials of a revoked or lost server could sign.
#[derive(Clone, Debug)]
pub struct ExposedProvider {
    pub provider: Arc<ExternalProvider>,
    /// The roots that the provider held while those credentials were in use.
    pub roots: Vec<Arc<Root>>,
    /// The revoked servers of this datacenter that had them.
    pub servers: BTreeSet<NodeId>,
    /// The other servers that may have had them.
    pub holders: BTreeSet<CredentialHolder>,
    /// Whether they come from a former primary that had revoked one of its servers.
    pub is_exposed_by_former_primary: bool,
    /// Whether the provider has since received credentials that no revoked or lost server had.
    pub has_new_credentials: bool,
}

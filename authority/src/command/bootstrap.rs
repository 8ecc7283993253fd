//! The payload of the first command in a datacenter's log.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    cluster::member::Member,
    id::FeatureLevel,
    roots::{ca_config::CaConfig, root::NewRoot},
    spiffe::{Name, TrustDomain},
};

/// The initial state of a new datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The ID of this Raft cluster.
    pub cluster: Uuid,
    pub datacenter: Name,
    /// The SPIFFE trust domain of all identities.
    pub trust_domain: TrustDomain,
    /// The feature level of the first server.
    pub feature_level: FeatureLevel,
    /// The operator's age recipients for recovery. Every root key is also sealed to them.
    pub recovery: Option<String>,
    /// The first server, with its certificate.
    pub member: Member,
    /// The root of the server CA.
    pub server_root: NewRoot,
    /// The CA configuration. A secondary uses it until it has replicated the primary's.
    pub config: CaConfig,
}

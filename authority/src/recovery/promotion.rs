//! The limits on a secondary's claim to be the primary. An accepted claim stops the primary from issuing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{federation::DATACENTERS_MAX, id::NodeId, spiffe::Name};

/// Maximum number of datacenter names whose promotion is forbidden. A name stays listed after its datacenter's removal.
pub const FORBIDDEN_PROMOTIONS_MAX: usize = 4 * DATACENTERS_MAX;

/// A change to the primary's limits on promotions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PromotionLimit {
    /// Forbids the promotion of every current or future secondary with this name.
    Forbid(Name),
    Allow(Name),
    /// Records a secondary's report that these revoked servers never had a key of its current server CA.
    ConfirmServerCa {
        datacenter: Name,
        cluster: Uuid,
        servers: BTreeSet<NodeId>,
    },
}

/// The reason why a datacenter's claim to be the primary is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimRefusal {
    #[error("an operator has forbidden its promotion")]
    Forbidden,
    #[error("its revoked server {0} may have the key of its server CA")]
    ExposedServerCa(NodeId),
}

//! ACL policies, which are named sets of rules. The proposing server parses the HCL text into rules, and the state
//! machine treats the text as opaque.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{access::acl::rules::Rule, id::Revision, spiffe::Name};

/// The name of the built-in policy that grants every permission.
pub const GLOBAL_MANAGEMENT: &str = "global-management";
/// The name of the built-in policy that grants read access.
pub const GLOBAL_READ_ONLY: &str = "builtin/global-read-only";
/// Maximum number of policies in a datacenter.
pub const POLICIES_MAX: usize = 10_000;
/// Maximum length of a policy's HCL text.
pub const RULES_BYTES_MAX: usize = 64 * 1024;
pub const POLICY_NAME_BYTES_MAX: usize = 128;
pub const DESCRIPTION_BYTES_MAX: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PolicyId(pub Uuid);

impl PolicyId {
    /// The built-in `global-management` policy, which allows everything and always exists. The ID is the same as in
    /// Consul.
    pub const GLOBAL_MANAGEMENT: Self = Self(Uuid::from_u128(1));
    /// The built-in `builtin/global-read-only` policy. The ID is the same as in Consul.
    pub const GLOBAL_READ_ONLY: Self = Self(Uuid::from_u128(2));

    /// Returns whether the ID is in the range that Consul reserves.
    pub const fn is_reserved(self) -> bool {
        self.0.as_u128() < 256
    }
}

impl fmt::Display for PolicyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A named set of ACL rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub id: PolicyId,
    /// The unique name. Outside `default`, it is prefixed with the namespace: `team-a/readers`.
    pub name: String,
    pub description: String,
    /// The original HCL text.
    pub source: String,
    /// The rules parsed from `source`.
    pub rules: Arc<[Rule]>,
    /// The datacenters in which the policy applies. An empty list means all datacenters.
    pub datacenters: Vec<Name>,
    pub created: Revision,
    pub modified: Revision,
}

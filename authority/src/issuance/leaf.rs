//! Leaf certificates: the policy for which identities this CA certifies, and the issuer that signs them.

mod issuer;
mod names_in_use;
mod policy;

pub(crate) use issuer::end_entity_template;
pub use issuer::{LeafIssuer, LeafProfile, ip_addresses};
pub use names_in_use::{ExcludedNames, NameConstraintError, NamesInUse, check_name_under_roots};
pub use policy::{ForeignIdentity, check_local};

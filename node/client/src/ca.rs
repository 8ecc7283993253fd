//! The bodies of the routes for the CA: roots, rotation, certificates, revocation and trust bundles.

mod certificates;
mod crl;
mod revocation;
mod roots;
mod rotation;
mod status;
mod trust;
mod waits;

pub use self::{certificates::*, crl::*, revocation::*, roots::*, rotation::*, status::*, trust::*, waits::*};

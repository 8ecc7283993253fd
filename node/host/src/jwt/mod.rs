//! JWT-SVIDs: how servers write them and agents verify them, and the keys and bundles in the forms of JOSE and SPIFFE.

pub mod document;
pub mod jwk;
pub mod svid;

/// The longest JWT-SVID that is read.
pub(crate) const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// The most readers of one JWT-SVID.
pub const AUDIENCES_MAX: usize = 16;
/// The longest name of a reader.
pub const AUDIENCE_BYTES_MAX: usize = 512;

#[cfg(test)]
mod tests;

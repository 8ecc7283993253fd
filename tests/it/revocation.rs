//! The revocation of certificates, issuers, roots and servers, and the CRLs that publish it.

mod compromise;
mod crls;
mod namespace_revocation;
mod revoked_root;
mod withdrawal;

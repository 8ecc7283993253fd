//! X.509 support: CSR verification, certificate construction from policy, certificate parsing and chain validation.
//!
//! To follow an issuance, start with [`csr`], which turns untrusted bytes into a [`VerifiedCsr`], and continue with
//! [`CertificateAuthority`], which signs. [`CertificateFacts`] parses a certificate, and [`chain`] verifies its path.
//!
//! No function here does I/O. Keys sign through [`crate::key::Signer`], and the caller supplies times and serial
//! numbers.

pub mod authority;
pub mod certificate;
pub mod chain;
pub mod chain_file;
pub mod crl;
pub mod csr;
pub mod der;
pub mod dns_constraints;
pub mod dns_name;
pub mod extension;
pub mod facts;
pub mod leaf_name;
mod name;
pub mod pem;
pub mod public_key;
pub mod request;
pub mod served_chain;
pub mod server;
pub mod signature;
pub mod signature_cache;
mod signing;
pub mod supplied;
pub mod svid;
pub mod template;
#[cfg(test)]
pub(crate) mod testing;
pub mod validity;

pub use authority::{CertificateAuthority, IssueError, SignedCertificate};
pub use chain::{ChainError, Usage, verify_chain, verify_server_chain};
pub use csr::{CsrError, CsrLimits, VerifiedCsr, VerifiedIssuerCsr, VerifiedServerCsr};
pub use der::DerError;
pub use facts::{CertificateError, CertificateFacts};
pub use name::{ca_common_name, common_name, is_well_formed_name, name_text};
pub use request::{RequestedName, build_cross_cert_csr, build_csr};
pub use server::{HostNames, ServerId};
pub use signing::SigningError;

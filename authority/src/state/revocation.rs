//! Withdrawals of trust: revoked leaves, issuers, servers and datacenters, the tombstones of deleted credentials, and
//! the CRLs that publish revocations.
//!
//! # Invariants
//!
//! - No command undoes a revocation. It stays until its subject has expired or no longer verifies.
//! - A secondary tracks the revocations of its own leaves until the primary has replicated them back.
//! - A CRL is replaced only by a newer version, and is withdrawn when its signer is no longer trusted.
//! - A new issuer is pending while CRL subscribers may lack its CRL.
//! - A compromised server stays recorded until the response is complete.

mod compromised;
pub(super) mod crl_subscribers;
mod crls;
mod issuers;
mod leaves;
pub(super) mod removed_datacenters;
mod tombstones;

//! The protocols that issue certificates, the contents of those certificates, and the issuance log.

mod acme;
mod company_ca;
mod leader_kill;
mod renewal_loops;
mod service_names;
mod spiffe_standards;
mod vault_issuer;

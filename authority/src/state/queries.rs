//! Queries that combine several parts. A query about one part is a method of that part.

mod access;
mod acme;
mod catalog;
mod compromise;
mod crl_exchange;
mod crls;
pub(super) mod draining;
mod federation;
mod grants;
mod growth;
mod handback;
mod issuers;
mod lagging_agents;
mod levels;
mod meshes;
mod one_time_tokens;
mod promotion_claims;
mod provider_credentials;
mod removed_datacenters;
mod revisions;
mod shares;

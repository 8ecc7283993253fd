//! Service discovery: proxies register their services in the catalog, and connect to their upstreams by name.

mod agent_routes;
mod blocking_queries;
mod catalog_routes;
mod clones;
mod deregistration;
mod gateways;
mod identities;
mod instances;
mod node_addresses;
mod outages;
mod permissions;
mod queries;
mod query_routes;
mod sidecars;
mod stale_reads;
mod visibility;

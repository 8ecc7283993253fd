//! Service discovery: proxies register their services in the catalog, and connect to their upstreams by name.

mod identities;
mod instances;
mod outages;
mod permissions;

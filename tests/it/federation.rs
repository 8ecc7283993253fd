//! Secondary datacenters, and federation with other trust domains.

mod foreign_sources;
mod old_peers;
mod other_datacenter;
mod primary_outage;
mod remote_callers;
mod secondaries;
mod trust;

//! Resolves `query:NAME` upstreams. The identities that Envoy accepts are part of its static configuration, so a query
//! is read once, and a later change to it needs a new configuration.

use std::net::SocketAddr;

use carrack_authority::{
    catalog::QueryTarget,
    spiffe::{Name, SpiffeError},
    text::redacted::Redacted,
};
use carrack_cli::{client::Client, error::CliError, process::block_on};
use carrack_client::{
    catalog::QueryEntry,
    endpoints::{EXPLAIN_QUERY, LIST_QUERIES, READ_AGENT_SELF},
};
use carrack_proxy::{Upstream, UpstreamTarget};

use super::upstreams::ResolvedUpstream;

/// The queries of one datacenter that the user's token may read.
#[derive(Default)]
pub(super) struct ReadableQueries {
    pub(super) datacenter: String,
    pub(super) entries: Vec<QueryEntry>,
}

impl ReadableQueries {
    /// Has the server expand each of `names` that a template or `NearestN` defines.
    pub(super) fn read(connect: impl FnOnce() -> Result<Client, CliError>, names: &[&Name]) -> Result<Self, CliError> {
        block_on(async {
            let client = connect()?.unscoped();
            let listed = client.send(LIST_QUERIES.request()).await?.value;
            let datacenter = client.send(READ_AGENT_SELF.request()).await?.value.config.datacenter;

            // Only the server can expand a template or `NearestN`.
            let is_basic = |entry: &QueryEntry| entry.template.is_none() && entry.service.failover.nearest_n == 0;
            let (mut entries, expandable): (Vec<_>, Vec<_>) = listed.into_iter().partition(is_basic);

            for name in names.iter().filter(|_| !expandable.is_empty()) {
                if entries.iter().all(|entry| !has_name(entry, name)) {
                    let explained = client.send(EXPLAIN_QUERY.request().variable(name.as_str())).await?.value;
                    let mut entry = QueryEntry { name: name.to_string(), ..explained.query };
                    entry.service.failover.datacenters = explained.datacenters;
                    entries.push(entry);
                }
            }
            Ok(Self { datacenter, entries })
        })
    }

    fn resolve(&self, name_or_id: &Name, listen: SocketAddr) -> Result<ResolvedUpstream, CliError> {
        let query = Redacted::new(name_or_id.as_str());
        let entry = self.entries.iter().find(|entry| has_name(entry, name_or_id)).ok_or_else(|| {
            let message = format!("datacenter {} has no prepared query `{query}` that you may read", self.datacenter);
            CliError::usage(message, "create the query, or use a token with query:read on it")
        })?;

        if entry.service.has_filter() {
            let message = format!("Envoy cannot apply the Tags or ServiceMeta of the prepared query `{query}`");
            return Err(CliError::usage(message, "use `carrack proxy` for this upstream, or a query without a filter"));
        }

        let invalid = |error: SpiffeError| {
            let message = format!("cannot use the prepared query `{query}`: {error}");
            CliError::usage(message, "set --http-addr to the address of a carrack agent or server")
        };
        let target = QueryTarget::try_from(&entry.service).map_err(invalid)?;
        let datacenter = Name::parse("datacenter", &self.datacenter).map_err(invalid)?;

        let upstream = Upstream::from_query(&target, listen, &datacenter);
        Ok(ResolvedUpstream { upstream, only_passing: target.only_passing })
    }
}

fn has_name(entry: &QueryEntry, name_or_id: &Name) -> bool {
    [&entry.name, &entry.id].iter().any(|text| text.eq_ignore_ascii_case(name_or_id.as_str()))
}

/// Replaces each query with its service and datacenters. Calls `read_queries` only if an upstream is a query.
pub(super) fn resolve_all(
    upstreams: Vec<Upstream>,
    read_queries: impl FnOnce(&[&Name]) -> Result<ReadableQueries, CliError>,
) -> Result<Vec<ResolvedUpstream>, CliError> {
    let names = Vec::from_iter(upstreams.iter().filter_map(|upstream| match &upstream.target {
        UpstreamTarget::Query(name) => Some(name),
        _ => None,
    }));
    let queries = if names.is_empty() { ReadableQueries::default() } else { read_queries(&names)? };

    let resolve = |upstream: Upstream| match &upstream.target {
        UpstreamTarget::Query(name_or_id) => queries.resolve(name_or_id, upstream.listen),
        _ => Ok(ResolvedUpstream { upstream, only_passing: false }),
    };
    upstreams.into_iter().map(resolve).collect()
}

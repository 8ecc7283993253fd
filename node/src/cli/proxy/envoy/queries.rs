//! Resolves `query:NAME` upstreams. The identities that Envoy accepts are part of its static configuration, so a query
//! is read once, and a later change to it needs a new configuration.

use std::net::SocketAddr;

use carrack_authority::{
    catalog::QueryTarget,
    spiffe::{Name, SpiffeError},
    text::redacted::Redacted,
};
use carrack_client::{
    catalog::QueryEntry,
    endpoints::{LIST_QUERIES, READ_AGENT_SELF},
};
use carrack_proxy::{Upstream, UpstreamTarget};

use super::upstreams::ResolvedUpstream;
use crate::cli::{block_on, client::Client, error::CliError};

/// The queries of one datacenter that the user's token may read.
#[derive(Default)]
pub(super) struct ReadableQueries {
    pub(super) datacenter: String,
    pub(super) entries: Vec<QueryEntry>,
}

impl ReadableQueries {
    pub(super) fn read(connect: impl FnOnce() -> Result<Client, CliError>) -> Result<Self, CliError> {
        block_on(async {
            let client = connect()?.unscoped();
            let entries = client.send(LIST_QUERIES.request()).await?.value;
            let datacenter = client.send(READ_AGENT_SELF.request()).await?.value.config.datacenter;
            Ok(Self { datacenter, entries })
        })
    }

    fn resolve(&self, name_or_id: &Name, listen: SocketAddr) -> Result<ResolvedUpstream, CliError> {
        let query = Redacted::new(name_or_id.as_str());
        let is_match = |text: &str| text.eq_ignore_ascii_case(name_or_id.as_str());

        let entry =
            self.entries.iter().find(|entry| is_match(&entry.name) || is_match(&entry.id)).ok_or_else(|| {
                let message =
                    format!("datacenter {} has no prepared query `{query}` that you may read", self.datacenter);
                CliError::usage(message, "create the query, or use a token with query:read on it")
            })?;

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

/// Replaces each query with its service and datacenters. Calls `read_queries` only if an upstream is a query.
pub(super) fn resolve_all(
    upstreams: Vec<Upstream>,
    read_queries: impl FnOnce() -> Result<ReadableQueries, CliError>,
) -> Result<Vec<ResolvedUpstream>, CliError> {
    let has_query = upstreams.iter().any(|upstream| matches!(upstream.target, UpstreamTarget::Query(_)));
    let queries = if has_query { read_queries()? } else { ReadableQueries::default() };

    let resolve = |upstream: Upstream| match &upstream.target {
        UpstreamTarget::Query(name_or_id) => queries.resolve(name_or_id, upstream.listen),
        _ => Ok(ResolvedUpstream { upstream, only_passing: false }),
    };
    upstreams.into_iter().map(resolve).collect()
}

//! Executes a prepared query: returns the healthy instances of the first datacenter that has any.
//!
//! All catalog reads wait while a [`CatalogRead`] exists, so none may be held during a request to another datacenter.

use carrack_authority::{
    WatchKey,
    catalog::{CheckStatus, InstanceFilter, QueryTarget, ResolvedQuery},
    spiffe::Name,
};
use carrack_base::log;
use carrack_client::{
    catalog::{HealthEntry, QueryResult},
    omission::Omission,
};
use carrack_http::{error::HttpError, request::permission::RequiredPermission, response::Reply};
use carrack_server::service::catalog::{Lookup, queries};

use super::failover::{self, FailoverError};
use crate::http::{
    catalog::read::CatalogRead,
    request::context::{RequestContext, StateView},
};

/// `GET /v1/query/<name or id>/execute`
pub(crate) async fn handle(mut request: RequestContext) -> Reply<QueryResult> {
    // As in Consul, this route never blocks, because no index covers several datacenters.
    request.parameters.index = 0;

    let (mut read, view) = CatalogRead::start(&request, WatchKey::Catalog).await?;
    let execution = Execution::new(&request, &view)?;
    let target = &execution.target;
    let reader = view.catalog_reader()?;

    let lookup = if target.connect { Lookup::InMesh } else { Lookup::ByName };
    let worst_status = if target.only_passing { CheckStatus::Passing } else { CheckStatus::Warning };
    let mut instances = reader.find(&target.service, lookup);
    instances.retain(|instance| {
        instance.status() <= worst_status && execution.filter.selects(&instance.stored.instance.definition)
    });

    let datacenters = failover::datacenters(view.state(), target, request.datacenter());
    if instances.is_empty() && !datacenters.is_empty() {
        drop(read);
        return execution.fail_over(&datacenters, !reader.omissions().is_empty()).await;
    }

    let mut entries = Vec::new();
    for instance in execution.sample(instances, |instance| execution.is_near(&instance.node.name)) {
        entries.push(instance.health_entry(request.server_identity()));
        read.pace().await;
    }
    read.respond(&execution.result(entries, request.datacenter(), 0), &reader)
}

/// A query that the caller may execute, combined with the request's parameters.
struct Execution<'a> {
    request: &'a RequestContext,
    target: QueryTarget,
    filter: InstanceFilter,
    is_near_agent: bool,
    limit: usize,
}

impl<'a> Execution<'a> {
    fn new(request: &'a RequestContext, view: &StateView) -> Result<Self, HttpError> {
        let (query, ResolvedQuery { mut target, filter }) = queries::resolve(view.state(), &request.name("query")?)?;
        view.caller.require(RequiredPermission::ServiceRead(&target.service), view.state())?;

        target.connect |= request.parameters.flag("connect")?;
        let limit = request.parameters.parsed("limit", str::parse::<usize>)?;
        let limit = limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        Ok(Self { request, target, filter, is_near_agent: query.definition.is_near_agent, limit })
    }

    /// Returns whether the query prefers the instances on a node of this datacenter.
    fn is_near(&self, node: &Name) -> bool {
        self.is_near_agent && self.request.trail.source.agent() == Some(node.as_str())
    }

    /// Tries the datacenters in order. The result is empty only if each of them has reported no healthy instance.
    async fn fail_over(&self, datacenters: &[&Name], mut is_filtered: bool) -> Reply<QueryResult> {
        let time_limit = failover::time_limit(datacenters.len());
        let mut failures = Vec::new();

        for (failovers, &datacenter) in (1..).zip(datacenters) {
            let list = match failover::fetch(self.request, &self.target, datacenter, time_limit).await {
                Ok(list) => list,
                Err(error) => {
                    record_failure(&mut failures, datacenter, error);
                    continue;
                }
            };
            is_filtered |= list.is_filtered;

            // Decoding a remote list counts against the read budget too.
            let (read, view) = CatalogRead::start(self.request, WatchKey::Catalog).await?;
            let have_all_responded = failovers == datacenters.len() && failures.is_empty();

            match list.healthy_entries(&self.target, &self.filter, datacenter) {
                Ok(entries) if entries.is_empty() && !have_all_responded => {}
                Ok(entries) => {
                    let entries = self.sample(entries, |_| false);
                    let result = self.result(entries, datacenter, failovers);
                    let omission = is_filtered.then_some(Omission::Other);
                    return Ok(read.respond(&result, &view.catalog_reader()?)?.with_omissions(omission));
                }
                Err(error) => record_failure(&mut failures, datacenter, error),
            }
        }

        Err(failover::combine_failures(&failures))
    }

    /// Returns up to `limit` instances in random order, so that clients that use the first one spread their load.
    /// The preferred instances come first.
    fn sample<T>(&self, mut instances: Vec<T>, is_preferred: impl Fn(&T) -> bool) -> Vec<T> {
        instances.sort_by_cached_key(|instance| {
            let mut key = [0; 4];
            self.request.api_state.context.entropy.fill(&mut key);
            (!is_preferred(instance), key)
        });

        instances.truncate(self.limit);
        instances
    }

    fn result(&self, nodes: Vec<HealthEntry>, datacenter: &Name, failovers: usize) -> QueryResult {
        QueryResult {
            service: self.target.service.local().into(),
            namespace: self.target.service.namespace().into(),
            nodes,
            datacenter: datacenter.to_string(),
            failovers,
        }
    }
}

fn record_failure<'a>(failures: &mut Vec<(&'a Name, FailoverError)>, datacenter: &'a Name, error: FailoverError) {
    log::debug!(%datacenter, %error, "a prepared query skips a failover datacenter");
    failures.push((datacenter, error));
}

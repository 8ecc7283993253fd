//! The routes for the service catalog.

use super::{BLOCKING, INDEX, WAIT, flag, number, text};
use crate::{Parameter, catalog::*, endpoint::endpoints};

const TAG: Parameter = text("tag", "Selects the instances with this tag. If it is repeated, they must have every tag.");
const PASSING: Parameter = flag("passing", "Selects the instances whose checks all pass, including `serfHealth`.");
const LIMIT: Parameter = number("limit", "The maximum number of instances. The default, 0, returns all of them.");
const CONNECT: Parameter = flag("connect", "Selects the instances that accept mTLS for the query's service.");

endpoints! {
    tag: "catalog", paths: CATALOG_PATHS;

    /// Lists the registered services, and counts their instances by health. It counts only the instances for which the
    /// token has `service:read` and `node:read`.
    LIST_SERVICES: GET "/v1/carrack/services" () -> Vec<ServiceSummary>, BLOCKING;
    /// Lists the instances of a service. It omits those for which the token lacks `service:read` or `node:read`.
    LIST_SERVICE_INSTANCES: GET "/v1/carrack/services/{name}" () -> Vec<InstanceSummary>, BLOCKING;

    /// Lists the registered services with their tags.
    LIST_CATALOG_SERVICES: GET "/v1/catalog/services" () -> TagsByService, BLOCKING;
    /// Lists the instances of a service, regardless of their health.
    LIST_CATALOG_INSTANCES: GET "/v1/catalog/service/{name}" () -> Vec<CatalogEntry>, [TAG, INDEX, WAIT];
    /// Lists the instances that accept mTLS for a service, regardless of their health.
    LIST_CATALOG_MESH_INSTANCES: GET "/v1/catalog/connect/{name}" () -> Vec<CatalogEntry>, [TAG, INDEX, WAIT];
    /// Lists the nodes that have instances.
    LIST_CATALOG_NODES: GET "/v1/catalog/nodes" () -> Vec<NodeEntry>, BLOCKING;
    /// Returns a node with its instances by ID, or `null` if it is not in the catalog.
    READ_CATALOG_NODE: GET "/v1/catalog/node/{name}" () -> Option<NodeServiceMap>, BLOCKING;
    /// Returns a node with a list of its instances.
    LIST_NODE_INSTANCES: GET "/v1/catalog/node-services/{name}" () -> NodeServiceList, BLOCKING;

    /// Lists the instances of a service with their health checks.
    LIST_SERVICE_HEALTH: GET "/v1/health/service/{name}" () -> Vec<HealthEntry>, [PASSING, TAG, INDEX, WAIT];
    /// Lists the instances that accept mTLS for a service, with their health checks.
    LIST_MESH_HEALTH: GET "/v1/health/connect/{name}" () -> Vec<HealthEntry>, [PASSING, TAG, INDEX, WAIT];
    /// Lists the health checks of a service's instances.
    LIST_SERVICE_CHECKS: GET "/v1/health/checks/{name}" () -> Vec<HealthCheck>, BLOCKING;
    /// Lists the health checks of a node and of its instances.
    LIST_NODE_CHECKS: GET "/v1/health/node/{name}" () -> Vec<HealthCheck>, BLOCKING;
    /// Lists the health checks in a state: `passing`, `warning`, `critical` or `any`.
    LIST_CHECKS_IN_STATE: GET "/v1/health/state/{state}" () -> Vec<HealthCheck>, BLOCKING;

    /// Creates a prepared query in this datacenter.
    CREATE_QUERY: POST "/v1/query" (QueryRequest) -> CreatedQuery;
    /// Lists the prepared queries on which the token has `query:read`.
    LIST_QUERIES: GET "/v1/query" () -> Vec<QueryEntry>, BLOCKING;
    /// Returns a list that contains one prepared query.
    READ_QUERY: GET "/v1/query/{id}" () -> Vec<QueryEntry>, BLOCKING;
    /// Replaces a prepared query. The token needs `query:write` on the old and the new name.
    UPDATE_QUERY: PUT "/v1/query/{id}" (QueryRequest) -> bool;
    /// Deletes a prepared query.
    DELETE_QUERY: DELETE "/v1/query/{id}" () -> bool;
    /// Returns a prepared query's healthy instances, from the first datacenter that has any. `id` can also be the name.
    EXECUTE_QUERY: GET "/v1/query/{id}/execute" () -> QueryResult, [LIMIT, CONNECT];
    /// Returns the query that a name selects, with its template and its nearest datacenters expanded.
    EXPLAIN_QUERY: GET "/v1/query/{id}/explain" () -> QueryExplanation;
}

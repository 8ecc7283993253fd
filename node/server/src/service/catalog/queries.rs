//! Validates and writes prepared queries. The session authorizes each write against the query's old and new names.

use carrack_authority::{
    Command, State,
    catalog::{FAILOVER_DATACENTERS_MAX, PreparedQuery, QueryId, QueryTarget},
    id::Revision,
    spiffe::Name,
};
use carrack_client::catalog::{QueryFailoverRequest, QueryRequest, QueryServiceRequest};

use crate::service::{ServiceError, Session, acl::links, parse_service, parse_uuid, random_uuid};

/// Consul's message. Terraform's provider matches on it to detect a deleted query.
const QUERY_NOT_FOUND: &str = "Query not found";

/// Creates a query. Its service is in `namespace`, unless the request names another one.
pub async fn create(session: &dyn Session, request: QueryRequest, namespace: &Name) -> Result<QueryId, ServiceError> {
    if request.id.is_some() {
        return Err(ServiceError::Invalid("the server generates a new query's ID; remove the field `ID`".into()));
    }

    let name = request.name.map(|name| parse_name("Name", &name)).transpose()?;
    let target = parse_target(request.service, namespace)?;

    // The command is authorized against this server's state, which must include a newly granted permission.
    session.committed_view().await?;

    let id = QueryId(random_uuid(session.server()));
    session.propose(Command::PutQuery { id, name, target, based_on: Revision::default() }).await?;
    Ok(id)
}

/// Replaces the whole definition of a query.
pub async fn update(
    session: &dyn Session,
    id: QueryId,
    request: QueryRequest,
    namespace: &Name,
) -> Result<(), ServiceError> {
    if request.id.is_some_and(|text| parse_uuid(&text) != Some(id.0)) {
        return Err(ServiceError::Invalid("the field `ID` differs from the ID in the path; remove it".into()));
    }

    let name = request.name.map(|name| parse_name("Name", &name)).transpose()?;
    let target = parse_target(request.service, namespace)?;

    let based_on = find_by_id(session.committed_view().await?.state(), id)?.modified;
    session.propose(Command::PutQuery { id, name, target, based_on }).await?;
    Ok(())
}

pub async fn delete(session: &dyn Session, id: QueryId) -> Result<(), ServiceError> {
    let based_on = find_by_id(session.committed_view().await?.state(), id)?.modified;
    session.propose(Command::DeleteQuery { id, based_on }).await?;
    Ok(())
}

pub fn find_by_id(state: &State, id: QueryId) -> Result<&PreparedQuery, ServiceError> {
    state.catalog().query(&id).ok_or_else(|| ServiceError::NotFound(QUERY_NOT_FOUND.into()))
}

pub fn find_by_name_or_id<'a>(state: &'a State, name_or_id: &Name) -> Result<&'a PreparedQuery, ServiceError> {
    state.catalog().find_query(name_or_id).ok_or_else(|| ServiceError::NotFound(QUERY_NOT_FOUND.into()))
}

fn parse_target(request: QueryServiceRequest, default_namespace: &Name) -> Result<QueryTarget, ServiceError> {
    if request.service.is_empty() {
        return Err(ServiceError::Invalid("the query has no service; set the field `Service.Service`".into()));
    }

    let namespace = links::namespace(request.namespace)?;
    let service = parse_service("Service.Service", &request.service, namespace.as_ref().unwrap_or(default_namespace))?;
    if namespace.is_some_and(|namespace| namespace.as_str() != service.namespace()) {
        let text = "`Service.Service` and `Service.Namespace` name different namespaces; remove `Service.Namespace`";
        return Err(ServiceError::Invalid(text.into()));
    }

    let failover = parse_failover(&request.failover)?;
    Ok(QueryTarget { service, only_passing: request.only_passing, connect: request.connect, failover })
}

fn parse_failover(request: &QueryFailoverRequest) -> Result<Vec<Name>, ServiceError> {
    const FIELD: &str = "Service.Failover.Datacenters";

    if request.nearest_n > 0 {
        return Err(ServiceError::Invalid(format!(
            "carrack does not support the field `Service.Failover.NearestN`; list the datacenters in `{FIELD}`"
        )));
    }

    let count = request.datacenters.len();
    if count > FAILOVER_DATACENTERS_MAX {
        return Err(ServiceError::Invalid(format!(
            "the field `{FIELD}` has {count} datacenters; list at most {FAILOVER_DATACENTERS_MAX}"
        )));
    }

    request.datacenters.iter().map(|datacenter| parse_name(FIELD, datacenter)).collect()
}

fn parse_name(field: &str, text: &str) -> Result<Name, ServiceError> {
    Name::parse(field, text).map_err(|error| ServiceError::Invalid(error.to_string()))
}

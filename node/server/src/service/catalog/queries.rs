//! Validates and writes prepared queries. The session authorizes each write against the query's old and new names.

use carrack_authority::{
    Command, State,
    catalog::{
        FAILOVER_DATACENTERS_MAX, InstanceFilter, PreparedQuery, QueryDefinition, QueryId, QueryService, QueryTemplate,
        QueryWrite, ResolvedQuery, TEMPLATE_TEXT_BYTES_MAX,
    },
    id::Revision,
    spiffe::Name,
};
use carrack_base::identifiers::parse_uuid;
use carrack_client::catalog::{
    NAME_PREFIX_MATCH, NEAR_AGENT, QueryFailoverRequest, QueryRequest, QueryServiceRequest, QueryTemplateRequest,
};

use crate::service::{ServiceError, Session, acl::links, parse_namespace, parse_service, random_uuid};

/// Consul's message. Terraform's provider matches on it to detect a deleted query.
const QUERY_NOT_FOUND: &str = "Query not found";

/// Creates a query. Its service is in `namespace`, unless the request names another one.
pub async fn create(session: &dyn Session, request: QueryRequest, namespace: &Name) -> Result<QueryId, ServiceError> {
    if request.id.is_some() {
        return Err(ServiceError::Invalid("the server generates a new query's ID; remove the field `ID`".into()));
    }

    let name = request.name.map(|name| parse_name("Name", &name)).transpose()?;
    let definition = parse_definition(request.service, request.template, namespace)?;

    // The command is authorized against this server's state, which must include a newly granted permission.
    session.committed_view().await?;

    let id = QueryId(random_uuid(session.server()));
    session.propose(QueryWrite { id, name, definition, based_on: Revision::default() }.into()).await?;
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
    let definition = parse_definition(request.service, request.template, namespace)?;

    let based_on = find_by_id(session.committed_view().await?.state(), id)?.modified;
    session.propose(QueryWrite { id, name, definition, based_on }.into()).await?;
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

/// Finds the query that a name or an ID selects, and expands it.
pub fn resolve<'a>(state: &'a State, name_or_id: &Name) -> Result<(&'a PreparedQuery, ResolvedQuery), ServiceError> {
    let query = state.catalog().find_query(name_or_id).ok_or_else(|| ServiceError::NotFound(QUERY_NOT_FOUND.into()))?;

    // The cause would quote the template, which the caller may not be permitted to read.
    let resolved = state.resolve_query(query, name_or_id).map_err(|_| {
        ServiceError::NotFound(format!(
            "{QUERY_NOT_FOUND}: a template matches the name, but does not expand to a valid service and filter"
        ))
    })?;
    Ok((query, resolved))
}

fn parse_definition(
    request: QueryServiceRequest,
    template: QueryTemplateRequest,
    default_namespace: &Name,
) -> Result<QueryDefinition, ServiceError> {
    let filter = InstanceFilter { tags: request.tags, meta: request.service_meta.into_iter().collect() };
    filter.check_size().map_err(|error| ServiceError::Invalid(error.to_string()))?;

    if request.near.as_ref().is_some_and(|near| near != NEAR_AGENT) {
        return Err(ServiceError::Invalid(format!("carrack supports only `{NEAR_AGENT}` in the field `Service.Near`")));
    }

    let namespace = links::namespace(request.namespace)?;
    let service = parse_query_service(&request.service, template, namespace.as_ref().unwrap_or(default_namespace))?;
    let (nearest, failover) = parse_failover(&request.failover)?;

    let QueryServiceRequest { only_passing, connect, .. } = request;
    let is_near_agent = request.near.is_some();
    let definition = QueryDefinition { service, only_passing, connect, nearest, failover, filter, is_near_agent };

    if namespace.is_some_and(|namespace| namespace.as_str() != definition.namespace()) {
        let text = "`Service.Service` and `Service.Namespace` name different namespaces; remove `Service.Namespace`";
        return Err(ServiceError::Invalid(text.into()));
    }
    if let Some(template) = definition.template() {
        template.validate(&definition.filter).map_err(|error| ServiceError::Invalid(error.to_string()))?;
    }
    Ok(definition)
}

fn parse_query_service(
    text: &str,
    template: QueryTemplateRequest,
    default_namespace: &Name,
) -> Result<QueryService, ServiceError> {
    let QueryTemplateRequest { kind, regexp, remove_empty_tags } = template;
    if text.is_empty() {
        return Err(ServiceError::Invalid("the query has no service; set the field `Service.Service`".into()));
    }
    if kind.is_empty() && regexp.is_empty() && !remove_empty_tags {
        return Ok(QueryService::Fixed(parse_service("Service.Service", text, default_namespace)?));
    }

    if kind != NAME_PREFIX_MATCH {
        return Err(ServiceError::Invalid(format!("the field `Template.Type` must be `{NAME_PREFIX_MATCH}`")));
    }
    if text.len().max(regexp.len()) > TEMPLATE_TEXT_BYTES_MAX {
        return Err(ServiceError::Invalid(format!(
            "`Service.Service` and `Template.Regexp` can each have at most {TEMPLATE_TEXT_BYTES_MAX} bytes"
        )));
    }

    let (namespace, service) = match text.split_once('/') {
        Some((namespace, service)) => (parse_namespace(namespace)?, service),
        None => (default_namespace.clone(), text),
    };
    let service = service.into();
    Ok(QueryService::Template(QueryTemplate { namespace, service, regexp, removes_empty_tags: remove_empty_tags }))
}

/// Returns the number of nearest datacenters, and the listed ones.
fn parse_failover(request: &QueryFailoverRequest) -> Result<(u8, Vec<Name>), ServiceError> {
    const FIELD: &str = "Service.Failover.Datacenters";

    let count = request.datacenters.len().saturating_add(request.nearest_n as usize);
    let nearest = u8::try_from(request.nearest_n).ok().filter(|_| count <= FAILOVER_DATACENTERS_MAX);
    let Some(nearest) = nearest else {
        return Err(ServiceError::Invalid(format!(
            "the fields `{FIELD}` and `NearestN` have {count} datacenters together; use at most {FAILOVER_DATACENTERS_MAX}"
        )));
    };

    let listed = request.datacenters.iter().map(|datacenter| parse_name(FIELD, datacenter));
    Ok((nearest, listed.collect::<Result<_, _>>()?))
}

fn parse_name(field: &str, text: &str) -> Result<Name, ServiceError> {
    Name::parse(field, text).map_err(|error| ServiceError::Invalid(error.to_string()))
}

//! Creates, reads, updates and deletes prepared queries.

use carrack_authority::{WatchKey, catalog::QueryId};
use carrack_base::json_body::{self, BodyError};
use carrack_client::{
    catalog::{CreatedQuery, QueryEntry, QueryExplanation, QueryRequest},
    omission::Omission,
};
use carrack_http::{error::HttpError, request::permission::RequiredPermission, response::Reply};
use carrack_server::service::{catalog::queries, parse_id};

use crate::http::request::context::{RequestContext, StateView};

/// `POST /v1/query`
pub(crate) async fn create(request: RequestContext) -> Reply<CreatedQuery> {
    let id = queries::create(&request, decode_definition(&request)?, &request.namespace()?).await?;
    request.json(&CreatedQuery { id: id.0.to_string() })
}

/// `GET /v1/query`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<QueryEntry>> {
    request.catch_up().await?;

    let (view, index) = request.watched(WatchKey::Queries).await?;
    let authorizer = view.state().authorizer(view.token()?);

    let entries = view.state().catalog().queries().map(QueryEntry::from);
    let (readable, hidden): (Vec<_>, Vec<_>) = entries.partition(|entry| authorizer.query_read(&entry.name));
    let omission = (!hidden.is_empty()).then_some(Omission::Other);
    Ok(request.json(&readable)?.with_index(index).with_freshness(view.freshness).with_omissions(omission))
}

/// `GET /v1/query/<id>`
pub(crate) async fn read(request: RequestContext) -> Reply<Vec<QueryEntry>> {
    let id = query_id(&request)?;
    request.catch_up().await?;

    let build = |view: &StateView| {
        let query = queries::find_by_id(view.state(), id)?;
        view.caller.require(RequiredPermission::QueryRead(query.name.as_ref()), view.state())?;
        Ok(vec![QueryEntry::from(query)])
    };
    request.read(WatchKey::Queries, build).await
}

/// `GET /v1/query/<name or id>/explain`
pub(crate) async fn explain(request: RequestContext) -> Reply<QueryExplanation> {
    request.catch_up().await?;

    let view = request.view().await?;
    let (query, resolved) = queries::resolve(view.state(), &request.name("query")?)?;
    view.caller.require(RequiredPermission::QueryRead(query.name.as_ref()), view.state())?;

    Ok(request.json(&QueryExplanation::new(query, resolved))?.with_freshness(view.freshness))
}

/// `PUT /v1/query/<id>`
pub(crate) async fn update(request: RequestContext) -> Reply<bool> {
    let definition = decode_definition(&request)?;
    queries::update(&request, query_id(&request)?, definition, &request.namespace()?).await?;
    request.respond_true()
}

/// `DELETE /v1/query/<id>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    queries::delete(&request, query_id(&request)?).await?;
    request.respond_true()
}

fn query_id(request: &RequestContext) -> Result<QueryId, HttpError> {
    Ok(QueryId(parse_id("query's ID", request.text())?))
}

/// As in a service registration, an unsupported field gets status 400 instead of 501.
fn decode_definition(request: &RequestContext) -> Result<QueryRequest, HttpError> {
    json_body::decode(&request.body).map_err(|error| match error {
        BodyError::Unsupported(text) => HttpError::BadRequest(text),
        other => other.into(),
    })
}

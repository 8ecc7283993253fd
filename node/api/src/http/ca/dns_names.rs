//! Handlers for the names and lifetimes of services, and for the DNS suffixes of namespaces.

use carrack_authority::{WatchKey, spiffe::Name};
use carrack_client::{
    ca::{DnsDelegation, DnsDelegationRequest, ServiceNamesEntry, ServiceNamesRequest},
    omission::Omission,
};
use carrack_http::{
    error::HttpError,
    request::permission::RequiredPermission::{self, AclRead, AclWrite, OperatorRead, OperatorWrite},
    response::Reply,
};
use carrack_server::service::{
    parse_namespace,
    service_names::{self, Assigner, NamesUpdate},
};

use crate::http::request::context::{RequestContext, StateView};

/// Requires the `operator` permission, or else the `administrator` permission in a namespace that has DNS suffixes.
fn authorize(
    view: &StateView,
    namespace: &Name,
    operator: RequiredPermission<'_>,
    administrator: RequiredPermission<'_>,
) -> Result<Assigner, HttpError> {
    let state = view.state();
    let Err(denial) = view.caller.require(operator, state) else { return Ok(Assigner::Operator) };

    let is_delegated = !state.issuance().named_services().delegated_suffixes(namespace.as_str()).is_empty();
    if is_delegated && view.caller.require(administrator, state).is_ok() {
        Ok(Assigner::Administrator)
    } else {
        Err(denial)
    }
}

/// `GET /v1/carrack/service-names`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<ServiceNamesEntry>> {
    let own = request.listed_namespace();
    let (view, index) = request.watched(WatchKey::ServiceNames).await?;

    let assigner = match view.caller.administered_namespace(&request.parameters, view.state())? {
        Some(_) => Assigner::Administrator,
        None => authorize(&view, &own, OperatorRead, AclRead(&own))?,
    };
    let is_confined = matches!(assigner, Assigner::Administrator);
    let entries = service_names::list(view.state(), |namespace| {
        if is_confined { namespace == own.as_str() } else { request.parameters.covers_namespace(namespace) }
    });

    // A request that names no namespace covers all of them. The report does not depend on their entries.
    let has_other_namespaces = view.state().access().namespaces().next().is_some();
    let is_partial = is_confined && request.parameters.explicit_namespace.is_none() && has_other_namespaces;
    let omission = is_partial.then_some(Omission::Namespaces);
    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness).with_omissions(omission))
}

/// `PUT /v1/carrack/service-names`
pub(crate) async fn change(request: RequestContext, body: ServiceNamesRequest) -> Reply<ServiceNamesEntry> {
    let update = NamesUpdate::for_service(body, &request.listed_namespace())?;
    let namespace = parse_namespace(update.service.namespace())?;
    let assigner = authorize(&request.committed_view().await?, &namespace, OperatorWrite, AclWrite(&namespace))?;

    let state = &update.commit(&request, assigner).await?.state;
    request.json(&service_names::entry(state, &update.service))?.with_warnings(&update.warnings(state))
}

/// `GET /v1/carrack/dns-delegation/<name>`
pub(crate) async fn read_delegation(request: RequestContext) -> Reply<DnsDelegation> {
    let namespace = namespace_in_path(&request)?;
    let view = request.view().await?;
    authorize(&view, &namespace, OperatorRead, AclRead(&namespace))?;

    Ok(request.json(&service_names::delegation(view.state(), &namespace)?)?.with_freshness(view.freshness))
}

/// `PUT /v1/carrack/dns-delegation/<name>`
pub(crate) async fn change_delegation(request: RequestContext, body: DnsDelegationRequest) -> Reply<DnsDelegation> {
    let namespace = namespace_in_path(&request)?;
    let applied = NamesUpdate::for_delegation(&body, &namespace)?.commit(&request, Assigner::Operator).await?;

    request.json(&service_names::delegation(&applied.state, &namespace)?)
}

fn namespace_in_path(request: &RequestContext) -> Result<Name, HttpError> {
    Name::parse_namespace(request.text()).map_err(|error| HttpError::BadRequest(error.to_string()))
}

//! Handlers that list, create and delete ACME credentials. They need the same permissions as the credentials' tokens.

use carrack_authority::{Command, access::acl::AccessorId};
use carrack_client::acme::{AcmeCredentialEntry, AcmeCredentialRequest, NewAcmeCredential};
use carrack_http::{error::HttpError, request::permission::RequiredPermission, response::Reply};
use carrack_server::{
    keys::AcmeKey,
    service::{acme, parse_id, parse_namespace, parse_service},
};

use crate::http::{request::context::RequestContext, routes::keys::KeyedRequest};

/// `GET /v1/carrack/acme/credentials`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<AcmeCredentialEntry>> {
    let view = request.view().await?;
    let namespaces = request.listed_namespaces(&view);

    let credentials = view
        .state()
        .access()
        .acme()
        .credentials()
        .filter(|credential| namespaces.includes(credential.service.namespace()));
    let mut entries = Vec::from_iter(credentials.map(|credential| acme::entry(credential, view.state())));
    entries.sort_by(|one, other| (&one.service, &one.create_time).cmp(&(&other.service, &other.create_time)));
    Ok(request.json(&entries)?.with_freshness(view.freshness).with_omissions(namespaces.omission()))
}

/// `PUT /v1/carrack/acme/credential`
pub(crate) async fn create(request: KeyedRequest<AcmeKey>, body: AcmeCredentialRequest) -> Reply<NewAcmeCredential> {
    let missing = || HttpError::BadRequest("Service is missing: set it to the name of a service".into());
    let service = parse_service("Service", &body.service.ok_or_else(missing)?, &request.namespace()?)?;
    let idempotency_key = body.idempotency_key.map(|key| parse_id("IdempotencyKey", &key)).transpose()?;

    let view = request.committed_view().await?;
    view.caller.require(RequiredPermission::AclWrite(&parse_namespace(service.namespace())?), view.state())?;
    let credential =
        acme::create(&*request, &request.keys, service, body.description, body.include_common_name, idempotency_key)
            .await?;
    Ok(request.json(&credential)?.with_no_store())
}

/// `DELETE /v1/carrack/acme/credential/<id>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let accessor = AccessorId(parse_id("key ID", request.text())?);
    let view = request.committed_view().await?;
    let credential = view.state().access().acme().credential(accessor);
    if !credential.is_some_and(|credential| view.is_acl_object_visible(credential.service.namespace(), true)) {
        let text = "no ACME credential has this key ID; `carrack acme credential list` shows those of this datacenter";
        return Err(HttpError::NotFound(text.into()));
    }

    request.propose(Command::DeleteToken { accessor }).await?;
    request.respond_true()
}

//! Creates and deletes tokens and ACME credentials.
//!
//! A secret appears only in the response to the `POST` that creates it. Each form has a random ID, which determines the
//! ID of the new credential. Every server therefore refuses a resubmitted form, although none stores forms.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use carrack_authority::spiffe::{DEFAULT_NAMESPACE, Name};
use carrack_base::identifiers::parse_uuid;
use carrack_client::{
    acl::{Link, ServiceIdentityEntry, TokenEntry, TokenRequest},
    acme::{AcmeCredentialEntry, AcmeCredentialRequest, NewAcmeCredential},
    endpoints::{
        CREATE_ACME_CREDENTIAL, CREATE_TOKEN, DELETE_ACME_CREDENTIAL, DELETE_TOKEN, LIST_ACME_CREDENTIALS, LIST_TOKENS,
    },
};
use carrack_server::service::{acme::idempotent_id, parse_namespace, parse_service};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{Action, invalid};
use crate::{
    api::{Failure, encode},
    browser::url,
    command::Command,
    views::credentials::{render_acme_page, render_token_form},
    visit::Visit,
};

/// The kinds of credential that the UI manages.
#[derive(Clone, Copy)]
pub(super) enum CredentialKind {
    Token,
    Acme,
}

impl CredentialKind {
    const fn list_page(self) -> &'static str {
        match self {
            Self::Token => "/ui/access",
            Self::Acme => "/ui/access/acme",
        }
    }

    /// Returns the accessor ID or key ID of the credential that the submitted form creates.
    fn new_id(self, visit: &Visit<'_>) -> Result<Uuid, Failure> {
        match self {
            Self::Token => idempotency_key(visit),
            Self::Acme => Ok(idempotent_id(acme_service(visit)?.as_str(), idempotency_key(visit)?)),
        }
    }
}

/// Hashes the form's ID, so that the author of a link cannot choose the ID of a credential.
fn idempotency_key(visit: &Visit<'_>) -> Result<Uuid, Failure> {
    let form_id = parse_uuid(visit.field("form-id"));
    let form_id = form_id.ok_or_else(|| invalid("the form has no ID; check its fields, and submit it again"))?;
    Ok(idempotent_id("web UI form", form_id))
}

pub(super) fn acme_service(visit: &Visit<'_>) -> Result<Name, Failure> {
    let namespace = parse_namespace(visit.namespace()).map_err(Failure::internal)?;
    parse_service("service", visit.field("service"), &namespace).map_err(|error| invalid(error.to_string()))
}

/// Returns the names in a field, which commas or spaces separate.
fn names<'a>(visit: &'a Visit<'_>, field: &str) -> impl Iterator<Item = &'a str> {
    visit.field(field).split([',', ' ']).filter(|name| !name.is_empty())
}

pub(super) fn token_request(visit: &Visit<'_>) -> Result<TokenRequest, Failure> {
    let link = |name: &str| Link { name: name.into(), ..Link::default() };
    let identity = |name: &str| ServiceIdentityEntry { service_name: name.into(), datacenters: Vec::new() };
    let namespace = Some(visit.field("ns")).filter(|name| !name.is_empty()).unwrap_or(visit.namespace());

    Ok(TokenRequest {
        accessor_id: Some(CredentialKind::Token.new_id(visit)?.to_string()),
        namespace: (namespace != DEFAULT_NAMESPACE).then(|| namespace.into()),
        description: visit.field("description").into(),
        service_identities: names(visit, "services").map(identity).collect(),
        policies: names(visit, "policies").map(link).collect(),
        roles: names(visit, "roles").map(link).collect(),
        local: Some(visit.field("scope") == "local"),
        expiration_ttl: Some(visit.field("ttl")).into(),
        ..TokenRequest::default()
    })
}

pub(super) fn token_creation(visit: &Visit<'_>) -> Result<Action, Failure> {
    let body = token_request(visit)?;
    let namespace = body.namespace.as_deref();

    let command = Command::new("acl token create")
        .option("description", &body.description)
        .repeated("service-identity", names(visit, "services"))
        .repeated("policy", names(visit, "policies"))
        .repeated("role", names(visit, "roles"))
        .option("ttl", visit.field("ttl"))
        .flag("local", body.local == Some(true))
        .option("namespace", namespace.unwrap_or_default());

    let request = encode(CREATE_TOKEN.with_body(&body), &[("ns", namespace.unwrap_or(DEFAULT_NAMESPACE))])?;
    Ok(Action { request, command, page: CredentialKind::Token.list_page().into() })
}

pub(super) fn acme_creation(visit: &Visit<'_>) -> Result<Action, Failure> {
    let service = acme_service(visit)?;
    let description = visit.field("description");
    let body = AcmeCredentialRequest {
        service: Some(service.to_string()),
        description: (!description.is_empty()).then(|| description.into()),
        include_common_name: !visit.field("common-name").is_empty(),
        idempotency_key: Some(idempotency_key(visit)?.to_string()),
    };

    let command = Command::new("acme credential create")
        .argument(service.as_str())
        .option("description", description)
        .flag("include-common-name", body.include_common_name);

    let request = encode(CREATE_ACME_CREDENTIAL.with_body(&body), &[("ns", service.namespace())])?;
    Ok(Action { request, command, page: CredentialKind::Acme.list_page().into() })
}

/// Confirms or performs a creation. After a failure, it shows the form again with the user's input.
pub(super) async fn create(
    visit: &Visit<'_>,
    action: &str,
    kind: CredentialKind,
    is_confirmed: bool,
) -> Result<Response, Failure> {
    let outcome = if is_confirmed { send(visit, action, kind).await } else { super::confirm(visit, action).await };
    if is_confirmed && outcome.is_ok() {
        return outcome;
    }

    // If the ID or the list is unavailable, `outcome` has the more useful error. The API still refuses a duplicate.
    if let Ok(id) = kind.new_id(visit)
        && let Ok(Some(existing)) = find_token(visit, id).await
    {
        let page = render_result(visit, kind, json!({ "existing": existing }))?;
        return Ok((StatusCode::CONFLICT, page).into_response());
    }

    let Err(failure) = outcome else { return outcome };
    let form = match kind {
        CredentialKind::Token => render_token_form(visit, Some(&failure)).await?,
        CredentialKind::Acme => render_acme_page(visit, Some(&failure)).await?,
    };
    Ok((failure.status, form).into_response())
}

/// Creates the credential, and shows its secret. It reads nothing afterwards, because a failure would lose the secret.
async fn send(visit: &Visit<'_>, action: &str, kind: CredentialKind) -> Result<Response, Failure> {
    let response = visit.api.send(Action::read(visit, action)?.request).await?;
    let values = match kind {
        CredentialKind::Token => json!({ "token": response.decode::<TokenEntry>()?.value }),
        CredentialKind::Acme => json!({ "credential": response.decode::<NewAcmeCredential>()?.value }),
    };
    render_result(visit, kind, values)
}

fn render_result(visit: &Visit<'_>, kind: CredentialKind, mut values: Value) -> Result<Response, Failure> {
    values["is_acme"] = json!(matches!(kind, CredentialKind::Acme));
    values["page"] = json!(url(kind.list_page(), [("q", kind.new_id(visit)?.to_string().as_str())]));
    visit.render("secret.html", values)
}

fn selected_id(visit: &Visit<'_>) -> Result<Uuid, Failure> {
    parse_uuid(visit.field("id")).ok_or_else(|| invalid("the ID is missing or is not a UUID; use a link in the list"))
}

pub(super) fn deletion(visit: &Visit<'_>, kind: CredentialKind) -> Result<Action, Failure> {
    let id = selected_id(visit)?;
    let (request, subcommand) = match kind {
        CredentialKind::Token => (DELETE_TOKEN.request(), "acl token delete"),
        CredentialKind::Acme => (DELETE_ACME_CREDENTIAL.request(), "acme credential delete"),
    };

    Ok(Action {
        request: encode(request.variable(id), &[("ns", visit.field("ns"))])?,
        command: Command::new(subcommand).argument(&id.to_string()),
        page: kind.list_page().into(),
    })
}

/// Returns the token that a deletion removes, and its ACME credential if it has one.
pub(super) async fn deletion_target(visit: &Visit<'_>) -> Result<(TokenEntry, Option<AcmeCredentialEntry>), Failure> {
    let Some(token) = find_token(visit, selected_id(visit)?).await? else {
        let message = "no token or ACME credential that you may read has this ID; it may be deleted or expired";
        return Err(Failure::new(StatusCode::NOT_FOUND, message));
    };

    let namespace = token.tenancy.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let credentials = visit.api.get(&LIST_ACME_CREDENTIALS, &[("ns", namespace)]).await?;
    let credential = credentials.into_iter().find(|credential| credential.key_id == token.accessor_id);
    Ok((token, credential))
}

/// Uses the list, because reading a single token discloses its secret in a datacenter that stores secrets.
async fn find_token(visit: &Visit<'_>, accessor: Uuid) -> Result<Option<TokenEntry>, Failure> {
    let filter = format!("AccessorID == \"{accessor}\"");
    Ok(visit.api.look_up(&LIST_TOKENS, &[("ns", "*"), ("filter", &filter)]).await?.pop())
}

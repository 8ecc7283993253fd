//! The changes that the UI offers. `GET` shows an action's consequences and CLI command, and `POST` sends it to the
//! API.

mod credentials;
pub(crate) mod resume;

use axum::{
    body::Body,
    http::{self, Method, StatusCode},
    response::{IntoResponse, Redirect, Response},
};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_client::{
    ca::{HaltRequest, LeafRevocationRequest, RollbackRequest, RotationControlRequest, RotationOptions},
    endpoints::{
        CONTROL_ROTATION, DELETE_INTENTION, LIST_LEAVES, PLAN_ROTATION, READ_CA_STATUS, REVOKE_LEAF,
        ROLL_BACK_ROTATION, SET_HALT, START_ROTATION, WRITE_INTENTION,
    },
    intention::IntentionRequest,
    warning::Warning,
};
use carrack_server::service::pattern_warnings;
use serde_json::json;

use self::credentials::CredentialKind;
use crate::{
    api::{Failure, encode},
    browser::url,
    command::Command,
    views::{intentions, rotation},
    visit::Visit,
};

pub(crate) const PATH_PREFIX: &str = "/ui/actions/";

/// One API request, and the command that sends the same request.
struct Action {
    request: http::Request<Body>,
    command: Command,
    /// The page to return to.
    page: String,
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(StatusCode::BAD_REQUEST, message)
}

impl Action {
    fn read(visit: &Visit<'_>, name: &str) -> Result<Self, Failure> {
        let field = |name| visit.field(name);
        let rotation = || field("id").parse::<u64>().map_err(|_| invalid("the rotation's ID is missing"));
        let optional = |name| Some(field(name).to_owned()).filter(|text| !text.is_empty());

        let (request, command, page) = match name {
            "halt" | "unhalt" => {
                // In a shell that is set up for the primary, the plain command would affect every datacenter.
                let is_secondary = visit.is_in_secondary();
                let origin = visit.request.origin(visit.ui.is_tls).filter(|_| is_secondary).unwrap_or_default();
                let command = Command::new(if name == "halt" { "ca halt" } else { "ca unhalt" });
                let request = SET_HALT.with_body(&HaltRequest { halted: Some(name == "halt") });
                (encode(request, &[])?, command.option("http-addr", &origin), "/ui/".into())
            }
            "rotate" => {
                let key_type = field("key-type");
                let pause = field("pause-before");
                let command = Command::new("ca rotate").option("key-type", key_type).option("pause-before", pause);
                let body = RotationOptions {
                    key_type: optional("key-type"),
                    pause_before: optional("pause-before"),
                    ..RotationOptions::default()
                };
                let command = command.flag("yes", root_key_warning(visit).is_some());
                (encode(START_ROTATION.with_body(&body), &[])?, command, "/ui/rotation".into())
            }
            "pause" | "resume" => {
                let command = Command::new(if name == "pause" { "ca pause" } else { "ca resume" });
                let request = CONTROL_ROTATION.with_body(&RotationControlRequest { action: Some(name.into()) });
                (encode(request.variable(rotation()?), &[])?, command, "/ui/rotation".into())
            }
            "rollback" => {
                let command = Command::new("ca rollback").argument(&rotation()?.to_string());
                let request =
                    ROLL_BACK_ROTATION.with_body(&RollbackRequest { id: rotation()?, cancels_rollback: false });
                (encode(request, &[])?, command, "/ui/rotation".into())
            }
            "revoke" if field("serial").is_empty() => return Err(invalid("the serial number is missing")),
            "revoke" => {
                let [serial, until, reason] = ["serial", "until", "reason"].map(field);
                let body = LeafRevocationRequest {
                    serial_number: optional("serial"),
                    not_after: optional("until"),
                    reason: reason.into(),
                };
                let command =
                    Command::new("leaf revoke").argument(serial).option("until", until).option("reason", reason);
                let page = url("/ui/certificates/details", [("serial", serial), ("dc", field("dc"))]);
                (encode(REVOKE_LEAF.with_body(&body), &[])?, command, page)
            }
            "save-intention" | "delete-intention" => return Self::intention(visit, name == "save-intention"),
            "create-token" => return credentials::token_creation(visit),
            "create-acme-credential" => return credentials::acme_creation(visit),
            "delete-token" => return credentials::deletion(visit, CredentialKind::Token),
            "delete-acme-credential" => return credentials::deletion(visit, CredentialKind::Acme),
            _ => return Err(Failure::new(StatusCode::NOT_FOUND, "the web UI has no such action")),
        };

        Ok(Self { request, command, page })
    }

    fn intention(visit: &Visit<'_>, is_saved: bool) -> Result<Self, Failure> {
        let query @ [(_, source), (_, destination), (_, namespace)] = intentions::pair(visit);
        let page = intentions::return_page(visit);
        let command = Command::new(if is_saved { "intention create" } else { "intention delete" });
        // The terminal may have a token of another namespace.
        let namespace = if namespace == DEFAULT_NAMESPACE { "" } else { namespace };
        let command = command.argument(source).argument(destination).option("namespace", namespace);
        if !is_saved {
            return Ok(Self { request: encode(DELETE_INTENTION.request(), &query)?, command, page });
        }

        // Browsers submit line breaks as CRLF.
        let description = visit.field("description").replace("\r\n", "\n");
        let mut body = IntentionRequest { description, ..IntentionRequest::default() };
        let command = match visit.field("effect") {
            action @ ("allow" | "deny") => {
                body.action = action.into();
                command.flag("allow", action == "allow").flag("deny", action == "deny")
            }
            "permissions" => {
                let rules = serde_json::from_str(visit.field("permissions"));
                body.permissions =
                    rules.map_err(|error| invalid(format!("the HTTP rules are not a JSON list: {error}")))?;
                if body.permissions.is_empty() {
                    return Err(invalid("the list of HTTP rules is empty; add a rule, or choose another action"));
                }
                command.file("permissions", &json!(body.permissions).to_string())
            }
            _ => return Err(invalid("choose whether the intention allows or denies connections")),
        };
        let command = command.option("description", &body.description);

        let request = WRITE_INTENTION.with_body(&body).flag("keep-id", true);
        Ok(Self { request: encode(request, &query)?, command, page })
    }
}

fn root_key_warning(visit: &Visit<'_>) -> Option<Warning> {
    Warning::for_root_key(visit.field("key-type").parse().ok()?)
}

pub(crate) async fn handle(visit: &Visit<'_>, name: &str) -> Result<Response, Failure> {
    if visit.request.method() == Method::GET
        && let Some(address) = resume::qualified_address(visit, name)
    {
        return Ok(Redirect::to(&address).into_response());
    }

    // A form that may be too long for a URL requests its confirmation with POST.
    let is_confirmed = visit.request.method() == Method::POST && visit.field("review").is_empty();
    let result = match name {
        "create-token" => credentials::create(visit, name, CredentialKind::Token, is_confirmed).await,
        "create-acme-credential" => credentials::create(visit, name, CredentialKind::Acme, is_confirmed).await,
        _ if is_confirmed => perform(visit, name).await,
        _ => confirm(visit, name).await,
    };

    match result {
        Err(failure) if name == "save-intention" => intentions::edit_after_failure(visit, failure),
        response => response,
    }
}

async fn confirm(visit: &Visit<'_>, name: &str) -> Result<Response, Failure> {
    resume::check(visit)?;

    let Action { command, page, .. } = Action::read(visit, name)?;
    let api = &visit.api;
    let field = |name| visit.field(name);
    let mut values = json!({ "action": name, "command": command.to_string(), "page": page });

    match name {
        "save-intention" | "delete-intention" => values["existing"] = json!(intentions::existing(visit).await?),
        "revoke" => {
            let found = api.get(&LIST_LEAVES, &[("serial", field("serial")), ("dc", field("dc"))]).await?;
            values["leaf"] = json!(found.leaves.first());
        }
        "halt" | "unhalt" => values["ca"] = json!(api.get(&READ_CA_STATUS, &[]).await?),
        "create-token" => values["token"] = json!(credentials::token_request(visit)?),
        "create-acme-credential" => values["service"] = json!(credentials::acme_service(visit)?.as_str()),
        "delete-token" | "delete-acme-credential" => {
            let (token, credential) = credentials::deletion_target(visit).await?;
            values["token"] = json!(token);
            values["credential"] = json!(credential);
        }
        _ => values["ca"] = json!(rotation::primary_status(visit).await?.0),
    }

    if name == "save-intention" && field("effect") == "permissions" {
        let warnings = pattern_warnings::for_unsaved_permissions(field("permissions"));
        values["warnings"] = warnings.into_iter().map(|warning| warning.message).collect();
    }
    if name == "rotate" {
        let plan = api.get(&PLAN_ROTATION, &[("key-type", field("key-type"))]).await?;
        values["plan"] = json!(plan);
    }

    visit.render("confirm.html", values)
}

async fn perform(visit: &Visit<'_>, name: &str) -> Result<Response, Failure> {
    let Action { request, page, .. } = Action::read(visit, name)?;
    visit.api.send(request).await?;
    let separator = if page.contains('?') { '&' } else { '?' };
    Ok(Redirect::to(&format!("{page}{separator}done={name}")).into_response())
}

//! The changes that the UI offers. `GET` shows an action's consequences and CLI command, and `POST` sends it to the
//! API.

use axum::{
    http::{Method, StatusCode},
    response::{IntoResponse, Redirect, Response},
};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use serde_json::{Value, json};

use crate::{
    api::Failure,
    browser::url,
    command::Command,
    views::{intentions, rotation},
    visit::Visit,
};

const ROTATION: &str = "/v1/carrack/ca/rotation";

/// One API request, and the command that sends the same request.
struct Action {
    method: Method,
    url: String,
    body: Value,
    command: Command,
    /// The page to return to.
    page: String,
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(StatusCode::BAD_REQUEST, message)
}

impl Action {
    fn put(url: &str, body: Value, command: Command, page: &str) -> Self {
        Self { method: Method::PUT, url: url.into(), body, command, page: page.into() }
    }

    fn read(visit: &Visit<'_>, name: &str) -> Result<Self, Failure> {
        let field = |name| visit.field(name);
        let rotation = || field("id").parse::<u64>().map_err(|_| invalid("the rotation's ID is missing"));
        Ok(match name {
            "halt" | "unhalt" => {
                // In a shell that is set up for the primary, the plain command would affect every datacenter.
                let is_secondary = visit.ui.context.replica.state().state.primary().is_some();
                let origin = visit.request.origin(visit.ui.is_tls).filter(|_| is_secondary).unwrap_or_default();
                let command = Command::new(if name == "halt" { "ca halt" } else { "ca unhalt" });
                let body = json!({ "Halted": name == "halt" });
                Self::put("/v1/carrack/halt", body, command.option("http-addr", &origin), "/ui/")
            }
            "rotate" => {
                let (key_type, pause) = (field("key-type"), field("pause-before"));
                let command = Command::new("ca rotate").option("key-type", key_type).option("pause-before", pause);
                let body = json!({ "KeyType": key_type, "PauseBefore": pause });
                Self::put(ROTATION, body, command.flag("yes", key_type == "ed25519"), "/ui/rotation")
            }
            "pause" | "resume" => {
                let command = Command::new(if name == "pause" { "ca pause" } else { "ca resume" });
                Self::put(&format!("{ROTATION}/{}", rotation()?), json!({ "Action": name }), command, "/ui/rotation")
            }
            "rollback" => {
                let command = Command::new("ca rollback").argument(&rotation()?.to_string());
                Self::put("/v1/carrack/ca/rollback", json!({ "ID": rotation()? }), command, "/ui/rotation")
            }
            "revoke" if field("serial").is_empty() => return Err(invalid("the serial number is missing")),
            "revoke" => {
                let [serial, until, reason] = ["serial", "until", "reason"].map(field);
                let body = json!({ "SerialNumber": serial, "NotAfter": until, "Reason": reason });
                let command =
                    Command::new("leaf revoke").argument(serial).option("until", until).option("reason", reason);
                let page = url("/ui/certificates/details", [("serial", serial), ("dc", field("dc"))]);
                Self::put("/v1/carrack/revocation", body, command, &page)
            }
            "save-intention" | "delete-intention" => Self::intention(visit, name == "save-intention")?,
            _ => return Err(Failure::new(StatusCode::NOT_FOUND, "the web UI has no such action")),
        })
    }

    fn intention(visit: &Visit<'_>, is_saved: bool) -> Result<Self, Failure> {
        let query @ [(_, source), (_, destination), (_, namespace)] = intentions::pair(visit);
        let (url, page) = (url(intentions::EXACT, query), "/ui/intentions");
        let command = Command::new(if is_saved { "intention create" } else { "intention delete" });
        // The terminal may have a token of another namespace.
        let namespace = if namespace == DEFAULT_NAMESPACE { "" } else { namespace };
        let command = command.argument(source).argument(destination).option("namespace", namespace);
        if !is_saved {
            return Ok(Self { method: Method::DELETE, ..Self::put(&url, Value::Null, command, page) });
        }
        let (mut body, command) = match visit.field("effect") {
            action @ ("allow" | "deny") => {
                (json!({ "Action": action }), command.flag("allow", action == "allow").flag("deny", action == "deny"))
            }
            "permissions" => {
                let rules = serde_json::from_str::<Vec<Value>>(visit.field("permissions"));
                let rules =
                    json!(rules.map_err(|error| invalid(format!("the HTTP rules are not a JSON list: {error}")))?);
                if rules == json!([]) {
                    return Err(invalid("the list of HTTP rules is empty; add a rule, or choose another action"));
                }
                let command = command.file("permissions", &rules.to_string());
                (json!({ "Permissions": rules }), command)
            }
            _ => return Err(invalid("choose whether the intention allows or denies connections")),
        };
        body["Description"] = json!(visit.field("description"));
        Ok(Self::put(&url, body, command.option("description", visit.field("description")), page))
    }
}

pub(crate) async fn handle(visit: &Visit<'_>, name: &str) -> Result<Response, Failure> {
    // A form that may be too long for a URL asks for its confirmation with POST.
    let is_confirmed = visit.request.method() == Method::POST && visit.field("review").is_empty();
    match if is_confirmed { perform(visit, name).await } else { confirm(visit, name).await } {
        Err(failure) if name == "save-intention" => intentions::edit_after_failure(visit, failure),
        response => response,
    }
}

async fn confirm(visit: &Visit<'_>, name: &str) -> Result<Response, Failure> {
    let Action { command, page, .. } = Action::read(visit, name)?;
    let (api, field) = (&visit.api, |name| visit.field(name));
    let mut values = json!({ "action": name, "command": command.to_string(), "page": page });
    match name {
        "save-intention" | "delete-intention" => values["existing"] = intentions::existing(visit).await?,
        "revoke" => {
            let found = api.get("/v1/carrack/leaves", &[("serial", field("serial")), ("dc", field("dc"))]).await?;
            values["leaf"] = found["Leaves"][0].clone();
        }
        "halt" | "unhalt" => values["ca"] = api.get("/v1/carrack/ca", &[]).await?,
        _ => values["ca"] = rotation::primary_status(visit).await?.0,
    }
    if name == "rotate" {
        values["plan"] = api.get(ROTATION, &[("key-type", field("key-type"))]).await?;
    }
    visit.render("confirm.html", values)
}

async fn perform(visit: &Visit<'_>, name: &str) -> Result<Response, Failure> {
    let Action { method, url, body, page, .. } = Action::read(visit, name)?;
    visit.api.send(method, &url, &body).await?;
    Ok(Redirect::to(&format!("{page}{}done={name}", if page.contains('?') { '&' } else { '?' })).into_response())
}

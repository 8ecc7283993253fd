//! The changes that the UI offers. `GET` shows an action's consequences and CLI command, and `POST` sends it to the
//! API.

use axum::{
    http::{Method, StatusCode},
    response::{IntoResponse, Redirect, Response},
};
use carrack_base::terminal_text::shell_quote;
use serde_json::{Value, json};

use crate::{
    api::Failure,
    browser::url,
    views::{intentions, rotation},
    visit::Visit,
};

const ROTATION: &str = "/v1/carrack/ca/rotation";

/// One API request, and the command that sends the same request.
struct Action {
    method: Method,
    url: String,
    body: Value,
    command: String,
    /// The page to return to.
    page: String,
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(StatusCode::BAD_REQUEST, message)
}

impl Action {
    fn put(url: &str, body: Value, command: String, page: &str) -> Self {
        Self { method: Method::PUT, url: url.into(), body, command, page: page.into() }
    }

    fn read(visit: &Visit<'_>, name: &str) -> Result<Self, Failure> {
        let field = |name| visit.field(name);
        let option = |name| match field(name) {
            "" => String::new(),
            value => format!(" --{name}={}", shell_quote(value)),
        };
        let rotation = || field("id").parse::<u64>().map_err(|_| invalid("the rotation's ID is missing"));
        Ok(match name {
            "halt" | "unhalt" => {
                // In a shell that is set up for the primary, the plain command would affect every datacenter.
                let is_secondary = visit.ui.context.replica.state().state.primary().is_some();
                let origin = visit.request.origin(visit.ui.is_tls).filter(|_| is_secondary);
                let address = origin.map(|origin| format!(" --http-addr={}", shell_quote(&origin))).unwrap_or_default();
                let body = json!({ "Halted": name == "halt" });
                Self::put("/v1/carrack/halt", body, format!("carrack ca {name}{address}"), "/ui/")
            }
            "rotate" => {
                let body = json!({ "KeyType": field("key-type"), "PauseBefore": field("pause-before") });
                let command = format!("carrack ca rotate{}{}", option("key-type"), option("pause-before"));
                let confirmed = if field("key-type") == "ed25519" { " --yes" } else { "" };
                Self::put(ROTATION, body, command + confirmed, "/ui/rotation")
            }
            "pause" | "resume" => {
                let (url, command) = (format!("{ROTATION}/{}", rotation()?), format!("carrack ca {name}"));
                Self::put(&url, json!({ "Action": name }), command, "/ui/rotation")
            }
            "rollback" => {
                let (body, command) = (json!({ "ID": rotation()? }), format!("carrack ca rollback {}", rotation()?));
                Self::put("/v1/carrack/ca/rollback", body, command, "/ui/rotation")
            }
            "revoke" if field("serial").is_empty() => return Err(invalid("the serial number is missing")),
            "revoke" => {
                let body =
                    json!({ "SerialNumber": field("serial"), "NotAfter": field("until"), "Reason": field("reason") });
                let serial = shell_quote(field("serial"));
                let command = format!("carrack leaf revoke {serial}{}{}", option("until"), option("reason"));
                let page = url("/ui/certificates/details", [("serial", field("serial")), ("dc", field("dc"))]);
                Self::put("/v1/carrack/revocation", body, command, &page)
            }
            "save-intention" | "delete-intention" => Self::intention(visit, name == "save-intention", option)?,
            _ => return Err(Failure::new(StatusCode::NOT_FOUND, "the web UI has no such action")),
        })
    }

    fn intention(visit: &Visit<'_>, is_saved: bool, option: impl Fn(&'static str) -> String) -> Result<Self, Failure> {
        let query = intentions::pair(visit);
        let (url, page) = (url(intentions::EXACT, query), "/ui/intentions");
        let namespace = if visit.token["Namespace"].is_string() { " --namespace default" } else { "" };
        let pair = format!("{} {}", shell_quote(query[0].1), shell_quote(query[1].1));
        let arguments = |flags: &str| match query.iter().any(|(_, name)| name.starts_with('-')) {
            true => format!("{flags}{namespace} -- {pair}"),
            false => format!(" {pair}{flags}{namespace}"),
        };
        if !is_saved {
            let command = format!("carrack intention delete{}", arguments(""));
            return Ok(Self { method: Method::DELETE, ..Self::put(&url, Value::Null, command, page) });
        }
        let (mut body, effect) = match visit.field("effect") {
            action @ ("allow" | "deny") => (json!({ "Action": action }), format!("--{action}")),
            "permissions" => {
                let rules = serde_json::from_str::<Vec<Value>>(visit.field("permissions"));
                let rules =
                    json!(rules.map_err(|error| invalid(format!("the HTTP rules are not a JSON list: {error}")))?);
                if rules == json!([]) {
                    return Err(invalid("the list of HTTP rules is empty; add a rule, or choose another action"));
                }
                let effect = format!("--permissions <(printf %s {})", shell_quote(&rules.to_string()));
                (json!({ "Permissions": rules }), effect)
            }
            _ => return Err(invalid("choose whether the intention allows or denies connections")),
        };
        body["Description"] = json!(visit.field("description"));
        let command = format!("carrack intention create{}", arguments(&format!(" {effect}{}", option("description"))));
        Ok(Self::put(&url, body, command, page))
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
    let mut values = json!({ "action": name, "command": command, "page": page });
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

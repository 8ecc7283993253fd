//! The templates, and the filters with which they format values. Every value is HTML-escaped: no template uses `safe`.

use std::{collections::BTreeMap, sync::LazyLock};

use axum::response::{Html, IntoResponse, Response};
use carrack_authority::{
    spiffe::{SpiffeId, SpiffePath},
    time::Timestamp,
};
use carrack_base::terminal_text::{multi_line, single_line};
use carrack_client::ca::describe_phase;
use carrack_server::audit::record::parse_time;
use minijinja::{
    Environment, Error, UndefinedBehavior, Value,
    value::{Kwargs, Serde},
};
use serde_json::json;

use crate::{actions::resume, api::Failure, browser};

macro_rules! sources {
    ($($name:literal),+) => { &[$(($name, include_str!(concat!("../templates/", $name)))),+] };
}

const SOURCES: &[(&str, &str)] = sources![
    "access.html",
    "access_parts.html",
    "acme.html",
    "agents.html",
    "audit.html",
    "base.html",
    "certificate.html",
    "certificates.html",
    "choose_namespace.html",
    "confirm.html",
    "denials.html",
    "document.html",
    "edit_intention.html",
    "explain.html",
    "failure.html",
    "intentions.html",
    "live_traffic.html",
    "mtls.html",
    "new_token.html",
    "overview.html",
    "parts.html",
    "plain_failure.html",
    "policy.html",
    "prompt.html",
    "revocations.html",
    "rotation.html",
    "search.html",
    "secret.html",
    "service.html",
    "services.html",
    "sign_in.html",
    "signed_in.html",
    "topology.html",
    "trust.html"
];

static TEMPLATES: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut templates = Environment::new();
    // The API omits empty fields. A test therefore checks the names of the fields.
    templates.set_undefined_behavior(UndefinedBehavior::Chainable);

    templates.add_filter("relative", relative);
    templates.add_filter("percent_between", percent_between);
    templates.add_filter("number", number);
    templates.add_filter("counted", counted);
    templates.add_filter("short_id", short_id);
    templates.add_filter("service", service);
    templates.add_filter("sentence", sentence);
    templates.add_filter("phase", |phase: &str| describe_phase(phase).to_owned());
    templates.add_filter("printable", |text: String| single_line(&text));
    templates.add_function("url", url);

    for &(name, source) in SOURCES {
        templates.add_template(name, source).expect("a test compiles every template");
    }
    templates
});

pub(crate) fn render(name: &str, values: &serde_json::Value) -> Result<Response, Failure> {
    let page = TEMPLATES.get_template(name).and_then(|template| template.render(Serde(values)));
    Ok(Html(page.map_err(Failure::internal)?).into_response())
}

/// Renders an error for a visitor who may not be signed in.
pub(crate) fn failure_page(failure: &Failure) -> Response {
    let page = render("plain_failure.html", &json!({ "message": failure.message }));
    (failure.status, page.unwrap_or_else(|_| failure.message.clone().into_response())).into_response()
}

/// Renders a page with one link, for a step that the user has to take deliberately.
pub(crate) fn prompt(heading: &str, message: &str, label: &str, target: &str) -> Result<Response, Failure> {
    render("prompt.html", &json!({ "heading": heading, "message": message, "label": label, "target": target }))
}

fn time(value: &Value) -> Option<Timestamp> {
    parse_time(value.as_str()?)
}

/// Formats a time as `3 minutes ago` or `in 2 days`.
fn relative(value: &Value, now: &Value) -> String {
    const DAY: u64 = 86_400;
    let Some((time, now)) = time(value).zip(time(now)) else { return "unknown".into() };

    let (unit, name) = match time.seconds().abs_diff(now.seconds()) {
        0..5 => return "just now".into(),
        5..90 => (1, "second"),
        90..5400 => (60, "minute"),
        seconds if seconds < 2 * DAY => (3600, "hour"),
        seconds if seconds < 90 * DAY => (DAY, "day"),
        seconds if seconds < 730 * DAY => (30 * DAY + DAY / 2, "month"),
        _ => (365 * DAY, "year"),
    };

    let span = counted(Some((time.seconds().abs_diff(now.seconds()) + unit / 2) / unit), name);
    if time > now { format!("in {span}") } else { format!("{span} ago") }
}

/// Returns the position of a time on a timeline, from 0 to 100.
fn percent_between(value: &Value, start: &Value, end: &Value) -> f64 {
    let [value, start, end] = [value, start, end].map(|point| time(point).unwrap_or(Timestamp::EPOCH));
    let fraction = value.since(start).as_secs_f64() / end.since(start).as_secs_f64().max(1.0);
    (fraction.min(1.0) * 1e4).round() / 100.0
}

/// Formats a number with thousands separators.
fn number(value: Option<u64>) -> String {
    match value.unwrap_or_default() {
        value @ 0..1000 => value.to_string(),
        value => format!("{},{:03}", number(Some(value / 1000)), value % 1000),
    }
}

fn counted(count: Option<u64>, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == Some(1) { "" } else { "s" })
}

/// Returns the first four bytes of a key ID, a serial number or a UUID. Returns any other text as it is.
fn short_id(id: &str) -> String {
    if id.len() < 36 || !id.chars().all(|character| character.is_ascii_hexdigit() || matches!(character, ':' | '-')) {
        return id.into();
    }
    id.chars().take(if id.contains(':') { 11 } else { 8 }).collect()
}

/// Returns the name of the service or agent in a SPIFFE ID, or any other identity as it is.
fn service(identity: &str) -> String {
    match identity.parse() {
        Ok(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => service.to_string(),
        Ok(SpiffeId { path: SpiffePath::Agent { node, .. }, .. }) => format!("agent {node}"),
        _ => identity.into(),
    }
}

/// Capitalizes a message, ends it with a full stop, and replaces its unprintable characters.
fn sentence(message: &str) -> String {
    let mut text = multi_line(message).trim_end().trim_end_matches('.').to_owned();
    if !text.ends_with(':') {
        text.push('.');
    }

    // The ID of a party, such as `agent/web-1`, is case-sensitive.
    let starts_with_id = text.split(' ').next().is_some_and(|word| word.contains('/'));
    if !starts_with_id && let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

/// `url(path, fields, name=value)` builds a link. The keyword arguments replace those in the optional map `fields`.
fn url(path: &str, fields: Option<Serde<BTreeMap<String, String>>>, replaced: Kwargs) -> Result<String, Error> {
    let mut fields = fields.map(|fields| fields.0).unwrap_or_default();
    fields.remove("done");
    fields.remove(resume::INTERRUPTED);
    for name in replaced.args() {
        fields.insert(
            name.into(),
            replaced.get::<Option<Value>>(name)?.map(|value| value.to_string()).unwrap_or_default(),
        );
    }

    Ok(browser::url(path, fields.iter().map(|(name, value)| (&**name, &**value))))
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use carrack_base::json_body::is_name;
    use carrack_client::{Operation, endpoints::*};
    use regex::Regex;

    use super::*;

    #[test]
    fn templates_compile_keep_escaping_and_comply_with_the_content_security_policy() {
        assert_eq!(TEMPLATES.templates().count(), SOURCES.len());
        for &(name, source) in SOURCES {
            let source = source.replace(' ', "");
            for forbidden in ["|safe", "autoescape", "style=", "<style", "<script>", "onclick", "://"] {
                assert!(!source.contains(forbidden), "{name} has {forbidden}");
            }
        }
    }

    /// Returns the JSON schemas of the responses that a template shows.
    fn schemas(template: &str) -> String {
        let operations: &[&Operation] = match template {
            "access.html" => &[
                &LIST_TOKENS.operation,
                &LIST_POLICIES.operation,
                &LIST_ROLES.operation,
                &LIST_AUTH_METHODS.operation,
                &LIST_BINDING_RULES.operation,
            ],
            "access_parts.html" => &[&LIST_TOKENS.operation],
            "acme.html" => &[&LIST_ACME_CREDENTIALS.operation],
            "agents.html" => &[&LIST_AGENTS.operation],
            "certificate.html" => {
                &[&LIST_LEAVES.operation, &READ_ISSUANCE_LOG.operation, &READ_CRL_ENFORCEMENT.operation]
            }
            "certificates.html" | "rotation.html" => &[&LIST_LEAVES.operation, &READ_CA_STATUS.operation],
            "confirm.html" => &[
                &LIST_LEAVES.operation,
                &READ_CA_STATUS.operation,
                &PLAN_ROTATION.operation,
                &LIST_TOKENS.operation,
                &LIST_ACME_CREDENTIALS.operation,
            ],
            "denials.html" => &[&LIST_EDGES.operation],
            "explain.html" => &[&DIAGNOSE_CONNECTION.operation, &EXPLAIN_INTENTION.operation, &LIST_EDGES.operation],
            "intentions.html" => &[&EXPLAIN_INTENTION.operation, &LIST_EDGES.operation],
            "live_traffic.html" | "topology.html" => &[&READ_LIVE_TRAFFIC.operation, &LIST_INTENTIONS.operation],
            "mtls.html" => &[&LIST_MTLS_STATUSES.operation],
            "new_token.html" => &[&LIST_POLICIES.operation],
            "overview.html" => &[&READ_STATUS.operation],
            "parts.html" => &[&LIST_LEAVES.operation, &LIST_INTENTIONS.operation],
            "policy.html" => &[&READ_POLICY.operation],
            "revocations.html" => &[
                &LIST_LEAVES.operation,
                &LIST_REVOCATIONS.operation,
                &READ_REVOCATION.operation,
                &LIST_REVOKED_ISSUERS.operation,
                &READ_CRL_ENFORCEMENT.operation,
            ],
            "search.html" => &[&LIST_LEAVES.operation, &READ_REVOCATION.operation],
            "secret.html" => &[&CREATE_TOKEN.operation, &CREATE_ACME_CREDENTIAL.operation],
            "service.html" => &[
                &LIST_SERVICE_INSTANCES.operation,
                &LIST_LEAVES.operation,
                &LIST_SERVICE_NAMES.operation,
                &EXPLAIN_INTENTION.operation,
            ],
            "services.html" => &[&LIST_SERVICES.operation],
            "sign_in.html" => &[&LIST_OIDC_METHODS.operation],
            "trust.html" => &[&READ_CA_STATUS.operation, &READ_STATUS.operation, &LIST_BUNDLES.operation],
            _ => &[],
        };

        let mut generator = schemars::SchemaGenerator::default();
        operations.iter().for_each(|operation| drop((operation.response_schema)(&mut generator)));
        json!(generator.definitions()).to_string()
    }

    /// Returns the text of the Rust files in a directory and its subdirectories, except this file.
    fn rust_sources(directory: &Path) -> String {
        let paths = directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
        let read =
            |path: PathBuf| if path.is_dir() { rust_sources(&path) } else { std::fs::read_to_string(path).unwrap() };
        paths.filter(|path| !path.ends_with("templates.rs")).map(read).collect()
    }

    /// Returns the fields that a template reads, and that neither its responses nor the pages' code define.
    fn undefined_fields(name: &str, source: &str) -> Vec<String> {
        let pattern = |text| Regex::new(text).unwrap();
        let block = pattern(r"(?s)\{\{.*?\}\}|\{%.*?%\}");
        let field = pattern(
            r#"(?:attribute=|attr\()"(\w+)"|"[^"]*"|'[^']*'|(?:query|loop|parts|access|live)\.\w+|\.([A-Za-z]\w*)"#,
        );

        let schemas = schemas(name);
        let code = rust_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
        let shows_records = ["audit.html", "parts.html", "rotation.html"].contains(&name);
        let record = if shows_records { include_str!("../../server/src/audit/record.rs") } else { "" };
        let is_defined = |field: &&str| {
            let is_in_record =
                record.contains(&format!("\"{field}\"")) || record.split([' ', ':']).any(|word| is_name(word, field));
            schemas.contains(&format!("\"{field}\":{{"))
                || is_in_record
                || [format!("\"{field}\""), format!(" {field}: ")].iter().any(|definition| code.contains(definition))
        };

        let fields = block.find_iter(source).flat_map(|block| field.captures_iter(block.as_str()));
        fields
            .filter_map(|captures| Some(captures.get(1).or(captures.get(2))?.as_str()))
            .filter(|field| !is_defined(field))
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn every_field_that_a_template_reads_is_defined() {
        for &(name, source) in SOURCES {
            assert_eq!(undefined_fields(name, source), [""; 0], "{name}");
        }

        let misspelled =
            r#"{{ policy.Name ~ policy.Rule }} {% if user.may_oprate %}{{ all | map(attribute="Id") }}{% endif %}"#;
        assert_eq!(undefined_fields("policy.html", misspelled), ["Rule", "may_oprate", "Id"]);
    }

    #[test]
    fn times_and_numbers_are_readable() {
        let now = Value::from("2030-01-01T00:00:00Z");
        let times =
            ["2030-01-01T00:00:03Z", "2029-12-31T23:58:00Z", "2030-01-04T00:00:00Z", "2040-01-01T00:00:00Z", ""];
        let expected = ["just now", "2 minutes ago", "in 3 days", "in 10 years", "unknown"];

        assert_eq!(times.map(|time| relative(&time.into(), &now)), expected);
        assert_eq!([1, 1_000_020].map(|count| counted(Some(count), "root")), ["1 root", "1,000,020 roots"]);
    }
}

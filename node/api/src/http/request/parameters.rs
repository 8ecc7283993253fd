//! The query parameters and headers that all of Consul's routes share: consistency, blocking, token, datacenter.

use std::{fmt, sync::Arc, time::Duration};

use axum::{
    extract::Query,
    http::{HeaderMap, HeaderName, HeaderValue, Uri, header},
};
use carrack_authority::{redacted::Given, spiffe::Name};
use carrack_base::{config::duration, expression::Expression, telemetry::prometheus_text::Form};
use carrack_raft::ports::Entropy;
use serde_json::Value;
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::http::error::HttpError;

/// How long a blocking query waits if it does not say.
const WAIT_DEFAULT: Duration = Duration::from_secs(300);
/// How long a blocking query waits at most.
pub const WAIT_MAX: Duration = Duration::from_secs(600);
/// A blocking query's wait is lengthened by up to this part of it, so that queries that began together part.
const WAIT_JITTER_PART: u32 = 16;
/// The most parameters: the longest known request has nine.
const PARAMETERS_MAX: usize = 64;
/// The longest query: names and ids are short.
const QUERY_BYTES_MAX: usize = 8 * 1024;
/// The longest secret that is looked at: a UUID has 36 characters.
const SECRET_BYTES_MAX: usize = 64;

/// The header with the secret for the first management token.
pub const BOOTSTRAP_SECRET: &str = "x-carrack-bootstrap-secret";
/// The header with the namespace that a request is about.
pub const NAMESPACE: HeaderName = HeaderName::from_static("x-consul-namespace");
/// What proxies add (RFC 7239, RFC 9110 section 7.6.3, and what was there before).
const PASSED_ON: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// The parameters that may have several values, as with Consul.
const OF_SEVERAL_VALUES: [&str; 3] = ["header", "name", "node-meta"];
/// Among the fields of rows: whatever name a client has given, as Consul's pages write it.
const ANY_NAME: &str = "<any>";

/// How fresh an answer must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// As the leader has committed it. Consul's default trusts the leader's lease; here it is a read index as well.
    #[default]
    Default,
    /// As the leader has committed it, confirmed by a majority.
    Consistent,
    /// As this server has applied it.
    Stale,
}

impl Consistency {
    /// Consul's value of `X-Consul-Effective-Consistency`.
    pub const fn effective(self) -> &'static str {
        match self {
            Self::Default => "leader",
            Self::Consistent => "consistent",
            Self::Stale => "stale",
        }
    }
}

/// What a request shows as its token's secret: a UUID, or something that is nobody's. Wiped when dropped, never printed.
#[derive(Clone)]
pub struct PresentedSecret(Zeroizing<String>);

impl PresentedSecret {
    fn of(secret: Zeroizing<String>) -> Self {
        Self(if secret.len() <= SECRET_BYTES_MAX { secret } else { Zeroizing::default() })
    }

    /// The UUID, written with hyphens; anything else is no secret.
    pub fn as_uuid(&self) -> Option<Uuid> {
        parse_uuid(&self.0)
    }
}

impl fmt::Debug for PresentedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PresentedSecret(...)")
    }
}

/// A UUID in its one form with hyphens: braces, URNs and bare digits are refused.
pub fn parse_uuid(text: &str) -> Option<Uuid> {
    let is_hyphenated = text.len() == 36 && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    is_hyphenated.then(|| Uuid::try_parse(text).ok()).flatten()
}

/// What a request says beside its path and body.
#[derive(Clone, Debug, Default)]
pub struct Parameters {
    /// Answer when the index is above this one; zero: at once.
    pub index: u64,
    /// Answer when the content has another hash than this one, whatever its index.
    pub hash: Option<String>,
    /// How long to wait for that.
    pub wait: Option<Duration>,
    /// How fresh the answer must be.
    pub consistency: Consistency,
    /// With `stale`: how old the last word of the leader may be.
    pub max_stale: Option<Duration>,
    /// Of what an agent knows: for how long no server may have been heard. The only directive of `Cache-Control` that means something
    /// here: what is followed needs neither `max-age` nor `must-revalidate`, and Consul too ignores them for it.
    pub stale_if_error: Option<Duration>,
    /// Whether JSON is indented.
    pub is_pretty: bool,
    /// The form in which metrics are wanted.
    pub metrics_form: Form,
    /// The token.
    pub secret: Option<PresentedSecret>,
    /// What entitles to the first management token from another machine.
    pub bootstrap_secret: Option<PresentedSecret>,
    /// Whether something in between has passed the request on: then the connection says nothing of where its client is.
    pub is_passed_on: bool,
    /// The namespace that the request is about; `None`: that of the caller's token. Set once he is admitted.
    pub namespace: Option<Name>,
    /// The namespace that `?ns=` or `X-Consul-Namespace` names, if any. Unlike `namespace`, it never falls back to the token's.
    pub explicit_namespace: Option<Name>,
    /// Whether a list is wanted of every namespace that the caller may see.
    pub is_of_every_namespace: bool,
    /// The datacenter that shall answer, if it is another one.
    pub other_datacenter: Option<String>,
    /// Which rows of a list are wanted. Set by [`Self::compile_filter`].
    filter: Option<Arc<Expression>>,
    others: Vec<(String, String)>,
}

impl Parameters {
    /// Reads query and headers. `datacenter` is ours.
    pub fn read(uri: &Uri, headers: &HeaderMap, datacenter: &str) -> Result<Self, HttpError> {
        let bad = |text: &str| HttpError::BadRequest(text.into());
        if uri.query().is_some_and(|query| query.len() > QUERY_BYTES_MAX) {
            return Err(bad("the query has more than 8192 bytes"));
        }
        let Query(pairs) =
            Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(|_| bad("the query cannot be decoded"))?;
        if pairs.len() > PARAMETERS_MAX {
            return Err(bad("the query has more than 64 parameters"));
        }
        let mut read = Self { others: pairs, ..Self::default() };
        read.refuse_repeated()?;
        read.other_datacenter = read.text("dc").filter(|dc| *dc != datacenter).map(str::to_owned);
        read.refuse_unoffered()?;
        read.read_namespace(headers)?;
        read.index = match read.text("index") {
            Some(text) => text.parse().map_err(|_| bad("Invalid index"))?,
            None => 0,
        };
        let wait = read.text("wait").map(|text| duration::parse_request(text).ok_or_else(|| bad("Invalid wait time")));
        read.wait = wait.transpose()?.map(|wait| wait.min(WAIT_MAX));
        let max_stale = read
            .text("max_stale")
            .map(|text| duration::parse_request(text).ok_or_else(|| bad("Invalid max_stale value")));
        read.max_stale = max_stale.transpose()?;
        read.consistency = read.read_consistency()?;
        read.hash = read.text("hash").map(str::to_owned);
        read.stale_if_error = stale_if_error(headers)?;
        read.is_pretty = read.has("pretty");
        read.metrics_form = Form::asked(headers);
        read.secret = read.take_secret(headers);
        read.bootstrap_secret = headers.get(BOOTSTRAP_SECRET).map(|value| PresentedSecret(secret_text(value)));
        read.is_passed_on = PASSED_ON.iter().any(|name| headers.contains_key(*name));
        Ok(read)
    }

    /// Takes a secret from a header that other clients than Consul's show it in, unless there is one.
    pub(crate) fn show_secret(&mut self, shown: Option<&HeaderValue>) {
        let shown = shown.filter(|value| !value.is_empty() && self.secret.is_none());
        self.secret = self.secret.take().or_else(|| shown.map(secret_text).map(PresentedSecret::of));
    }

    /// `?ns=`, then `X-Consul-Namespace`.
    fn read_namespace(&mut self, headers: &HeaderMap) -> Result<(), HttpError> {
        let of_header = headers.get(NAMESPACE).and_then(|value| value.to_str().ok()).filter(|value| !value.is_empty());
        let Some(text) = self.text("ns").or(of_header).map(str::to_ascii_lowercase) else { return Ok(()) };
        self.is_of_every_namespace = text == "*";
        if !self.is_of_every_namespace {
            let named = Name::parse_namespace(&text);
            let bad = |error| HttpError::BadRequest(format!("Invalid query parameter: \"ns\" - {error}"));
            self.namespace = Some(named.map_err(bad)?);
            self.explicit_namespace.clone_from(&self.namespace);
        }
        Ok(())
    }

    /// Refuses a parameter with two values where one counts: which of them was meant, only its sender knows.
    fn refuse_repeated(&self) -> Result<(), HttpError> {
        let is_repeated = |place: usize, name: &str, value: &str| {
            let mut earlier = self.others[..place].iter();
            !OF_SEVERAL_VALUES.contains(&name) && earlier.any(|(other, former)| other == name && former != value)
        };
        let mut all = self.others.iter().enumerate();
        match all.find(|(place, (name, value))| is_repeated(*place, name, value)) {
            Some((_, (name, _))) => Err(HttpError::BadRequest(format!(
                "Invalid query parameter: \"{}\" is there twice with different values; leave one",
                Given::new(name)
            ))),
            None => Ok(()),
        }
    }

    /// The namespace that the request is about, if it names one. `*` is for lists: here it would silently mean that of the token.
    pub fn single_namespace(&self) -> Result<Option<&Name>, HttpError> {
        if self.is_of_every_namespace {
            let text = "Invalid query parameter: \"ns\" - `*` stands for all namespaces, which can only be listed: name the one that is meant";
            return Err(HttpError::BadRequest(text.into()));
        }
        Ok(self.namespace.as_ref())
    }

    /// Whether an object in `namespace` is within the request's scope: the request names that namespace, or none.
    pub fn covers_namespace(&self, namespace: &str) -> bool {
        namespace == "*" || self.explicit_namespace.as_ref().is_none_or(|named| named.as_str() == namespace)
    }

    fn refuse_unoffered(&self) -> Result<(), HttpError> {
        for (name, default) in [("partition", "default"), ("peer", "local")] {
            if let Some(value) = self.text(name).filter(|value| *value != default) {
                let value = Given::new(value);
                return Err(HttpError::BadRequest(format!(
                    "Invalid query parameter: \"{name}\" - `{value}`: partitions and peers are not here"
                )));
            }
        }
        Ok(())
    }

    /// Compiles `?filter=` for rows with these fields. This is expensive, so call it only after authorization, unless `fields` is empty: then
    /// any filter is refused without being parsed.
    pub fn compile_filter(&mut self, fields: &[&str]) -> Result<(), HttpError> {
        let Some(text) = self.text("filter") else { return Ok(()) };
        let bad = |text: &str| HttpError::BadRequest(format!("Invalid query parameter: \"filter\": {text}"));
        if fields.is_empty() {
            return Err(bad("this answer is not filtered; leave it out"));
        }
        let filter = Expression::parse(text).map_err(|error| {
            HttpError::BadRequest(format!("Failed to create boolean expression evaluator: {error}"))
        })?;
        let is_known = |names: &[String]| fields.iter().any(|field| is_of(names, field));
        if let Some((unknown, _)) = filter.tests().into_iter().find(|(names, _)| !is_known(names)) {
            let unknown = Given::new(&unknown.join(".")).to_string();
            return Err(bad(&format!("Selector \"{unknown}\" is not valid; the rows have {}", fields.join(", "))));
        }
        self.filter = Some(Arc::new(filter));
        Ok(())
    }

    /// Whether the request asks for some rows alone.
    pub const fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Drops the rows of an answer that are not wanted; `fields` are theirs.
    pub fn filtered(&self, mut answer: Value, fields: &[&str]) -> Value {
        let is_within = |field: &str, list: &str| {
            let inner = field.strip_prefix(list).and_then(|rest| rest.strip_prefix('.'));
            inner.is_some_and(|inner| inner != ANY_NAME)
        };
        let is_list = |name: &str| fields.iter().any(|field| is_within(field, name));
        if let (Some(filter), Value::Array(rows)) = (&self.filter, &mut answer) {
            rows.retain(|row| filter.holds_of_row(row, &is_list));
        }
        answer
    }

    fn read_consistency(&self) -> Result<Consistency, HttpError> {
        let is_stale = self.has("stale") || self.max_stale.is_some();
        match (is_stale, self.has("consistent")) {
            (true, true) => {
                let text = "Cannot specify ?stale with ?consistent, conflicting semantics.";
                Err(HttpError::BadRequest(text.into()))
            }
            (true, false) if self.has("leader") => {
                Err(HttpError::BadRequest("Cannot specify ?stale with ?leader, conflicting semantics.".into()))
            }
            (true, false) => Ok(Consistency::Stale),
            (false, true) => Ok(Consistency::Consistent),
            (false, false) => Ok(Consistency::Default),
        }
    }

    /// `?token=`, then `X-Consul-Token`, then `Authorization: Bearer`; an empty one counts as none, as with Consul.
    fn take_secret(&mut self, headers: &HeaderMap) -> Option<PresentedSecret> {
        let (tokens, others) = std::mem::take(&mut self.others).into_iter().partition(|(name, _)| name == "token");
        self.others = others;
        let tokens: Vec<(String, String)> = tokens;
        let mut tokens = tokens.into_iter().map(|(_, secret)| Zeroizing::new(secret));
        let of_query = tokens.next().filter(|secret| !secret.is_empty());
        let of_header = || headers.get("x-consul-token").filter(|value| !value.is_empty()).map(secret_text);
        let bearer = || bearer(headers.get(header::AUTHORIZATION)?.as_bytes());
        of_query.or_else(of_header).or_else(bearer).map(PresentedSecret::of)
    }

    /// How long a blocking query waits; Consul takes `wait=0` for no value.
    pub fn waits(&self) -> Duration {
        self.wait.filter(|wait| !wait.is_zero()).unwrap_or(WAIT_DEFAULT)
    }

    /// The same, lengthened by up to `WAIT_JITTER_PART` of it.
    pub fn waits_with_jitter(&self, entropy: &dyn Entropy) -> Duration {
        let (wait, mut random) = (self.waits(), [0; 2]);
        entropy.fill(&mut random);
        wait + wait / WAIT_JITTER_PART / u32::from(u16::MAX) * u32::from(u16::from_be_bytes(random))
    }

    /// Whether a blocking query waits no longer, as far as its index says: who asks by hash says nothing by it.
    pub fn is_newer(&self, index: u64) -> bool {
        self.hash.is_some() || self.index == 0 || index > self.index
    }

    /// The same by the hash.
    pub fn is_other(&self, hash: &str) -> bool {
        self.hash.as_deref().is_none_or(|asked| asked != hash)
    }

    /// Refuses an answer that is staler than the request takes.
    pub fn take_staleness(&self, staleness: Duration, why: impl FnOnce() -> String) -> Result<(), HttpError> {
        match self.stale_if_error {
            Some(most) if staleness > most => Err(HttpError::Unavailable(format!(
                "what is known here is {} s old, and stale-if-error takes {} s; {}",
                staleness.as_secs(),
                most.as_secs(),
                why()
            ))),
            _ => Ok(()),
        }
    }

    /// The value of a parameter; an empty one counts as none.
    pub fn text(&self, name: &str) -> Option<&str> {
        let found = self.others.iter().find(|(other, _)| other == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Every value of a parameter, in their order.
    pub fn texts<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.others.iter().filter(move |(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// Whether a parameter is there, with or without a value.
    pub fn has(&self, name: &str) -> bool {
        self.others.iter().any(|(other, _)| other == name)
    }

    /// A parameter that is yes or no, in the forms that Go reads.
    pub fn flag(&self, name: &str) -> Result<bool, HttpError> {
        match self.text(name) {
            None => Ok(false),
            Some("1" | "t" | "T" | "TRUE" | "true" | "True") => Ok(true),
            Some("0" | "f" | "F" | "FALSE" | "false" | "False") => Ok(false),
            Some(_) => {
                let text = format!("The {name} query parameter must be a boolean value");
                Err(HttpError::BadRequest(text))
            }
        }
    }

    /// A parameter that is a whole number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, HttpError> {
        let parse = |text: &str| text.parse().map_err(|_| HttpError::BadRequest(format!("Invalid {name}")));
        self.text(name).map(parse).transpose()
    }
}

/// Whether a filter that asks for this asks for this field of the rows.
fn is_of(names: &[String], field: &str) -> bool {
    let mut parts = field.split('.');
    names.iter().all(|name| parts.next().is_some_and(|part| part == ANY_NAME || part == name)) && parts.next().is_none()
}

/// Directives are parted by commas, in Consul's examples also by spaces alone.
fn stale_if_error(headers: &HeaderMap) -> Result<Option<Duration>, HttpError> {
    let values = headers.get_all(header::CACHE_CONTROL).iter().filter_map(|value| value.to_str().ok());
    let directives = values.flat_map(|value| value.split([',', ' '])).filter_map(|directive| directive.split_once('='));
    let mut found = directives.filter(|(name, _)| name.eq_ignore_ascii_case("stale-if-error"));
    let Some((_, seconds)) = found.next() else { return Ok(None) };
    let seconds = seconds.trim_matches('"').parse();
    let bad = |_| HttpError::BadRequest("Invalid stale-if-error in Cache-Control: write a number of seconds".into());
    seconds.map(Duration::from_secs).map(Some).map_err(bad)
}

fn secret_text(value: &HeaderValue) -> Zeroizing<String> {
    Zeroizing::new(String::from_utf8_lossy(value.as_bytes()).into_owned())
}

fn bearer(value: &[u8]) -> Option<Zeroizing<String>> {
    let (scheme, secret) = value.split_at_checked("bearer ".len())?;
    if !scheme.eq_ignore_ascii_case(b"bearer ") {
        return None;
    }
    let secret = String::from_utf8_lossy(secret.trim_ascii());
    (!secret.is_empty()).then(|| Zeroizing::new(secret.into_owned()))
}

#[cfg(test)]
mod tests;

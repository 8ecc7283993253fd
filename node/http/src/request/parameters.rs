//! Parses the query parameters and headers that all Consul routes share: consistency mode, blocking queries, token and
//! datacenter.

pub mod booleans;

use std::{fmt, sync::Arc, time::Duration};

use axum::{
    extract::Query,
    http::{HeaderMap, HeaderName, HeaderValue, Uri, header},
};
use carrack_authority::{access::acl::token::secret_digest, id::Digest, spiffe::Name, text::redacted::Redacted};
use carrack_base::{
    config::duration, expression::Expression, identifiers::parse_uuid, telemetry::prometheus_text::MetricsFormat,
};
use carrack_ports::Entropy;
use serde::Serialize;
use serde_json::Value;
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::{error::HttpError, forwarding::message::AttestedCaller};

/// Wait time of a blocking query that does not set `?wait=`.
const WAIT_DEFAULT: Duration = Duration::from_secs(300);
/// Maximum wait time of a blocking query.
pub const WAIT_MAX: Duration = Duration::from_secs(600);
/// A blocking query's wait time is extended by a random jitter of up to the wait time divided by this value, so that
/// queries that start together do not time out together.
const WAIT_JITTER_DIVISOR: u32 = 16;
/// Maximum number of query parameters. The largest known legitimate request has nine.
const PARAMETERS_MAX: usize = 64;
/// Maximum length of the query string. Legitimate queries contain only short names and IDs.
const QUERY_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of a presented secret; a longer one is treated as invalid. A UUID has 36 characters.
const SECRET_BYTES_MAX: usize = 64;

/// The header that carries the bootstrap secret, which authorizes creating the first management token.
pub const BOOTSTRAP_SECRET: &str = "x-carrack-bootstrap-secret";
/// The header that names the request's namespace.
pub const NAMESPACE: HeaderName = HeaderName::from_static("x-consul-namespace");
/// Headers that indicate a proxied request (RFC 7239, RFC 9110 section 7.6.3, and their de facto predecessors).
const PROXY_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// The query parameters that may be repeated with different values, as in Consul.
const MULTI_VALUE_PARAMETERS: [&str; 4] = ["header", "name", "node-meta", "tag"];
/// Wildcard in a filterable field's name that matches any client-defined key. The notation is from Consul's
/// documentation.
const ANY_NAME: &str = "<any>";

/// The consistency mode of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Reads the state that the leader has committed. Consul's default mode relies on the leader lease, but carrack
    /// uses a Raft read index here too.
    #[default]
    Default,
    /// Reads the state that the leader has committed, after a quorum has confirmed its leadership.
    Consistent,
    /// Reads the state that this server has applied, which may be stale.
    Stale,
}

impl Consistency {
    /// Returns the value for Consul's `X-Consul-Effective-Consistency` header.
    pub const fn effective(self) -> &'static str {
        match self {
            Self::Default => "leader",
            Self::Consistent => "consistent",
            Self::Stale => "stale",
        }
    }
}

/// The credential that a request presents. It is not validated, and is never printed.
#[derive(Clone)]
pub enum PresentedSecret {
    /// A client's token secret, which may not be a UUID. The digest is cached, because a request is authorized several
    /// times.
    Text { text: Zeroizing<String>, digest: Option<Digest> },
    /// The digest of a secret that a client has presented to the primary.
    Digest(Digest),
    /// The identity of a server that has checked its client's permission to read a status route.
    Server,
}

impl From<AttestedCaller> for PresentedSecret {
    fn from(caller: AttestedCaller) -> Self {
        match caller {
            AttestedCaller::TokenDigest(digest) => Self::Digest(digest),
            AttestedCaller::Server => Self::Server,
        }
    }
}

impl PresentedSecret {
    fn new(secret: Zeroizing<String>) -> Self {
        let text = if secret.len() <= SECRET_BYTES_MAX { secret } else { Zeroizing::default() };
        let digest = parse_uuid(&text).filter(|secret| !secret.is_nil()).as_ref().map(secret_digest);
        Self::Text { text, digest }
    }

    /// Parses the secret as a hyphenated UUID. Returns `None` for any other text, which cannot be a valid secret.
    pub fn as_uuid(&self) -> Option<Uuid> {
        if let Self::Text { text, .. } = self { parse_uuid(text) } else { None }
    }

    /// Returns the digest by which the token is looked up. The nil UUID has none, because it is the anonymous token's.
    pub fn digest(&self) -> Option<Digest> {
        match self {
            Self::Text { digest, .. } => *digest,
            Self::Digest(digest) => Some(*digest),
            Self::Server => None,
        }
    }
}

impl fmt::Debug for PresentedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PresentedSecret(...)")
    }
}

/// The options that a request passes in its query string and headers.
#[derive(Clone, Debug, Default)]
pub struct Parameters {
    /// A blocking query returns when the index exceeds this value. Zero means that the request does not block.
    pub index: u64,
    /// A blocking query returns when the content hash differs from this value, regardless of the index.
    pub hash: Option<String>,
    /// The wait time that the blocking query requested.
    pub wait: Option<Duration>,
    /// The requested consistency mode.
    pub consistency: Consistency,
    /// For a stale read: the maximum time since the last contact with the leader.
    pub max_stale: Option<Duration>,
    /// For responses from an agent's cache: the maximum time since the last contact with a server.
    ///
    /// This is the only `Cache-Control` directive that has an effect. Data that is refreshed in the background needs
    /// neither `max-age` nor `must-revalidate`, and Consul also ignores them for such data.
    pub stale_if_error: Option<Duration>,
    /// Whether JSON is indented.
    pub is_pretty: bool,
    /// The requested metrics format.
    pub metrics_form: MetricsFormat,
    /// The presented token secret.
    pub secret: Option<PresentedSecret>,
    /// The secret that authorizes ACL bootstrap from a remote machine.
    pub bootstrap_secret: Option<PresentedSecret>,
    /// Whether a proxy forwarded the request. If so, the peer address does not identify the client's machine.
    pub is_proxied: bool,
    /// Whether a Vault client expects a wrapped response.
    pub requests_wrapping: bool,
    /// The request's namespace. `None` means the namespace of the caller's token, which is filled in once the caller is
    /// authenticated.
    pub namespace: Option<Name>,
    /// The namespace that `?ns=` or `X-Consul-Namespace` names, if any. Unlike `namespace`, it never falls back to the
    /// token's.
    pub explicit_namespace: Option<Name>,
    /// Whether the request lists all namespaces that the caller can read (`?ns=*`).
    pub is_of_every_namespace: bool,
    /// The target datacenter, if it is not the local one.
    pub other_datacenter: Option<String>,
    /// The filter expression that selects the rows of a list. Set by [`Self::compile_filter`].
    filter: Option<Arc<Expression>>,
    others: Vec<(String, String)>,
}

impl Parameters {
    /// Parses the query string and headers. `datacenter` is the name of the local datacenter.
    pub fn read(uri: &Uri, headers: &HeaderMap, datacenter: &str) -> Result<Self, HttpError> {
        let bad_request = |text: &str| HttpError::BadRequest(text.into());
        if uri.query().is_some_and(|query| query.len() > QUERY_BYTES_MAX) {
            return Err(bad_request("the query has more than 8192 bytes"));
        }
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri)
            .map_err(|_| bad_request("the URL query string cannot be decoded"))?;
        if pairs.len() > PARAMETERS_MAX {
            return Err(bad_request("the query has more than 64 parameters"));
        }

        let mut parameters = Self { others: pairs, ..Self::default() };
        parameters.refuse_repeated()?;
        parameters.other_datacenter = parameters.text("dc").filter(|dc| *dc != datacenter).map(str::to_owned);
        parameters.refuse_unsupported()?;
        parameters.read_namespace(headers)?;

        parameters.index = match parameters.text("index") {
            Some(text) => text.parse().map_err(|_| bad_request("Invalid index"))?,
            None => 0,
        };
        let wait = parameters
            .text("wait")
            .map(|text| duration::parse_request(text).ok_or_else(|| bad_request("Invalid wait time")));
        parameters.wait = wait.transpose()?.map(|wait| wait.min(WAIT_MAX));

        let max_stale = parameters
            .text("max_stale")
            .map(|text| duration::parse_request(text).ok_or_else(|| bad_request("Invalid max_stale value")));
        parameters.max_stale = max_stale.transpose()?;
        parameters.consistency = parameters.read_consistency()?;
        parameters.hash = parameters.text("hash").map(str::to_owned);
        parameters.stale_if_error = stale_if_error(headers)?;

        parameters.is_pretty = parameters.flag("pretty")?;
        parameters.metrics_form = MetricsFormat::negotiate(headers);

        parameters.secret = parameters.take_secret(headers);
        parameters.bootstrap_secret = headers.get(BOOTSTRAP_SECRET).map(secret_text).map(PresentedSecret::new);
        parameters.is_proxied = PROXY_HEADERS.iter().any(|name| headers.contains_key(*name));
        Ok(parameters)
    }

    /// Takes the token secret from a non-Consul header, such as Vault's, unless the request has already presented a
    /// secret.
    pub(crate) fn set_fallback_secret(&mut self, presented: Option<&HeaderValue>) {
        let presented = presented.filter(|value| !value.is_empty() && self.secret.is_none());
        self.secret = self.secret.take().or_else(|| presented.map(secret_text).map(PresentedSecret::new));
    }

    /// Reads the namespace from `?ns=`, or else from `X-Consul-Namespace`.
    fn read_namespace(&mut self, headers: &HeaderMap) -> Result<(), HttpError> {
        let from_header =
            headers.get(NAMESPACE).and_then(|value| value.to_str().ok()).filter(|value| !value.is_empty());
        let Some(text) = self.text("ns").or(from_header).map(str::to_ascii_lowercase) else { return Ok(()) };

        self.is_of_every_namespace = text == "*";
        if !self.is_of_every_namespace {
            let named = Name::parse_namespace(&text);
            let bad_request = |error| HttpError::BadRequest(format!("Invalid query parameter: \"ns\" - {error}"));
            self.namespace = Some(named.map_err(bad_request)?);
            self.explicit_namespace.clone_from(&self.namespace);
        }
        Ok(())
    }

    /// Rejects a single-valued parameter that is repeated with different values, because the request is ambiguous.
    fn refuse_repeated(&self) -> Result<(), HttpError> {
        for (position, (name, value)) in self.others.iter().enumerate() {
            let mut earlier = self.others[..position].iter();
            let is_single_valued = !MULTI_VALUE_PARAMETERS.contains(&name.as_str());
            if is_single_valued && earlier.any(|(other, former)| other == name && former != value) {
                return Err(HttpError::BadRequest(format!(
                    "Invalid query parameter: \"{}\" is repeated with different values; specify it only once",
                    Redacted::new(name)
                )));
            }
        }

        Ok(())
    }

    /// Returns the request's namespace, if it has one. Rejects `*`, which is valid only for lists and would otherwise
    /// silently select the token's namespace.
    pub fn single_namespace(&self) -> Result<Option<&Name>, HttpError> {
        if self.is_of_every_namespace {
            let text = "Invalid query parameter: \"ns\" - `*` stands for all namespaces and is valid only in list \
                 requests; specify a single namespace";
            return Err(HttpError::BadRequest(text.into()));
        }
        Ok(self.namespace.as_ref())
    }

    /// Returns whether an object in `namespace` is within the request's scope, which is the case if the request names
    /// that namespace or no namespace.
    pub fn covers_namespace(&self, namespace: &str) -> bool {
        namespace == "*" || self.explicit_namespace.as_ref().is_none_or(|named| named.as_str() == namespace)
    }

    fn refuse_unsupported(&self) -> Result<(), HttpError> {
        for (name, default) in [("partition", "default"), ("peer", "local")] {
            if let Some(value) = self.text(name).filter(|value| *value != default) {
                let value = Redacted::new(value);
                return Err(HttpError::BadRequest(format!(
                    "Invalid query parameter: \"{name}\" - `{value}`: carrack does not support admin partitions or \
                     cluster peering"
                )));
            }
        }
        Ok(())
    }

    /// Compiles `?filter=` for rows that have the given fields. Compiling is expensive, so call this only after
    /// authorization. The exception is an empty `fields`, which rejects any filter without parsing it.
    pub fn compile_filter(&mut self, fields: &[&str]) -> Result<(), HttpError> {
        let Some(text) = self.text("filter") else { return Ok(()) };
        let bad_request = |text: &str| HttpError::BadRequest(format!("Invalid query parameter: \"filter\": {text}"));
        if fields.is_empty() {
            return Err(bad_request("this route does not support filtering; remove the parameter"));
        }

        let filter = Expression::parse(text).map_err(|error| {
            HttpError::BadRequest(format!("Failed to create boolean expression evaluator: {error}"))
        })?;

        let is_known = |names: &[String]| fields.iter().any(|field| selector_matches(names, field));
        if let Some((unknown, _)) = filter.comparisons().into_iter().find(|(names, _)| !is_known(names)) {
            let unknown = Redacted::new(&unknown.join(".")).to_string();
            return Err(bad_request(&format!(
                "Selector \"{unknown}\" is not valid; the filterable fields are {}",
                fields.join(", ")
            )));
        }

        self.filter = Some(Arc::new(filter));
        Ok(())
    }

    /// Parses a query parameter. The error of `parse` says what is expected.
    pub fn parsed<T, E: std::fmt::Display>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, HttpError> {
        let parsed = self.text(name).map(parse).transpose();
        parsed.map_err(|expected| HttpError::BadRequest(format!("the parameter `{name}` is invalid: {expected}")))
    }

    /// Returns the compiled `?filter=` expression.
    pub fn filter(&self) -> Option<&Expression> {
        self.filter.as_deref()
    }

    /// Returns whether the request has a filter expression.
    pub const fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Returns whether one row matches the filter, if there is one. An omitted field counts as the empty string.
    pub fn matches_filter(&self, row: &impl Serialize) -> Result<bool, HttpError> {
        let Some(filter) = &self.filter else { return Ok(true) };

        let row = serde_json::to_value(row).map_err(|error| HttpError::Internal(error.to_string()))?;
        Ok(filter.matches(&row))
    }

    /// Removes the rows of a list response that do not match the filter. `fields` lists the rows' filterable fields.
    pub fn filtered(&self, mut response: Value, fields: &[&str]) -> Value {
        let is_within = |field: &str, list: &str| {
            let inner = field.strip_prefix(list).and_then(|rest| rest.strip_prefix('.'));
            inner.is_some_and(|inner| inner != ANY_NAME)
        };
        let is_list = |name: &str| fields.iter().any(|field| is_within(field, name));

        if let (Some(filter), Value::Array(rows)) = (&self.filter, &mut response) {
            rows.retain(|row| filter.matches_row(row, &is_list));
        }
        response
    }

    fn read_consistency(&self) -> Result<Consistency, HttpError> {
        let is_stale = self.flag("stale")? || self.max_stale.is_some();
        match (is_stale, self.flag("consistent")?) {
            (true, true) => {
                let text = "Cannot specify ?stale with ?consistent, conflicting semantics.";
                Err(HttpError::BadRequest(text.into()))
            }
            (true, false) if self.flag("leader")? => {
                Err(HttpError::BadRequest("Cannot specify ?stale with ?leader, conflicting semantics.".into()))
            }
            (true, false) => Ok(Consistency::Stale),
            (false, true) => Ok(Consistency::Consistent),
            (false, false) => Ok(Consistency::Default),
        }
    }

    /// Takes the token secret from `?token=`, `X-Consul-Token` or `Authorization: Bearer`, in that order. An empty
    /// value counts as absent, as in Consul.
    fn take_secret(&mut self, headers: &HeaderMap) -> Option<PresentedSecret> {
        let (tokens, others) = std::mem::take(&mut self.others).into_iter().partition(|(name, _)| name == "token");
        self.others = others;

        let tokens: Vec<(String, String)> = tokens;
        let mut tokens = tokens.into_iter().map(|(_, secret)| Zeroizing::new(secret));
        let from_query = tokens.next().filter(|secret| !secret.is_empty());
        let from_header = || headers.get("x-consul-token").filter(|value| !value.is_empty()).map(secret_text);
        let bearer = || bearer(headers.get(header::AUTHORIZATION)?.as_bytes());
        from_query.or_else(from_header).or_else(bearer).map(PresentedSecret::new)
    }

    /// Returns whether the request is a blocking query, by index or by content hash.
    pub const fn is_blocking(&self) -> bool {
        self.index > 0 || self.hash.is_some()
    }

    /// Returns the blocking query's wait time. As in Consul, `wait=0` selects the default.
    pub fn wait_time(&self) -> Duration {
        self.wait.filter(|wait| !wait.is_zero()).unwrap_or(WAIT_DEFAULT)
    }

    /// Returns the blocking query's wait time plus a random jitter of up to `1 / WAIT_JITTER_DIVISOR` of it.
    pub fn wait_time_with_jitter(&self, entropy: &dyn Entropy) -> Duration {
        let wait = self.wait_time();
        let mut random = [0; 2];
        entropy.fill(&mut random);
        wait + wait / WAIT_JITTER_DIVISOR / u32::from(u16::MAX) * u32::from(u16::from_be_bytes(random))
    }

    /// Returns whether `index` satisfies the blocking query's index condition. Always true for a hash-based query,
    /// which ignores the index.
    pub fn is_newer(&self, index: u64) -> bool {
        self.hash.is_some() || self.index == 0 || index > self.index
    }

    /// Returns whether `hash` differs from the blocking query's content hash. Always true if the request has no hash.
    pub fn hash_differs(&self, hash: &str) -> bool {
        self.hash.as_deref().is_none_or(|previous| previous != hash)
    }

    /// Returns an error if the data is staler than the request's `stale-if-error` directive allows.
    pub fn check_staleness(&self, staleness: Duration, reason: impl FnOnce() -> String) -> Result<(), HttpError> {
        match self.stale_if_error {
            Some(limit) if staleness > limit => Err(HttpError::Unavailable(format!(
                "the locally cached data is {} s old, but stale-if-error allows only {} s; {}",
                staleness.as_secs(),
                limit.as_secs(),
                reason()
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the value of a query parameter. An empty value counts as absent.
    pub fn text(&self, name: &str) -> Option<&str> {
        let found = self.others.iter().find(|(other, _)| other == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns all values of a query parameter, in request order.
    pub fn texts<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.others.iter().filter(move |(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// Parses an unsigned integer query parameter.
    pub fn number(&self, name: &str) -> Result<Option<u64>, HttpError> {
        let parse = |text: &str| text.parse().map_err(|_| HttpError::BadRequest(format!("Invalid {name}")));
        self.text(name).map(parse).transpose()
    }
}

/// Returns whether a `?filter=` selector, split at its dots into `names`, refers to the filterable field `field`.
fn selector_matches(names: &[String], field: &str) -> bool {
    let mut parts = field.split('.');
    names.iter().all(|name| parts.next().is_some_and(|part| part == ANY_NAME || part == name)) && parts.next().is_none()
}

/// Parses the `stale-if-error` directive of `Cache-Control`. Directives are separated by commas or, as in Consul's
/// examples, only by spaces.
fn stale_if_error(headers: &HeaderMap) -> Result<Option<Duration>, HttpError> {
    let values = headers.get_all(header::CACHE_CONTROL).iter().filter_map(|value| value.to_str().ok());
    let directives = values.flat_map(|value| value.split([',', ' '])).filter_map(|directive| directive.split_once('='));
    let mut found = directives.filter(|(name, _)| name.eq_ignore_ascii_case("stale-if-error"));
    let Some((_, seconds)) = found.next() else { return Ok(None) };

    let seconds = seconds.trim_matches('"').parse();
    let bad_request =
        |_| HttpError::BadRequest("Invalid stale-if-error in Cache-Control: expected a number of seconds".into());
    seconds.map(Duration::from_secs).map(Some).map_err(bad_request)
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

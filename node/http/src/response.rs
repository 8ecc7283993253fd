//! Builds HTTP responses with Consul's JSON formatting and the headers that Consul clients read.

use std::{marker::PhantomData, time::Duration};

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use carrack_authority::id::{Digest, RequestId};
use carrack_client::{header as names, omission::Omission, warning::Warning};
use serde::Serialize;

use super::{error::HttpError, request::parameters::Consistency};

/// The header with the index that the client passes to its next blocking query.
pub const INDEX: HeaderName = HeaderName::from_static(names::INDEX);
const KNOWN_LEADER: HeaderName = HeaderName::from_static(names::KNOWN_LEADER);
const LAST_CONTACT: HeaderName = HeaderName::from_static(names::LAST_CONTACT);
const EFFECTIVE_CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");
const FILTERED: HeaderName = HeaderName::from_static(names::FILTERED);
const OMITTED: HeaderName = HeaderName::from_static(names::OMITTED);
const DEFAULT_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
const CACHE: HeaderName = HeaderName::from_static("x-cache");
const WARNINGS: HeaderName = HeaderName::from_static(names::WARNINGS);
const ROTATION: HeaderName = HeaderName::from_static("x-carrack-rotation");

/// The header with the ID under which a request appears in the logs and in the audit log.
pub const REQUEST_ID: HeaderName = HeaderName::from_static(names::REQUEST_ID);

/// The header with the content hash that the client passes to its next hash-based blocking query.
pub const CONTENT_HASH: HeaderName = HeaderName::from_static(names::CONTENT_HASH);

/// The indentation that Consul uses for pretty-printed JSON.
const INDENT: &[u8] = b"    ";

/// A builder for an HTTP response whose body has the type `T`.
#[derive(Debug)]
pub struct ResponseBuilder<T>(Response, PhantomData<fn() -> T>);

/// The result of a handler. `T` must be the response type of the handler's endpoint.
pub type Reply<T> = Result<ResponseBuilder<T>, HttpError>;

/// Wraps a response that another server has built for the same route.
impl<T> From<Response> for ResponseBuilder<T> {
    fn from(response: Response) -> Self {
        Self(response, PhantomData)
    }
}

/// The staleness information that Consul reports in response headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// The consistency mode that the read used.
    pub consistency: Consistency,
    /// Whether a leader is known.
    pub is_leader_known: bool,
    /// Time since this server's last contact with the leader.
    pub last_contact: Duration,
}

impl Freshness {
    /// Returns how long this server may have been missing updates. This is zero while it is in contact with a leader.
    pub fn staleness(&self) -> Duration {
        if self.is_leader_known { Duration::ZERO } else { self.last_contact }
    }
}

impl<T> ResponseBuilder<T> {
    /// Creates a JSON response.
    pub fn json(value: &T, is_pretty: bool) -> Reply<T>
    where
        T: Serialize,
    {
        Ok(Self::new("application/json", to_json(value, is_pretty)?))
    }

    /// Creates a response with the given media type and body.
    pub fn new(media_type: &'static str, body: impl Into<Body>) -> Self {
        let mut response = Response::new(body.into());
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        response.into()
    }

    /// Creates a 200 response with an empty body.
    pub fn empty() -> Self {
        Response::new(Body::empty()).into()
    }

    /// Sets the status code, which defaults to 200.
    pub fn with_status(mut self, status: StatusCode) -> Self {
        *self.0.status_mut() = status;
        self
    }

    /// Sets the `X-Consul-Index` header. The value is at least 1, because a client does not block on index zero.
    pub fn with_index(self, index: u64) -> Self {
        self.with(INDEX, HeaderValue::from(index.max(1)))
    }

    /// Sets the `X-Consul-ContentHash` header.
    pub fn with_hash(self, hash: &str) -> Self {
        self.with(CONTENT_HASH, HeaderValue::from_str(hash).expect("hexadecimal digits are a valid header value"))
    }

    /// Sets the headers that report the consistency mode and the contact with the leader.
    pub fn with_freshness(self, freshness: Freshness) -> Self {
        let last_contact = u64::try_from(freshness.last_contact.as_millis()).unwrap_or(u64::MAX);
        self.with(KNOWN_LEADER, bool_header(freshness.is_leader_known))
            .with(LAST_CONTACT, HeaderValue::from(last_contact))
            .with(EFFECTIVE_CONSISTENCY, HeaderValue::from_static(freshness.consistency.effective()))
    }

    /// Sets the headers that report whether ACLs may have filtered rows out of the result, and of which kinds.
    pub fn with_omissions(self, omissions: impl IntoIterator<Item = Omission>) -> Self {
        let kinds = Vec::from_iter(omissions.into_iter().map(Omission::as_str));
        if kinds.is_empty() {
            return self.with(FILTERED, bool_header(false)).with(OMITTED, HeaderValue::from_static("none"));
        }

        let kinds = HeaderValue::from_str(&kinds.join(",")).expect("the kinds are lowercase words");
        self.with(FILTERED, bool_header(true)).with(OMITTED, kinds)
    }

    /// Sets the header with the ID of the rotation that a CA configuration change started.
    pub fn with_rotation(self, id: u64) -> Self {
        self.with(ROTATION, HeaderValue::from(id))
    }

    /// Sets the header with a note for the user. A note that is not a valid header value is omitted.
    pub fn with_note(self, note: Option<String>) -> Self {
        let note = note.and_then(|note| HeaderValue::from_str(&note).ok());
        note.into_iter().fold(self, |response, note| response.with(HeaderName::from_static(names::NOTE), note))
    }

    /// Sets the header with the warnings of a response whose body has no field for them.
    pub fn with_warnings(self, warnings: &[Warning]) -> Reply<T> {
        if warnings.is_empty() {
            return Ok(self);
        }

        let value = HeaderValue::from_bytes(&to_json(&warnings, false)?);
        Ok(self.with(WARNINGS, value.map_err(|error| HttpError::Internal(error.to_string()))?))
    }

    /// Sets the `X-Cache` and `Age` headers. `age` is `None` for a cache miss.
    pub fn with_cache(self, age: Option<Duration>) -> Self {
        match age {
            Some(age) => {
                self.with(CACHE, HeaderValue::from_static("HIT")).with(header::AGE, HeaderValue::from(age.as_secs()))
            }
            None => self.with(CACHE, HeaderValue::from_static("MISS")),
        }
    }

    /// Sets `Cache-Control: no-store`, for a response that contains a secret.
    pub fn with_no_store(self) -> Self {
        self.with(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))
    }

    pub fn into_response(self) -> Response {
        self.0
    }

    fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers_mut().insert(name, value);
        self
    }
}

/// Computes the content hash for hash-based blocking queries. It has 16 hexadecimal digits, as in Consul.
pub fn content_hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    Digest::sha256(&Vec::from_iter(parts).concat()).to_short_hex()
}

/// Adds the header that reports the default ACL policy, which is always `deny`.
pub fn add_default_policy(response: &mut Response) {
    response.headers_mut().insert(DEFAULT_POLICY, HeaderValue::from_static("deny"));
}

/// Returns a request ID as a header value.
pub(crate) fn request_id_header(id: RequestId) -> HeaderValue {
    HeaderValue::try_from(id.to_string()).expect("hexadecimal digits are a valid header value")
}

fn bool_header(is_true: bool) -> HeaderValue {
    HeaderValue::from_static(if is_true { "true" } else { "false" })
}

/// Serializes a value to JSON with Consul's formatting.
pub fn to_json<T: Serialize>(value: &T, is_pretty: bool) -> Result<Vec<u8>, HttpError> {
    let failed = |error: serde_json::Error| HttpError::Internal(error.to_string());
    if !is_pretty {
        return serde_json::to_vec(value).map_err(failed);
    }

    let mut body = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(INDENT);
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut body, formatter)).map_err(failed)?;
    body.push(b'\n');
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_hash_is_a_prefix_of_the_sha256_of_all_parts() {
        assert_eq!(content_hash(["a", "bc"].map(str::as_bytes)), "ba7816bf8f01cfea");
    }

    #[test]
    fn index_is_at_least_one_and_freshness_uses_consuls_headers() {
        let freshness = Freshness {
            consistency: Consistency::Default,
            is_leader_known: true,
            last_contact: Duration::from_millis(12),
        };

        let response = ResponseBuilder::<()>::empty().with_index(0).with_freshness(freshness).into_response();
        let header = |name: &str| response.headers()[name].to_str().unwrap().to_owned();

        assert_eq!(header("x-consul-index"), "1");
        assert_eq!(header("x-consul-knownleader"), "true");
        assert_eq!(header("x-consul-lastcontact"), "12");
        assert_eq!(header("x-consul-effective-consistency"), "leader");
    }
}

//! Selects the parts of a request and of its response that are forwarded.

use std::time::Duration;

use axum::{
    body::{Body, Bytes},
    extract::Query,
    http::{HeaderName, HeaderValue, Uri, header, request::Parts},
    response::Response,
};
use carrack_authority::text::{redacted::Redacted, stable_text::NO_PATH_TO_DATACENTER};

use crate::{
    error::HttpError,
    forwarding::message::{AttestedCaller, ForwardedRequest, ForwardedResponse},
    request::{
        parameters::{NAMESPACE, Parameters, PresentedSecret},
        source::RequestSource,
        vault::WRAP_TTL,
    },
    response::{REQUEST_ID, request_id_header},
};

/// Timeout for a forwarded request that is not a blocking query. The slowest such request is a CA configuration change,
/// which waits for a root rotation.
pub const FORWARD_TIMEOUT: Duration = Duration::from_secs(40);
/// A token secret that matches no token. It is forwarded in place of a client's secret that is not a UUID.
const INVALID_SECRET: &str = "nobody";
/// The header with the IP address of the client whose request is forwarded.
pub const CLIENT_ADDRESS: HeaderName = HeaderName::from_static("x-carrack-client-address");
const CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// Returns the timeout for a forwarded request.
pub fn forward_timeout(parameters: &Parameters) -> Duration {
    let wait = parameters.wait_time();
    // The extra eighth covers the blocking query's jitter, which is at most a sixteenth of the wait time.
    if parameters.is_blocking() { wait + wait / 8 + FORWARD_TIMEOUT } else { FORWARD_TIMEOUT }
}

/// A buffered request, kept in case it has to be forwarded.
pub struct BufferedRequest {
    parts: Parts,
    pub body: Bytes,
    pub source: RequestSource,
}

impl BufferedRequest {
    pub fn new(parts: Parts, body: Bytes, source: RequestSource) -> Self {
        Self { parts, body, source }
    }

    /// Builds the request that an agent forwards to a server in its own datacenter. Any `?dc=` parameter is left for
    /// that server to handle.
    pub fn to_server(&self, parameters: &Parameters) -> Result<ForwardedRequest, HttpError> {
        self.build(parameters.secret.as_ref(), None)
    }

    /// Builds the request for `datacenter`, or for this one, with `secret` as its token.
    pub fn build(
        &self,
        secret: Option<&PresentedSecret>,
        datacenter: Option<&str>,
    ) -> Result<ForwardedRequest, HttpError> {
        let caller = secret.and_then(|secret| match secret {
            PresentedSecret::Text { .. } => None,
            PresentedSecret::Digest(digest) => Some(AttestedCaller::TokenDigest(*digest)),
            PresentedSecret::Server => Some(AttestedCaller::Server),
        });

        Ok(ForwardedRequest {
            method: self.parts.method.clone(),
            path_and_query: self.path_and_query(datacenter)?,
            headers: self.headers(secret.filter(|_| caller.is_none())),
            body: self.body.clone(),
            caller,
        })
    }

    /// Returns the path and query without the `token` parameter. If `datacenter` is given, it replaces the `dc`
    /// parameter.
    fn path_and_query(&self, datacenter: Option<&str>) -> Result<String, HttpError> {
        let uri = &self.parts.uri;
        let is_forwarded = |pair: &&str| {
            let Some((name, _)) = decode_pair(pair) else { return true };
            let is_replaced = name == "token" || (name == "dc" && datacenter.is_some());
            !is_replaced
        };

        let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).filter(is_forwarded);
        let dc_pair = datacenter.map(|datacenter| format!("dc={datacenter}"));
        let query: Vec<&str> = pairs.chain(dc_pair.as_deref()).collect();
        let text = format!("{}?{}", uri.path(), query.join("&"));

        // The datacenter name comes from the client, so it must not be able to inject query parameters.
        let is_safe = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        match datacenter.filter(|name| !is_safe(name)) {
            None => Ok(text),
            Some(unsafe_name) => {
                Err(HttpError::UnknownDatacenter(format!("{NO_PATH_TO_DATACENTER} `{}`", Redacted::new(unsafe_name))))
            }
        }
    }

    fn headers(&self, secret: Option<&PresentedSecret>) -> Vec<(HeaderName, HeaderValue)> {
        let mut headers = vec![(REQUEST_ID, request_id_header(self.source.id))];
        let client = self.source.address.and_then(|address| HeaderValue::try_from(address.to_string()).ok());
        headers.extend(client.map(|client| (CLIENT_ADDRESS, client)));

        for name in [header::CONTENT_TYPE, header::ACCEPT, NAMESPACE, WRAP_TTL] {
            if let Some(value) = self.parts.headers.get(&name) {
                headers.push((name, value.clone()));
            }
        }

        if let Some(secret) = secret {
            // A secret that is not a UUID cannot be a token and may be a password for another system, so it is never
            // forwarded.
            let text = secret.as_uuid().map_or_else(|| INVALID_SECRET.to_owned(), |secret| secret.to_string());
            let mut value = HeaderValue::from_str(&text).expect("a UUID is a valid header value");
            value.set_sensitive(true);
            headers.push((CONSUL_TOKEN, value));
        }

        headers
    }
}

/// Returns the percent-decoded name and value of a query pair.
fn decode_pair(pair: &str) -> Option<(String, String)> {
    let uri: Uri = format!("/?{pair}").parse().ok()?;
    let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(&uri).ok()?;
    pairs.into_iter().next()
}

/// Returns whether a response header is forwarded to the client. Only the headers that Consul clients read are
/// forwarded.
pub fn is_forwarded_header(name: &HeaderName) -> bool {
    let others = [
        header::CONTENT_TYPE,
        header::RETRY_AFTER,
        header::CACHE_CONTROL,
        header::X_CONTENT_TYPE_OPTIONS,
        header::ALLOW,
        header::AGE,
    ];
    let prefixes = ["x-consul-", "x-carrack-", "x-cache"];
    prefixes.iter().any(|prefix| name.as_str().starts_with(prefix)) || others.contains(name)
}

/// Converts a forwarded response to the response for the client.
pub fn response(reply: ForwardedResponse) -> Response {
    let mut response = Response::new(Body::from(reply.body));
    *response.status_mut() = reply.status;
    for (name, mut value) in reply.headers {
        if is_forwarded_header(&name) {
            value.set_sensitive(false);
            response.headers_mut().insert(name, value);
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn forwardable_request(query: &str, token: &str) -> (BufferedRequest, Parameters) {
        let request = Request::builder().uri(format!("/v1/acl/tokens?{query}")).header("cookie", "a=b");
        let request = if token.is_empty() { request } else { request.header("x-consul-token", token) };
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let parameters = Parameters::read(&parts.uri, &parts.headers, "dc1").unwrap();

        let source = RequestSource { id: carrack_authority::id::RequestId([1; 12]), address: None, via: None };
        (BufferedRequest::new(parts, Bytes::new(), source), parameters)
    }

    const SECRET: &str = "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6";

    #[test]
    fn forwarding_moves_the_token_from_the_url_to_a_header_and_drops_cookies() {
        for query in [format!("token={SECRET}&dc=dc2&pretty"), format!("dc=dc2&%74oken={SECRET}&pretty")] {
            let (request, parameters) = forwardable_request(&query, "");
            assert_eq!(request.path_and_query(Some("dc2")), Ok("/v1/acl/tokens?pretty&dc=dc2".into()));
            assert_eq!(request.path_and_query(None), Ok("/v1/acl/tokens?dc=dc2&pretty".into()));
            assert_eq!(
                request.headers(parameters.secret.as_ref())[1..],
                [(CONSUL_TOKEN, HeaderValue::from_static(SECRET))]
            );
        }

        let (anonymous, parameters) = forwardable_request("dc=dc2", "");
        assert_eq!(
            anonymous.headers(parameters.secret.as_ref()),
            [(REQUEST_ID, HeaderValue::from_static("010101010101010101010101"))]
        );
    }

    #[test]
    fn secret_that_is_not_a_uuid_is_replaced_before_forwarding() {
        for other in ["a-password", &"x".repeat(100)] {
            let (request, parameters) = forwardable_request("dc=dc2", other);
            assert_eq!(
                request.headers(parameters.secret.as_ref())[1..],
                [(CONSUL_TOKEN, HeaderValue::from_static(INVALID_SECRET))]
            );
        }
    }

    #[test]
    fn datacenter_name_cannot_inject_query_parameters() {
        let (request, _) = forwardable_request("pretty", SECRET);
        for name in ["dc2&stale", "dc2#", "dc2 ", "dc/2", "dc%32"] {
            assert!(matches!(request.path_and_query(Some(name)), Err(HttpError::UnknownDatacenter(_))), "{name}");
        }
    }
}

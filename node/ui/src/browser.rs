//! Reads a browser's request, and applies the protections that do not depend on a session.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use axum::{
    body::to_bytes,
    extract::{ConnectInfo, Request},
    http::{HeaderName, HeaderValue, Method, StatusCode, header, request::Parts},
    response::Response,
};
use carrack_http::request::source::RequestSource;
use carrack_server::audit::trail::{AuditAction, Refusal, RequestTrail};
use tokio::time::timeout;

use crate::{
    LINK_PATH, Ui,
    actions::{self, resume},
    api::Failure,
    cookie::Cookie,
    session::{Session, SessionKey},
};

const FORM_BYTES_MAX: usize = 64 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
const FIELDS_MAX: usize = 32;

pub(crate) type Fields = BTreeMap<String, String>;

const SECURITY_HEADERS: [(HeaderName, &str); 5] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    // With `no-referrer`, browsers would send `Origin: null` with our own forms.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

pub(crate) fn with_security_headers(mut response: Response) -> Response {
    response.headers_mut().extend(SECURITY_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// A request that comes from an allowed address and, if it is a write, from one of our own pages.
pub(crate) struct BrowserRequest {
    pub(crate) parts: Parts,
    /// The form of a POST request, or else the query. Values are trimmed, and empty ones are omitted.
    pub(crate) fields: Fields,
}

impl BrowserRequest {
    pub(crate) async fn read(ui: &Ui, request: Request) -> Result<Self, Failure> {
        let (parts, body) = request.into_parts();
        let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>();
        if !ui.is_tls && !peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback()) {
            return Err(Failure::forbidden(
                "this port has no TLS and accepts only loopback clients; use the HTTPS port",
            ));
        }

        let mut request = Self { parts, fields: BTreeMap::new() };
        if request.method() != Method::POST {
            request.fields = parse(request.parts.uri.query().unwrap_or_default().as_bytes());

            // These fields report the outcome of an action, so another site must not set them.
            if request.is_from_other_site() {
                request.fields.retain(|name, _| !["done", resume::INTERRUPTED].contains(&name.as_str()));
            }
            return Ok(request);
        }

        // A link request is authenticated by a header, which a page of another site cannot set.
        if request.path() != LINK_PATH && !request.is_same_origin(ui.is_tls) {
            return Err(request.refuse_forgery(
                ui,
                "the form was not sent from this web UI; if a proxy is in between, it must preserve the Host header",
            ));
        }

        let form = timeout(FORM_TIMEOUT, to_bytes(body, FORM_BYTES_MAX)).await.ok().and_then(Result::ok);
        let incomplete = || Failure::new(StatusCode::BAD_REQUEST, "the form is incomplete, or larger than 64 KiB");
        request.fields = parse(&form.ok_or_else(incomplete)?);
        Ok(request)
    }

    pub(crate) fn method(&self) -> &Method {
        &self.parts.method
    }

    pub(crate) fn path(&self) -> &str {
        self.parts.uri.path()
    }

    /// Returns the path and the query.
    pub(crate) fn target(&self) -> &str {
        self.parts.uri.path_and_query().map_or(self.path(), |target| target.as_str())
    }

    pub(crate) fn is_action(&self) -> bool {
        self.path().starts_with(actions::PATH_PREFIX)
    }

    /// Returns whether a page of another site has started the request. Browsers send the session cookie with links.
    pub(crate) fn is_from_other_site(&self) -> bool {
        if let Some(site) = self.header("sec-fetch-site") {
            return !matches!(site, "same-origin" | "none");
        }

        // Older browsers lack that header.
        let Some(page) = self.header("referer") else { return false };
        let page_host = page.split('/').nth(2);
        !page_host.zip(self.host()).is_some_and(|(page, own)| page.eq_ignore_ascii_case(own))
    }

    /// Returns a field, or an empty string if it is missing.
    pub(crate) fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.parts.headers.get(name)?.to_str().ok()
    }

    /// Returns the values of a cookie. Other programs on the host can add cookies with any bytes and any name.
    pub(crate) fn cookies(&self, name: String) -> impl Iterator<Item = &str> {
        let headers = self.parts.headers.get_all(header::COOKIE);
        let pairs = headers.into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        pairs.filter_map(move |pair| str::from_utf8(pair).ok()?.trim().strip_prefix(&name)?.strip_prefix('='))
    }

    pub(crate) fn session(&self, ui: &Ui) -> Result<Option<Session>, Failure> {
        for cookie in self.cookies(Cookie::SESSION.name(ui)) {
            if let Some(session) = SessionKey::current(ui)?.open_cookie(cookie, ui.context.replica.cluster_time()) {
                return Ok(Some(session));
            }
        }
        Ok(None)
    }

    /// Records a request that may come from another site in the audit log, and returns its error.
    pub(crate) fn refuse_forgery(&self, ui: &Ui, reason: &str) -> Failure {
        if let Some(source) = self.parts.extensions.get::<RequestSource>() {
            let trail = RequestTrail::new(source.clone(), AuditAction::IfDenied("ui.request"));
            trail.set_target("{path}", Some(self.path().into()));
            if let Ok(Some(session)) = self.session(ui) {
                trail.set_secret(Some(&session.token));
            }
            trail.refuse(&ui.context, Refusal::Denied, &reason);
        }

        Failure::forbidden(reason)
    }

    fn host(&self) -> Option<&str> {
        self.parts.uri.authority().map(|authority| authority.as_str()).or_else(|| self.header("host"))
    }

    /// Returns whether the browser uses HTTPS. On the plaintext listener, a local proxy may have terminated TLS.
    pub(crate) fn is_https(&self, ui: &Ui) -> bool {
        let page = self.header("origin").or_else(|| self.header("referer"));
        let page_host = page.and_then(|page| page.strip_prefix("https://")?.split('/').next());
        let is_from_https_page = page_host.zip(self.host()).is_some_and(|(page, own)| page.eq_ignore_ascii_case(own));

        ui.is_tls || is_from_https_page || self.header("x-forwarded-proto") == Some("https")
    }

    /// Returns the URL at which the browser has reached this listener.
    pub(crate) fn origin(&self, is_tls: bool) -> Option<String> {
        Some(format!("{}://{}", if is_tls { "https" } else { "http" }, self.host()?))
    }

    /// The plaintext listener also accepts an HTTPS origin, because a local proxy may terminate TLS.
    fn is_same_origin(&self, is_tls: bool) -> bool {
        let origin = self.header("origin").and_then(|origin| origin.split_once("://"));
        origin.zip(self.host()).is_some_and(|((scheme, origin), host)| {
            (scheme == "https" || (scheme == "http" && !is_tls)) && origin.eq_ignore_ascii_case(host)
        })
    }
}

pub(crate) fn parse(encoded: &[u8]) -> Fields {
    let trim = |value: &str| {
        value.trim_matches(|character: char| character.is_whitespace() || character == '\u{feff}').to_owned()
    };
    let pairs = form_urlencoded::parse(encoded).take(FIELDS_MAX).map(|(name, value)| (name.into_owned(), trim(&value)));
    pairs.filter(|(_, value)| !value.is_empty()).collect()
}

/// Appends a query to a path. Empty values are omitted.
pub(crate) fn url<'a>(path: &str, query: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let pairs = query.into_iter().filter(|(_, value)| !value.is_empty());
    match form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish() {
        query if query.is_empty() => path.into(),
        query => format!("{path}?{query}"),
    }
}

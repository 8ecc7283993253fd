//! Protects the loopback listener against DNS rebinding. In this attack, a web page makes its own host name resolve to
//! this machine, so that a local browser treats the API as same-origin. Such requests carry the page's host name, which
//! no legitimate local client uses.

use std::net::SocketAddr;

use axum::http::{HeaderMap, Method, Uri, header, uri::Authority};
use carrack_authority::text::redacted::Redacted;

use crate::error::HttpError;

/// Rejects a request without a token if its host name does not belong to this machine. IP addresses, `localhost`,
/// `node` and the names in `configured` are accepted.
pub fn refuse_unknown_host(uri: &Uri, headers: &HeaderMap, node: &str, configured: &[String]) -> Result<(), HttpError> {
    let host_header = || headers.get(header::HOST).and_then(|host| host.to_str().ok()?.parse::<Authority>().ok());
    let Some(authority) = uri.authority().cloned().or_else(host_header) else { return Ok(()) };

    let host = authority.host().trim_end_matches('.');
    let is_address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok();
    let mut own = ["localhost", node].into_iter().chain(configured.iter().map(String::as_str));
    let is_below_localhost = host.to_ascii_lowercase().ends_with(".localhost");
    if host.is_empty() || is_address || is_below_localhost || own.any(|own| own.eq_ignore_ascii_case(host)) {
        return Ok(());
    }

    Err(HttpError::PermissionDenied(format!(
        "a request without a token has the Host header `{}`, which is not a known host name of this machine. If \
         the name is correct, add it to listen.http_names (`--http-name`); otherwise use the address 127.0.0.1",
        Redacted::new(host)
    )))
}

/// Returns whether the peer has a loopback address.
pub fn is_loopback(peer: SocketAddr) -> bool {
    peer.ip().to_canonical().is_loopback()
}

/// Rejects writes from web pages, whichever host name they use to reach the listener. This guards against DNS
/// rebinding.
pub fn refuse_web_pages(method: &Method, headers: &HeaderMap) -> Result<(), HttpError> {
    if *method == Method::GET || !headers.contains_key(header::ORIGIN) {
        return Ok(());
    }
    Err(HttpError::PermissionDenied(
        "write requests from web pages (requests with an `Origin` header) are not allowed".into(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(host: &str) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, host.parse().unwrap());
        let configured = ["consul.example.org".to_owned()];
        refuse_unknown_host(&Uri::from_static("/v1/status/leader"), &headers, "web-1", &configured).is_ok()
    }

    #[test]
    fn only_host_names_of_this_machine_are_accepted() {
        for own in [
            "127.0.0.1:8500",
            "[::1]:8500",
            "localhost",
            "LocalHost.:8500",
            "a.localhost",
            "Web-1:8500",
            "consul.example.org",
        ] {
            assert!(is_accepted(own), "{own}");
        }
        for foreign in ["page.example:8500", "127.0.0.1.page.example", "localhost.page.example", "web-1.page.example"] {
            assert!(!is_accepted(foreign), "{foreign}");
        }

        let http_2_uri = Uri::from_static("http://page.example:8500/v1/status/leader");
        assert!(refuse_unknown_host(&http_2_uri, &HeaderMap::new(), "a", &[]).is_err());
        assert!(
            refuse_unknown_host(&Uri::from_static("/"), &HeaderMap::new(), "a", &[]).is_ok(),
            "a request without a Host header cannot come from a browser"
        );
    }
}

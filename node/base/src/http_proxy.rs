//! Selects the HTTP proxy for outgoing requests from `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`. Loopback
//! destinations are never proxied: they may use plain HTTP, and on the proxy a loopback address refers to a different
//! machine.

use std::{collections::BTreeMap, net::IpAddr};

use carrack_authority::text::redacted::Redacted;
use reqwest::{ClientBuilder, Proxy, Url};

use crate::address::{Address, url_warning};

const PROXY_VARIABLES: [&str; 3] = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"];
/// Maximum number of `NO_PROXY` entries that are reported.
const EXCEPTION_WARNINGS_MAX: usize = 16;

/// Configures an HTTP client from the proxy environment variables. The proxy is selected again for each redirect.
pub fn with_environment_proxy(builder: ClientBuilder) -> ClientBuilder {
    builder.no_proxy().proxy(Proxy::custom(proxy_for))
}

/// Returns the proxy for a URL, or `None` for a direct connection.
pub fn proxy_for(url: &Url) -> Option<String> {
    select_proxy(url, |name| std::env::var(name).ok())
}

/// Returns whether `host` refers to this machine: a loopback or unspecified address, `localhost`, or a subdomain of
/// `localhost` (RFC 6761).
pub fn is_loopback_host(host: &str) -> bool {
    match parse_address(host) {
        Some(address) => address.is_loopback() || address.is_unspecified(),
        None => is_in_domain(host, "localhost"),
    }
}

fn select_proxy(url: &Url, read_variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let read = |name: &str| {
        let value = read_variable(name).or_else(|| read_variable(&name.to_lowercase()));
        value.map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    };

    let host = url.host_str()?;
    let exceptions = read("NO_PROXY").unwrap_or_default();
    if is_loopback_host(host) || exceptions.split(',').any(|entry| matches_exception(host, entry.trim())) {
        return None;
    }

    let proxy =
        read(if url.scheme() == "https" { "HTTPS_PROXY" } else { "HTTP_PROXY" }).or_else(|| read("ALL_PROXY"))?;
    Some(with_scheme(&proxy))
}

fn with_scheme(proxy: &str) -> String {
    if proxy.contains("://") { proxy.into() } else { format!("http://{proxy}") }
}

/// Returns warnings about the proxy variables. A proxy's URL is never quoted, because it may contain a password.
pub(crate) fn warnings(environment: &BTreeMap<String, String>) -> Vec<String> {
    let read = |name: &str| environment.get(name).map(|value| value.trim());
    let effective = |name: &str| read(name).or_else(|| read(&name.to_lowercase())).filter(|value| !value.is_empty());
    let mut warnings = Vec::new();

    for name in PROXY_VARIABLES.into_iter().chain(["NO_PROXY"]) {
        let lowercase = name.to_lowercase();
        if effective(name).is_none() && effective(&lowercase).is_some() {
            warnings.push(format!("{name} is empty and overrides {lowercase}; unset {name} to use that value"));
        }
    }

    for name in PROXY_VARIABLES {
        let warning = effective(name).and_then(|proxy| url_warning(&with_scheme(proxy)));
        warnings.extend(warning.map(|warning| format!("{name}: {warning}")));
    }

    if PROXY_VARIABLES.into_iter().any(|name| effective(name).is_some()) {
        let entries = effective("NO_PROXY").unwrap_or_default().split(',').map(str::trim);
        for entry in entries.filter(|entry| is_malformed_exception(entry)).take(EXCEPTION_WARNINGS_MAX) {
            warnings.push(format!(
                "NO_PROXY: `{}` matches no valid host; use a domain, an IP address or a CIDR range, without a port",
                Redacted::new(entry)
            ));
        }
    }

    warnings
}

fn is_malformed_exception(entry: &str) -> bool {
    // A valid range contains its own network address.
    if let Some((network, _)) = entry.split_once('/') {
        return !matches_exception(network, entry);
    }

    let domain = entry.trim_start_matches(['*', '.']);
    if domain.is_empty() || parse_address(entry).is_some() {
        return false;
    }

    // A wildcard covers whole labels only, so `*-vault.internal` does not match `a-vault.internal`.
    domain.starts_with('-') || Address::from_host(domain).warning().is_some()
}

/// Returns whether `host` matches a `NO_PROXY` entry, which is `*`, a domain, an IP address or a CIDR range.
fn matches_exception(host: &str, entry: &str) -> bool {
    if entry == "*" {
        return true;
    }

    let Some(address) = parse_address(host) else { return is_in_domain(host, entry.trim_start_matches(['*', '.'])) };
    let Some((network, prefix)) = entry.split_once('/') else { return parse_address(entry) == Some(address) };

    let (difference, width) = match (address, parse_address(network)) {
        (IpAddr::V4(address), Some(IpAddr::V4(network))) => ((address.to_bits() ^ network.to_bits()).into(), 32_u32),
        (IpAddr::V6(address), Some(IpAddr::V6(network))) => (address.to_bits() ^ network.to_bits(), 128),
        _ => return false,
    };
    let host_bits = prefix.parse().ok().and_then(|prefix| width.checked_sub(prefix));
    host_bits.is_some_and(|bits| u128::checked_shr(difference, bits).unwrap_or(0) == 0)
}

fn parse_address(host: &str) -> Option<IpAddr> {
    Address::from_host(host).ip().map(|address| address.to_canonical())
}

fn is_in_domain(host: &str, domain: &str) -> bool {
    let [host, domain] = [host, domain].map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    !domain.is_empty() && host.strip_suffix(&domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(url: &str, variables: &[(&str, &str)]) -> Option<String> {
        let read = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        select_proxy(&url.parse().unwrap(), read)
    }

    #[test]
    fn hidden_and_malformed_variables_are_reported_without_credentials() {
        let variables = [
            ("HTTPS_PROXY", ""),
            ("https_proxy", "http://user:secret@proxy"),
            ("http_proxy", "user:secret@10.0.0.010:3128"),
            ("NO_PROXY", "*, *.example,::1,10.0.0.0/8,,vault:8200,10.0.0.010,10.0.0.0/33,10.*,*-a.b"),
        ];
        let warnings = warnings(&variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into());

        let expected = [
            "overrides https_proxy",
            "read as 10.0.0.8",
            "`vault:8200`",
            "`10.0.0.010`",
            "`10.0.0.0/33`",
            "`10.*`",
            "`*-a.b`",
        ];
        assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
        for (warning, expected) in warnings.iter().zip(expected) {
            assert!(warning.contains(expected) && !warning.contains("secret"), "{warning}");
        }
    }

    #[test]
    fn loopback_is_never_proxied() {
        let variables = [("HTTP_PROXY", "p:1"), ("HTTPS_PROXY", "p:2"), ("ALL_PROXY", "p:3")];
        let local = ["127.0.0.1", "127.9.8.7", "127.1", "[::1]", "[::ffff:127.0.0.2]", "LocalHost.", "a.localhost"];

        for host in local {
            for scheme in ["http", "https"] {
                assert_eq!(select(&format!("{scheme}://{host}:8200"), &variables), None, "{host}");
            }
        }

        for host in ["128.0.0.1", "[::2]", "localhost.example", "notlocalhost"] {
            assert_eq!(select(&format!("http://{host}"), &variables).unwrap(), "http://p:1");
            assert_eq!(select(&format!("https://{host}"), &variables).unwrap(), "http://p:2");
        }
    }

    #[test]
    fn no_proxy_matches_domains_addresses_and_ranges() {
        for (host, exceptions, is_direct) in [
            ("a.example", "b.example, a.example", true),
            ("x.a.example", ".A.example", true),
            ("xa.example", "a.example,", false),
            ("192.0.2.9", "*", true),
            ("192.0.2.9", "192.0.2.9", true),
            ("192.0.2.9", "192.0.2.0/28", true),
            ("192.0.2.9", "192.0.2.0/29,192.0.2.9/33,2.9,::/0", false),
            ("[2001:db8::1]", "2001:db8::/32", true),
            ("[2001:db8::1]", "::/0", true),
        ] {
            let selected = select(&format!("https://{host}"), &[("all_proxy", "https://p"), ("no_proxy", exceptions)]);
            assert_eq!(selected.as_deref(), (!is_direct).then_some("https://p"), "{host} with {exceptions}");
        }
    }
}

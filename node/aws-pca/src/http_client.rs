//! The HTTP client for the AWS SDK. It honors the proxy environment variables, except for loopback and the local
//! credential endpoints. Those requests carry credentials over plain HTTP, and a proxy would resolve the address on its
//! own host.

use std::net::IpAddr;

use aws_smithy_http_client::{
    Builder, Connector,
    proxy::ProxyConfig,
    tls::{Provider, rustls_provider::CryptoMode},
};
use aws_smithy_runtime_api::client::{
    http::{
        HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpClient, SharedHttpConnector,
    },
    orchestrator::HttpRequest,
    runtime_components::RuntimeComponents,
};

/// `fd00:ec2::/32` contains the IPv6 endpoints of instance metadata and of EKS Pod Identity.
const AWS_LOCAL_PREFIX: [u16; 2] = [0xfd00, 0xec2];

/// Selects a direct or a proxied connection for each request.
#[derive(Debug)]
pub(crate) struct ProxySelector<T> {
    direct: T,
    proxied: T,
}

impl ProxySelector<SharedHttpClient> {
    pub(crate) fn from_env() -> Self {
        Self { direct: client(ProxyConfig::disabled()), proxied: client(ProxyConfig::from_env()) }
    }
}

fn client(proxy: ProxyConfig) -> SharedHttpClient {
    Builder::new().build_with_connector_fn(move |settings, components| {
        let mut connector = Connector::builder().tls_provider(Provider::Rustls(CryptoMode::AwsLc));
        connector.set_connector_settings(settings.cloned());
        connector.set_sleep_impl(components.and_then(RuntimeComponents::sleep_impl));
        connector.proxy_config(proxy.clone()).build()
    })
}

impl HttpClient for ProxySelector<SharedHttpClient> {
    fn http_connector(&self, settings: &HttpConnectorSettings, components: &RuntimeComponents) -> SharedHttpConnector {
        let [direct, proxied] = [&self.direct, &self.proxied].map(|client| client.http_connector(settings, components));
        SharedHttpConnector::new(ProxySelector { direct, proxied })
    }
}

impl HttpConnector for ProxySelector<SharedHttpConnector> {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        if bypasses_proxy(request.uri()) { self.direct.call(request) } else { self.proxied.call(request) }
    }
}

fn bypasses_proxy(url: &str) -> bool {
    let host = host(url);
    is_loopback(&host)
        || host.parse().is_ok_and(|address| match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.segments().starts_with(&AWS_LOCAL_PREFIX),
        })
}

/// Returns the host of a URL in lower case, without port and brackets.
pub(crate) fn host(url: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => authority,
    };
    host.trim_matches(['[', ']']).to_ascii_lowercase()
}

pub(crate) fn is_loopback(host: &str) -> bool {
    host.trim_end_matches('.') == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_addresses_bypass_the_proxy() {
        for local in ["127.0.0.2:80", "LocalHost.", "[::1]", "[::ffff:127.0.0.1]:1", "169.254.170.2", "[fd00:ec2::23]"]
        {
            assert!(bypasses_proxy(&format!("http://{local}/path")), "{local}");
        }

        for remote in ["acm-pca.example", "localhost.example", "localhost:1@acm-pca.example", "10.0.0.1", "[fd00::1]"] {
            assert!(!bypasses_proxy(&format!("https://{remote}/localhost")), "{remote}");
        }
    }
}

//! The network settings of HTTP clients for external endpoints, such as identity providers and Vault.

use std::time::Duration;

use reqwest::{
    ClientBuilder,
    dns::{Addrs, Name, Resolve, Resolving},
};

use super::lookup;
use crate::address::HostPort;

/// A caller can give a request a shorter timeout than its client has, and the next address must be tried before that.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// Returns a builder whose requests time out after `timeout`.
pub fn builder_with_timeout(timeout: Duration) -> ClientBuilder {
    // hyper divides the connect timeout among a name's addresses. Without one, it waits for the first address only.
    let connect_timeout = timeout.min(CONNECT_TIMEOUT_MAX);
    ClientBuilder::new().timeout(timeout).connect_timeout(connect_timeout).dns_resolver(SystemResolver)
}

/// Resolves `host` for reqwest, which supplies the port.
pub fn resolve_host(host: &str) -> Resolving {
    let address = HostPort { host: host.into(), port: 0 }.to_string();
    Box::pin(async move { Ok(Box::new(lookup::resolve(&address).await?.into_iter()) as Addrs) })
}

struct SystemResolver;

impl Resolve for SystemResolver {
    fn resolve(&self, name: Name) -> Resolving {
        resolve_host(name.as_str())
    }
}

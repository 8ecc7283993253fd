//! Connects to the host in the server's address while TLS uses another name, both for SNI and for verification.

use reqwest::{
    Url,
    dns::{Addrs, Name, Resolve, Resolving},
};
use rustls_pki_types::DnsName;

use super::connection::Connection;
use crate::error::CliError;

/// Resolves every name to the addresses of one host.
pub(super) struct FixedHost(String);

impl Resolve for FixedHost {
    fn resolve(&self, _name: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move { Ok(Box::new(tokio::net::lookup_host((host, 0)).await?) as Addrs) })
    }
}

/// Returns the base URL with the TLS server name as its host, and the resolver for the real host. Returns `None` if the
/// address can be used as it is.
pub(super) fn redirect(connection: &Connection) -> Result<Option<(String, FixedHost)>, CliError> {
    let Some(name) = connection.server_name.as_deref() else { return Ok(None) };
    let Some(url) = Url::parse(&connection.address).ok().filter(|url| url.scheme() == "https") else { return Ok(None) };

    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    if name.is_empty() || name == host {
        return Ok(None);
    }

    let base = format!("https://{name}:{}", url.port().unwrap_or(443));
    // A URL can read a name such as `0x7f.0.0.0x1` as an IP address, which would bypass the resolver.
    if DnsName::try_from(name).is_err() || !Url::parse(&base).is_ok_and(|url| url.domain().is_some()) {
        let advice = "set --tls-server-name, CARRACK_TLS_SERVER_NAME or CONSUL_TLS_SERVER_NAME to a DNS name in the \
                    server's certificate, without a port";
        return Err(CliError::usage(format!("the TLS server name `{name}` is not a DNS name"), advice));
    }
    Ok(Some((base, FixedHost(host.into()))))
}

//! The flags that `carrack proxy` and `carrack envoy bootstrap` share: the inbound listener, the upstreams and the
//! agent's socket.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    str::FromStr,
};

use carrack_authority::spiffe::{DEFAULT_NAMESPACE, Name, SpiffeError};
use carrack_base::{
    address::Address,
    config::agent::{DEFAULT_SOCKET, socket_path},
};
use carrack_proxy::{ParseUpstreamError, SidecarSelector, SniRequired, Upstream, UpstreamTarget};
use clap::Args;

use crate::{
    error::CliError,
    namespace::{NamespaceSelection, ServiceArg},
    output::Output,
};

/// The standard environment variable in which SPIFFE Workload API clients look for the socket.
pub(crate) const SOCKET_VARIABLE: &str = "SPIFFE_ENDPOINT_SOCKET";

/// A sidecar proxy's inbound listener, upstreams and agent socket.
#[derive(Clone, Debug, Args)]
pub struct MeshArgs {
    /// Take the service, its ports and its upstreams from the sidecar that is registered on the agent for the
    /// application with this service ID
    #[arg(long, value_name = "ID", conflicts_with_all = ["service", "listen", "to", "upstreams"])]
    pub sidecar_for: Option<String>,
    /// Address on which to accept mTLS connections from other services
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// Address of the local application, to which the proxy forwards traffic in plaintext
    #[arg(long, value_name = "HOST:PORT", value_parser = host_with_port)]
    pub to: Option<String>,
    /// Upstream service, by name or full SPIFFE ID. The local application connects to LISTEN, and the proxy balances
    /// across REMOTE, which is HOST:PORT, a comma-separated list, or `catalog` (the default) for registered instances.
    /// `@DC/REMOTE` accepts only that datacenter and sends SNI for gateways, several of them fail over in order, and
    /// `,sni=NAME` sets the SNI. `query:NAME=LISTEN` takes the service and its datacenters from a prepared query; can
    /// be repeated
    #[arg(long = "upstream", value_name = "SERVICE=LISTEN[@REMOTE]")]
    pub upstreams: Vec<UpstreamArg>,
    /// Path of the agent's Unix socket (its listen.socket setting); default: SPIFFE_ENDPOINT_SOCKET, or else
    /// /run/carrack/agent.sock
    #[arg(long, value_name = "PATH")]
    pub socket: Option<String>,
}

/// An upstream as the user typed it, before its service is resolved to a namespace.
#[derive(Clone, Debug)]
pub struct UpstreamArg {
    /// The upstream's service name as the user typed it, or `None` for a SPIFFE ID or a prepared query.
    service: Option<ServiceArg>,
    upstream: Upstream,
}

/// An invalid `--upstream` argument.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamArgError {
    #[error(transparent)]
    Upstream(#[from] ParseUpstreamError),
    #[error(transparent)]
    Service(#[from] SpiffeError),
}

impl FromStr for UpstreamArg {
    type Err = UpstreamArgError;

    fn from_str(text: &str) -> Result<Self, UpstreamArgError> {
        let upstream: Upstream = text.parse()?;
        let typed = text.split_once('=').map_or(text, |(service, _)| service);
        let service = match upstream.target {
            UpstreamTarget::Service(_) => Some(typed.parse::<ServiceArg>()?),
            UpstreamTarget::Id(_) | UpstreamTarget::Query(_) => None,
        };
        Ok(Self { service, upstream })
    }
}

pub fn sni_error(error: SniRequired) -> CliError {
    CliError::usage(error.to_string(), "see docs/guides/gateways.md")
}

fn host_with_port(text: &str) -> Result<String, &'static str> {
    let is_valid = Address::split(text).is_host_with_port();
    is_valid.then(|| text.to_owned()).ok_or("expected HOST:PORT, such as 127.0.0.1:8080 or localhost:8080")
}

impl From<Upstream> for UpstreamArg {
    /// Wraps an upstream whose service already has its namespace.
    fn from(upstream: Upstream) -> Self {
        Self { service: None, upstream }
    }
}

impl MeshArgs {
    pub fn sidecar_selector(&self, selection: &NamespaceSelection) -> Result<Option<SidecarSelector>, CliError> {
        let Some(id) = self.sidecar_for.clone() else { return Ok(None) };
        Ok(Some(SidecarSelector { id, namespace: selection.single()?.cloned() }))
    }

    /// Returns the upstreams with canonical service names.
    pub fn resolve_upstreams(&self, selection: &NamespaceSelection) -> Result<Vec<Upstream>, CliError> {
        let resolve = |typed: &UpstreamArg| {
            let mut upstream = typed.upstream.clone();
            if let Some(service) = &typed.service {
                upstream.target = UpstreamTarget::Service(service.resolve_in(selection)?);
            }
            upstream.check_sni().map_err(sni_error)?;
            Ok(upstream)
        };
        self.upstreams.iter().map(resolve).collect()
    }

    /// Warns about suspicious addresses, and about an empty `--socket` that hides the variable.
    pub fn print_warnings(&self, environment: &BTreeMap<String, String>, output: &mut Output<'_>) {
        if let Some(warning) = self.to.as_deref().and_then(|address| Address::split(address).warning()) {
            output.warning(&format!("--to: {warning}"));
        }

        for UpstreamArg { upstream, .. } in &self.upstreams {
            // Several datacenters can share one list of addresses.
            let addresses: BTreeSet<_> = upstream.groups.iter().flat_map(|group| group.remotes.listed()).collect();
            for warning in addresses.into_iter().filter_map(|address| Address::split(address).warning()) {
                output.warning(&format!("--upstream {}: {warning}", upstream.target));
            }
        }

        if self.socket.as_deref() == Some("") && environment.get(SOCKET_VARIABLE).is_some_and(|path| !path.is_empty()) {
            output.warning(&format!("--socket is empty and overrides {SOCKET_VARIABLE}, so {DEFAULT_SOCKET} is used"));
        }
    }

    /// Prints a hint for each bare upstream name that resolves to the `default` namespace although `service` is in
    /// another namespace.
    pub fn hint_at_bare_upstreams(&self, service: &Name, selection: &NamespaceSelection, output: &mut Output<'_>) {
        let namespace = service.namespace();
        if *selection != NamespaceSelection::Unnamed || namespace == DEFAULT_NAMESPACE {
            return;
        }

        let names = self.upstreams.iter().filter_map(|typed| typed.service.as_ref());
        for name in names.filter(|name| name.namespace().is_none()) {
            output.note(&format!(
                "the upstream `{name}` resolves to default/{name}, although the local service {service} is in the \
                 namespace `{namespace}`; write {namespace}/{name} for the upstream in that namespace, or \
                 default/{name} to silence this note"
            ));
        }
    }

    /// Returns the path of the agent's socket. Also accepts SPIFFE's URI form, such as
    /// `unix:///run/carrack/agent.sock`.
    pub fn socket(&self, environment: &BTreeMap<String, String>) -> Result<PathBuf, CliError> {
        let configured =
            self.socket.as_ref().or_else(|| environment.get(SOCKET_VARIABLE)).filter(|text| !text.is_empty());
        let text = configured.map_or(DEFAULT_SOCKET, String::as_str);

        let path = socket_path(text);
        if !path.is_absolute() {
            let message = format!("the agent's socket `{text}` is not an absolute path");
            return Err(CliError::usage(
                message,
                "use an absolute path such as /run/carrack/agent.sock, or a URI such as unix:///run/carrack/agent.sock",
            ));
        }
        Ok(path.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_is_a_path_or_a_spiffe_unix_uri() {
        let arguments = |socket: Option<&str>| MeshArgs {
            sidecar_for: None,
            listen: None,
            to: None,
            upstreams: Vec::new(),
            socket: socket.map(str::to_owned),
        };
        let environment = BTreeMap::from([(SOCKET_VARIABLE.to_owned(), "unix:///srv/a.sock".to_owned())]);
        let resolve =
            |flag: Option<&str>, environment| arguments(flag).socket(environment).unwrap().display().to_string();
        let empty = BTreeMap::new();

        assert_eq!(resolve(None, &empty), DEFAULT_SOCKET);
        assert_eq!(resolve(None, &environment), "/srv/a.sock");
        assert_eq!(resolve(Some("/srv/b.sock"), &environment), "/srv/b.sock");
        assert_eq!(resolve(Some("unix:/srv/b.sock"), &environment), "/srv/b.sock");
        assert!(arguments(Some("tcp://127.0.0.1:1")).socket(&environment).is_err());
    }
}

//! `carrack proxy`: the proxy of one service.

use std::{collections::BTreeMap, io::Write, net::SocketAddr};

use carrack_authority::spiffe::Name;
use carrack_roles::proxy::ProxyOptions;
use clap::Args;

use super::{error::CliError, leaf::service_name, mesh::PlaceArgs};

/// What the proxy does.
#[derive(Clone, Debug, Args)]
pub struct ProxyArgs {
    /// Name of the service; default: the only one that the binding rules make of this program
    #[arg(long, value_name = "SERVICE", value_parser = service_name)]
    pub service: Option<Name>,
    /// Where the service is, and what it reaches.
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Address of the proxy's own /metrics
    #[arg(long, value_name = "IP:PORT")]
    pub listen_metrics: Option<SocketAddr>,
}

impl ProxyArgs {
    pub(super) fn options(&self, environment: &BTreeMap<String, String>) -> Result<ProxyOptions, CliError> {
        let inbound = match (self.place.listen, &self.place.to) {
            (Some(listen), Some(to)) => Some((listen, to.clone())),
            (None, None) if !self.place.upstreams.is_empty() => None,
            _ => {
                return Err(CliError::usage(
                    "the proxy needs both --listen and --to, or an --upstream",
                    "for example --listen 0.0.0.0:8443 --to 127.0.0.1:8080",
                ));
            }
        };
        Ok(ProxyOptions {
            service: self.service.clone(),
            inbound,
            upstreams: self.place.upstreams.clone(),
            socket: self.place.socket(environment)?,
            metrics: self.listen_metrics,
        })
    }
}

/// Says who the proxy is, once it has its leaf.
pub(super) fn announce_proxy(
    options: &ProxyOptions,
    service: &Name,
    output: &mut (dyn Write + Send),
) -> std::io::Result<()> {
    writeln!(output, "proxy of {service}")?;
    if let Some((listen, to)) = &options.inbound {
        writeln!(output, "{listen} => {to}")?;
    }
    for upstream in &options.upstreams {
        writeln!(output, "{} => {} at {}", upstream.listen, upstream.service, upstream.remote)?;
    }
    output.flush()
}

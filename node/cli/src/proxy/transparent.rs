//! The flags of `carrack proxy` for a transparent pod. The injector generates them.

use std::net::IpAddr;

use carrack_authority::transparent::{SIDECAR_GROUP, probe::PodProbe};
use carrack_base::config::networks::Networks;
use carrack_proxy::TransparentOptions;
use clap::Args;

use crate::error::CliError;

/// The flags of a transparent pod's proxy.
#[derive(Clone, Debug, Args)]
pub struct TransparentArgs {
    /// Serve the connections that `carrack redirect` intercepts in the pod with these comma-separated addresses
    #[arg(long = "transparent", value_name = "IP", value_delimiter = ',', requires_all = ["service_account", "pod_networks", "service_networks"])]
    pub addresses: Vec<IpAddr>,
    /// With --transparent: the pod's service account
    #[arg(long, value_name = "NAME", requires = "addresses")]
    pub service_account: Option<String>,
    /// With --transparent: the comma-separated networks of the cluster's pods
    #[arg(long, value_name = "CIDR", requires = "addresses")]
    pub pod_networks: Option<Networks>,
    /// With --transparent: the comma-separated networks of the cluster's ClusterIPs
    #[arg(long, value_name = "CIDR", requires = "addresses")]
    pub service_networks: Option<Networks>,
    /// With --transparent: a probe of the application to serve at /probes/N on --listen-metrics; may be repeated
    #[arg(long = "probe", value_name = "JSON", requires = "addresses", value_parser = parse_probe)]
    pub probes: Vec<PodProbe>,
}

fn parse_probe(text: &str) -> Result<PodProbe, serde_json::Error> {
    serde_json::from_str(text)
}

impl TransparentArgs {
    pub(super) fn options(&self) -> Result<Option<TransparentOptions>, CliError> {
        let Self { addresses, service_account, pod_networks, service_networks, probes } = self.clone();
        let (Some(account), Some(pod_networks), Some(service_networks)) =
            (service_account, pod_networks, service_networks)
        else {
            return Ok(None);
        };

        if rustix::process::getegid().as_raw() != SIDECAR_GROUP {
            return Err(CliError::usage(
                format!(
                    "a transparent proxy must run with group {SIDECAR_GROUP}, or its own connections would be redirected to it"
                ),
                "check for an admission policy that changes the container's runAsGroup",
            ));
        }

        Ok(Some(TransparentOptions { addresses, account, pod_networks, service_networks, probes }))
    }
}

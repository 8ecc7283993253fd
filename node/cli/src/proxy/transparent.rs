//! `carrack redirect`, and the flags of `carrack proxy` for a transparent pod. The injector generates both.

use std::{collections::BTreeMap, net::IpAddr};

use carrack_authority::transparent::{
    SIDECAR_GROUP,
    pod::{Exclusions, IpNet},
    probe::PodProbe,
};
use carrack_base::config::networks::Networks;
use carrack_proxy::TransparentOptions;
use clap::Args;

use crate::cli::{error::CliError, output::Output};

/// The injector sets this variable. The rules would block all connections to a host, so they need evidence of a pod.
const POD_VARIABLE: &str = "POD_NAMESPACE";

/// The arguments of `carrack redirect`.
#[derive(Clone, Debug, Args)]
pub struct RedirectArgs {
    /// Network to which outbound connections are intercepted; may be repeated
    #[arg(long = "network", value_name = "CIDR", required = true)]
    pub networks: Vec<IpNet>,
    /// Port of the application that bypasses the proxy; may be repeated
    #[arg(long = "exclude-inbound-port", value_name = "PORT")]
    pub inbound_ports: Vec<u16>,
    /// Destination port that bypasses the proxy; may be repeated
    #[arg(long = "exclude-outbound-port", value_name = "PORT")]
    pub outbound_ports: Vec<u16>,
    /// Destination network that bypasses the proxy; may be repeated
    #[arg(long = "exclude-outbound-network", value_name = "CIDR")]
    pub outbound_networks: Vec<IpNet>,
}

impl RedirectArgs {
    pub(crate) fn run(&self, environment: &BTreeMap<String, String>, output: &mut Output<'_>) -> Result<(), CliError> {
        if !environment.contains_key(POD_VARIABLE) {
            return Err(CliError::usage(
                format!(
                    "{POD_VARIABLE} is not set, so this is not an injected pod; the rules would block every inbound connection"
                ),
                "label a Kubernetes namespace instead; see docs/guides/transparent.md",
            ));
        }

        let exclusions = Exclusions {
            inbound_ports: self.inbound_ports.iter().copied().collect(),
            outbound_ports: self.outbound_ports.iter().copied().collect(),
            outbound_networks: self.outbound_networks.iter().copied().collect(),
        };
        carrack_proxy::redirect(&self.networks, &exclusions).map_err(CliError::Redirect)?;

        output.note("the pod's TCP connections are redirected to its proxy");
        Ok(())
    }
}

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

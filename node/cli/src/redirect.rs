//! `carrack redirect`: sends a transparent pod's connections to its proxy. The injector generates its flags.

use std::collections::BTreeMap;

use carrack_authority::transparent::pod::{Exclusions, IpNet};
use clap::Args;

use crate::{error::CliError, output::Output};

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
    pub fn run(&self, environment: &BTreeMap<String, String>, output: &mut Output<'_>) -> Result<(), CliError> {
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

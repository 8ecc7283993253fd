//! `carrack gateway`: routes mTLS connections between datacenters by their SNI.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use carrack_authority::duration;
use carrack_startup::GatewayOptions;
use clap::Args;
use serde_json::json;

use crate::cli::{
    block_on,
    error::CliError,
    output::{Format, Output, visible},
    server::run,
};

/// The arguments of `carrack gateway`.
#[derive(Clone, Debug, Args)]
pub struct GatewayArgs {
    /// Address on which to accept TLS connections from proxies and other gateways
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:8443")]
    pub listen: SocketAddr,
    /// TOML file that maps server names to addresses; reloaded when it changes, and on SIGHUP
    #[arg(long, value_name = "FILE", default_value = "/etc/carrack-gateway/routes.toml")]
    pub routes: PathBuf,
    /// Address on which to serve /metrics, /livez and /readyz
    #[arg(long, value_name = "IP:PORT")]
    pub listen_metrics: Option<SocketAddr>,
    /// How long open connections may continue after SIGTERM or SIGINT; 0s resets them immediately
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration::parse)]
    pub drain_timeout: Duration,
    /// Check and print the routes, and exit without starting
    #[arg(long)]
    pub validate: bool,
}

impl GatewayArgs {
    pub(crate) fn run(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let options =
            GatewayOptions { listen: self.listen, route_file: self.routes.clone(), metrics: self.listen_metrics };
        if !self.validate {
            return run::gateway(&options, self.drain_timeout, &mut output.writer());
        }

        let (table, _) = block_on(async { Ok(options.read_routes().await?) })?;
        table.warnings().iter().for_each(|warning| output.warning(warning));

        if output.format() == Format::Json {
            let routes = table.iter().map(|(name, addresses)| json!({ "Name": name, "Addresses": addresses }));
            return output.json(&routes.collect::<Vec<_>>());
        }

        output.line(&format!("routes: {}", table.iter().len()))?;
        for (name, addresses) in table.iter() {
            let destinations = if addresses.is_empty() { "no addresses".into() } else { addresses.join(", ") };
            output.line(&visible(&format!("{name} => {destinations}")))?;
        }
        Ok(())
    }
}

//! `carrack gateway`: routes mTLS connections between datacenters by their SNI.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use carrack_authority::text::duration;
use carrack_base::config::agent::socket_path;
use carrack_cli::{
    error::CliError,
    output::{Format, Output, visible},
    process::block_on,
};
use carrack_proxy::gateway::{Destination, GatewayRegistration};
use carrack_startup::GatewayOptions;
use clap::Args;
use serde_json::{Value, json};

use crate::cli::server::run;

/// The arguments of `carrack gateway`.
#[derive(Clone, Debug, Args)]
pub struct GatewayArgs {
    /// Address on which to accept TLS connections from proxies and other gateways
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:8443")]
    pub listen: SocketAddr,
    /// TOML file that maps server names to addresses or to the catalog; reloaded when it changes, and on SIGHUP
    #[arg(long, value_name = "FILE", default_value = "/etc/carrack-gateway/routes.toml")]
    pub routes: PathBuf,
    /// Path of the agent's Unix socket; needed only for --register and for catalog routes
    #[arg(long, value_name = "PATH", value_parser = absolute_socket_path)]
    pub socket: Option<PathBuf>,
    /// Register in the catalog as mesh-gateway, so that local proxies use this gateway to reach other datacenters
    #[arg(long, requires = "socket")]
    pub register: bool,
    /// IP address to register; default: the address of --listen unless it is a wildcard, or else the agent's
    /// advertise.address
    #[arg(long, value_name = "IP", requires = "register")]
    pub register_address: Option<IpAddr>,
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
        let options = self.options()?;
        if !self.validate {
            return run::gateway(&options, self.drain_timeout, &mut output.writer());
        }

        let (table, _) = block_on(async { options.read_routes().await.map_err(|error| CliError::other(error, None)) })?;
        table.warnings().iter().for_each(|warning| output.warning(warning));

        if output.format() == Format::Json {
            let routes = table.iter().map(|(name, destination)| route_to_json(name, destination));
            return output.json(&routes.collect::<Vec<_>>());
        }

        output.line(&format!("routes: {}", table.iter().len()))?;
        for (name, destination) in table.iter() {
            output.line(&visible(&format!("{name} => {}", describe(destination))))?;
        }
        Ok(())
    }

    fn options(&self) -> Result<GatewayOptions, CliError> {
        let registration = self.register.then(|| GatewayRegistration::new(self.listen, self.register_address));
        let registration = registration
            .transpose()
            .map_err(|error| CliError::usage(error.to_string(), "see docs/reference/gateway.md"))?;

        Ok(GatewayOptions {
            listen: self.listen,
            route_file: self.routes.clone(),
            metrics: self.listen_metrics,
            socket: self.socket.clone(),
            registration,
        })
    }
}

fn absolute_socket_path(text: &str) -> Result<PathBuf, &'static str> {
    let path = socket_path(text);
    path.is_absolute().then(|| path.into()).ok_or("expected an absolute path, such as /run/carrack/agent.sock")
}

fn route_to_json(name: &str, destination: &Destination) -> Value {
    match destination {
        Destination::Addresses(addresses) => json!({ "Name": name, "Addresses": addresses }),
        Destination::Catalog { entries, .. } => json!({ "Name": name, "Addresses": [], "CatalogNetworks": entries }),
    }
}

fn describe(destination: &Destination) -> String {
    match destination {
        Destination::Addresses(addresses) if !addresses.is_empty() => addresses.join(", "),
        Destination::Catalog { entries, .. } if !entries.is_empty() => format!("catalog, in {}", entries.join(", ")),
        _ => "no addresses".into(),
    }
}

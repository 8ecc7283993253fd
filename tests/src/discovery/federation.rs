//! Runs two federated datacenters, whose registered gateways find the local services in the catalog.

use std::{fs, net::SocketAddr, path::PathBuf};

use rustix::process::Signal;

use super::{Caller, Datacenter, Host};
use crate::{cluster::Cluster, ports::free_address, proxy::Proxy, wait};

const GATEWAY_SERVICE: &str = "mesh-gateway";

/// The primary datacenter `dc1` and the secondary `dc2`. An intention allows `api` to connect to `web`.
pub struct Federation {
    pub dc1: Site,
    pub dc2: Site,
    pub trust_domain: String,
}

impl Federation {
    /// Waits until both gateways are registered. Each agent's socket grants `services` and `mesh-gateway`.
    #[track_caller]
    pub fn form(services: &[&str]) -> Self {
        let primary = Datacenter::form();
        let secondary = Datacenter { cluster: Cluster::builder(1).secondary("dc2", &primary.cluster).form() };
        let trust_domain = primary.run("ca roots --field TrustDomain").trim().to_owned();

        let [to_dc1, to_dc2] = ["dc1", "dc2"].map(|datacenter| DatacenterRoute {
            wildcard: format!("*.{datacenter}.internal.{trust_domain}"),
            gateway: free_address(),
        });
        let dc1 = Site::start(primary, services, &to_dc1, &to_dc2);
        let dc2 = Site::start(secondary, services, &to_dc2, &to_dc1);

        for site in [&dc1, &dc2] {
            site.datacenter.wait_for_health(GATEWAY_SERVICE, &["passing"]);
        }
        Self { dc1, dc2, trust_domain }
    }
}

/// A datacenter with one server, one agent and one gateway.
pub struct Site {
    pub gateway: Gateway,
    pub host: Host,
    pub datacenter: Datacenter,
}

impl Site {
    #[track_caller]
    fn start(datacenter: Datacenter, services: &[&str], local: &DatacenterRoute, remote: &DatacenterRoute) -> Self {
        let host = datacenter.add_host("n1", &[services, &[GATEWAY_SERVICE]].concat());

        let path = host.directory.path().join("routes.toml");
        let routes = RouteFile { path, local: local.clone(), remote: remote.clone() };
        routes.write("127.0.0.0/8");

        let socket = host.socket.display().to_string();
        let process = Proxy::start_gateway(local.gateway, &routes.path, &["--socket", &socket, "--register"]);
        Self { gateway: Gateway { process, address: local.gateway, routes }, host, datacenter }
    }

    /// Starts a proxy for `service` with `--upstream {upstream}=LISTEN{suffix}`.
    #[track_caller]
    pub fn start_caller(&self, service: &str, upstream: &str, suffix: &str) -> Caller {
        let address = free_address();
        Caller { proxy: self.host.start_proxy(service, &format!("--upstream {upstream}={address}{suffix}")), address }
    }
}

/// A gateway with a catalog route for its own datacenter, and a static route to the other gateway.
pub struct Gateway {
    pub process: Proxy,
    pub address: SocketAddr,
    routes: RouteFile,
}

impl Gateway {
    /// Replaces the network of the catalog route, and waits for the reload.
    #[track_caller]
    pub fn set_network(&self, network: &str) {
        let count_reloads = || self.process.log().matches("reloaded the route file").count();
        let before = count_reloads();

        self.routes.write(network);
        self.process.signal(Signal::HUP);
        wait::until("the gateway to reload", || wait::holds(count_reloads() > before, || self.process.log()));
    }
}

/// The server names of a datacenter, and the address of its gateway.
#[derive(Clone)]
struct DatacenterRoute {
    wildcard: String,
    gateway: SocketAddr,
}

struct RouteFile {
    path: PathBuf,
    local: DatacenterRoute,
    remote: DatacenterRoute,
}

impl RouteFile {
    fn write(&self, network: &str) {
        let local = format!("'{}' = {{ catalog = ['{network}'] }}", self.local.wildcard);
        let remote = format!("'{}' = ['{}']", self.remote.wildcard, self.remote.gateway);
        fs::write(&self.path, format!("[routes]\n{local}\n{remote}\n")).expect("failed to write the routes");
    }
}

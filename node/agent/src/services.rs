//! The services that programs register through Consul's HTTP routes or define in files, and their health checks.
//!
//! A registration is one service and its optional sidecar. It has one file in the data directory and one lease in the
//! [`Registry`]. A change is written to the file before it takes effect, so a restart restores the reported state. A
//! change of health, or one that only takes an instance out of service, also takes effect if that write fails.

mod changes;
pub mod definitions;
mod deleted_namespaces;
mod error;
mod fair_limit;
mod files;
mod listing;
mod maintenance;
mod monitor;
mod node_address;
mod parse;
mod probe;
mod record;
pub mod request;
mod resolver;
mod saving;
mod sidecar;
mod table;
mod thresholds;
mod ttl_expiries;

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use carrack_base::{config::networks::Networks, log, network::Network, open_files::OpenFileLimit};
use carrack_ports::error_chain::format_chain;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

pub use self::{
    changes::Registrant, error::ServiceError, files::RegistrationFiles, saving::Durability, sidecar::SidecarError,
};
use self::{fair_limit::FairLimit, probe::Prober, table::Table};
use crate::{
    catalog::Registry,
    state_cache::{CatalogRevision, StateCache},
};

/// How long a registration waits for the agent's first connection to a server.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// The addresses that checks may reach, besides loopback and the local address of the server connection.
#[derive(Default)]
pub struct CheckTargets {
    pub advertise_address: Option<IpAddr>,
    pub networks: Networks,
}

/// The registrations of one agent, from HTTP requests and from definition files.
pub struct Services {
    registry: Registry,
    state_cache: Arc<StateCache>,
    files: RegistrationFiles,
    network: Arc<dyn Network>,
    prober: Prober,
    table: Mutex<Table>,
    /// Its one permit is needed to write a file or to change a definition.
    writer: FairLimit,
    checks_changed: Notify,
    file_outdated: Notify,
    ttl_restarted: Notify,
    maintenance_outdated: Notify,
    reload_requested: Notify,
    /// Whether the agent has received a heartbeat since it started.
    has_connected: AtomicBool,
}

impl Services {
    /// Restores the stored registrations into `registry`. A file that cannot be restored is logged and left in place.
    pub fn restore(
        files: RegistrationFiles,
        registry: Registry,
        state_cache: Arc<StateCache>,
        network: Arc<dyn Network>,
        targets: CheckTargets,
        open_files: OpenFileLimit,
    ) -> Self {
        let services = Self {
            table: Mutex::new(restore_table(&files, &registry)),
            prober: Prober::new(network.clone(), state_cache.clone(), targets, open_files),
            network,
            registry,
            state_cache,
            files,
            writer: FairLimit::exclusive(),
            checks_changed: Notify::new(),
            file_outdated: Notify::new(),
            ttl_restarted: Notify::new(),
            maintenance_outdated: Notify::new(),
            reload_requested: Notify::new(),
            has_connected: AtomicBool::new(false),
        };

        services.restore_ttl_expiries();
        services.restore_maintenance();
        services
    }

    /// Runs the checks, retries failed writes and applies namespace deletions, until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        // Before its first connection, the agent can neither authenticate a TTL update nor recognize its own address.
        self.wait_for_heartbeat().await;
        self.has_connected.store(true, Ordering::Relaxed);

        tokio::join!(
            self.run_checks(),
            self.verify_listeners(),
            self.repair_files(),
            self.repair_maintenance_file(),
            self.save_ttl_expiries(),
            self.watch_deleted_namespaces()
        );
    }

    /// Waits until the agent knows its own address, which checks may reach. A later outage does not block.
    async fn require_first_connection(&self) -> Result<(), ServiceError> {
        if self.has_connected.load(Ordering::Relaxed) {
            return Ok(());
        }
        timeout(FIRST_HEARTBEAT_TIMEOUT, self.wait_for_heartbeat()).await.map_err(|_| ServiceError::NeverConnected)
    }

    async fn wait_for_heartbeat(&self) {
        self.wait_for_catalog(|catalog| *catalog != CatalogRevision::Unknown).await;
    }

    async fn wait_for_catalog(&self, condition: impl FnMut(&CatalogRevision) -> bool) {
        self.state_cache.catalog_revision().wait_for(condition).await.expect("the state cache holds the sender");
    }
}

fn restore_table(files: &RegistrationFiles, registry: &Registry) -> Table {
    let stored = files.list().inspect_err(|error| {
        log::error!(%error, "cannot list the stored service registrations; fix the data directory, and restart the agent");
    });
    let mut table = Table::new(registry.clone(), stored.as_ref().ok().cloned());

    for file in stored.into_iter().flatten() {
        let record = files.read(file).map_err(|error| format_chain(&error));
        let restored = record.and_then(|record| table.restore(file, record).map_err(|error| error.to_string()));

        if let Err(error) = restored {
            let path = files.path(file);
            log::error!(path = %path.display(), error, "cannot restore a service registration; register the service \
                again, and delete the file");
        }
    }
    table
}

#[cfg(test)]
mod tests;

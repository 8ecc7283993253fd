//! The facts about the server connection that the agent needs to report its instances.

use std::net::IpAddr;

use carrack_authority::id::Revision;
use tokio::sync::watch;

use super::StateCache;

/// The state of the catalog, according to the connected server's latest heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogRevision {
    /// No server is connected.
    Unknown,
    Known {
        /// The revision at which this node's stored instances last changed, or zero if it has none.
        node: Revision,
        /// The revision of the server's state when it sent the heartbeat.
        as_of: Revision,
    },
}

impl StateCache {
    /// Subscribes to the catalog revision. A heartbeat that repeats the current value does not wake the receiver.
    pub fn catalog_revision(&self) -> watch::Receiver<CatalogRevision> {
        self.catalog_revision.subscribe()
    }

    /// Returns the local IP address of the last connection to a server.
    pub fn local_address(&self) -> Option<IpAddr> {
        *self.local_address.lock()
    }

    pub(crate) fn record_local_address(&self, address: IpAddr) {
        *self.local_address.lock() = Some(address.to_canonical());
    }

    /// Records a heartbeat or a disconnection. Heartbeats also pace the retries of failed catalog subscriptions.
    pub(crate) fn record_catalog_revision(&self, revision: CatalogRevision) {
        self.catalog_revision.send_if_modified(|current| std::mem::replace(current, revision) != revision);

        match revision {
            CatalogRevision::Unknown => self.topics.lock().catalog.reset_subscriptions(),
            CatalogRevision::Known { .. } => self.topics.lock().catalog.retry_failed(),
        }
    }
}

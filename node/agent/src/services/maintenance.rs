//! Drains the whole node, or an instance that is registered through the socket, and stores that for the next start.
//!
//! As for any other instance, enabling maintenance takes effect even if the write fails, and disabling it does not.

use std::{collections::BTreeSet, io};

use carrack_authority::{catalog::InstanceKey, id::FeatureLevel, spiffe::Name};
use carrack_base::{log, log_limiter::LogLimiter};
use carrack_proto::stored::{self, Kind, Schema};
use tokio::time::{sleep, timeout};

use super::{
    Durability, Registrant, ServiceError, Services,
    fair_limit::Permit,
    parse::{NOTES_BYTES_MAX, check_size},
    saving::{STATUS_WRITE_TIMEOUT, WRITE_RETRY_DELAY, WRITER_TIMEOUT},
};
use crate::catalog::maintenance::{InstanceMaintenance, Maintenance};

const FILE_NAME: &str = "maintenance";
/// More than twice the size of a full table.
const FILE_BYTES_MAX: u64 = 4 << 20;

impl Services {
    /// Enables maintenance for every current and future instance of this agent, or disables it if there is no reason.
    /// The caller checks `node:write`.
    pub async fn set_node_maintenance(&self, reason: Option<&str>) -> Result<Durability, ServiceError> {
        check_size("reason", reason.map_or(0, str::len), NOTES_BYTES_MAX)?;
        let change = |maintenance: &mut Maintenance| maintenance.node = reason.map(Into::into);

        let durability = match reason {
            Some(_) => self.start_maintenance(None, change).await,
            None => self.end_maintenance(None, change).await?,
        };
        log::info!(reason, "node maintenance is {}", if reason.is_some() { "enabled" } else { "disabled" });
        Ok(durability)
    }

    /// Like [`Self::set_maintenance`], for an ID that no stored registration has.
    pub(super) async fn set_socket_maintenance(
        &self,
        registrant: &Registrant,
        id: &str,
        reason: Option<&str>,
    ) -> Result<Durability, ServiceError> {
        let key = InstanceKey { namespace: registrant.namespace.clone(), id: id.into() };
        let instances = self.registry.instances();
        let definitions = || instances.iter().map(|local| &local.instance.definition);

        let service = match definitions().find(|definition| definition.key() == key) {
            Some(definition) => {
                registrant.authorize_definition(definition)?;
                definition.service.clone()
            }
            // The proxy of a drained instance may be stopped.
            None => {
                let entry = self.registry.maintenance().instances.remove(&key);
                let service = entry.ok_or_else(|| ServiceError::UnknownInstance(id.into()))?.service;
                if !registrant.permissions.authorizer.service_write(&service) {
                    return Err(ServiceError::WriteDenied(service));
                }
                service
            }
        };

        let Some(reason) = reason else {
            return self.end_maintenance(Some(&service), |maintenance| drop(maintenance.instances.remove(&key))).await;
        };

        let registered = BTreeSet::from_iter(definitions().map(|definition| definition.key()));
        let entry = InstanceMaintenance { service: service.clone(), reason: reason.into() };
        let change = |maintenance: &mut Maintenance| maintenance.insert(key, entry, |key| registered.contains(key));
        Ok(self.start_maintenance(Some(&service), change).await)
    }

    /// `tenant` is the service whose share of the disk the write uses, or `None` for the node.
    async fn start_maintenance(&self, tenant: Option<&Name>, change: impl FnOnce(&mut Maintenance)) -> Durability {
        self.registry.change_maintenance(change);

        // The repair task covers a failed or cancelled write, and logs its error.
        self.maintenance_outdated.notify_one();
        match timeout(STATUS_WRITE_TIMEOUT, self.save_maintenance(tenant)).await {
            Ok(Ok(())) => Durability::Saved,
            Ok(Err(_)) | Err(_) => Durability::Unsaved,
        }
    }

    async fn end_maintenance(
        &self,
        tenant: Option<&Name>,
        change: impl Fn(&mut Maintenance),
    ) -> Result<Durability, ServiceError> {
        let end = async {
            let writer = self.acquire_maintenance_writer(tenant).await;
            let mut changed = self.registry.maintenance();
            change(&mut changed);

            // The file may differ from the registry after a failure, or after a concurrent change.
            self.maintenance_outdated.notify_one();
            self.write_maintenance(&writer, &changed).await.map_err(ServiceError::Storage)?;

            self.registry.change_maintenance(&change);
            Ok(Durability::Saved)
        };
        timeout(WRITER_TIMEOUT, end).await.map_err(|_| ServiceError::Busy)?
    }

    pub(super) fn restore_maintenance(&self) {
        let stored = match self.files.read_bytes(FILE_NAME, FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            result => result.and_then(|bytes| stored::decode(Kind::AgentMaintenance, &bytes).map_err(io::Error::other)),
        };

        match stored {
            Ok(stored) => self.registry.change_maintenance(|maintenance| *maintenance = stored),
            Err(error) => {
                log::error!(file = FILE_NAME, %error, "cannot restore the maintenance of this node and of its \
                proxies, so they are in service; enable it again if they must stay drained")
            }
        }
    }

    /// Rewrites the file after each change, until the future is dropped.
    pub(super) async fn repair_maintenance_file(&self) {
        let log_limiter = LogLimiter::default();
        loop {
            self.maintenance_outdated.notified().await;

            while let Err(error) = self.save_maintenance(None).await {
                if let Some(suppressed) = log_limiter.admit("write") {
                    log::warn!(%error, suppressed, "cannot save the maintenance for the next start; retrying");
                }
                sleep(WRITE_RETRY_DELAY).await;
            }
        }
    }

    async fn save_maintenance(&self, tenant: Option<&Name>) -> io::Result<()> {
        let writer = self.acquire_maintenance_writer(tenant).await;
        self.write_maintenance(&writer, &self.registry.maintenance()).await
    }

    async fn acquire_maintenance_writer(&self, tenant: Option<&Name>) -> Permit {
        match tenant {
            Some(service) => self.writer.acquire(service).await,
            None => self.writer.acquire_for_agent().await,
        }
    }

    async fn write_maintenance(&self, _writer: &Permit, maintenance: &Maintenance) -> io::Result<()> {
        let bytes = stored::encode(Kind::AgentMaintenance, Schema::for_level(FeatureLevel::OLDEST), maintenance);
        self.files.write_bytes(FILE_NAME.into(), Some(bytes.map_err(io::Error::other)?)).await
    }
}

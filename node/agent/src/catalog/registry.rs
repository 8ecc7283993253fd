//! The interface through which the agent's APIs register instances and observe their state.

use std::{borrow::Cow, collections::BTreeMap, net::SocketAddr};

use carrack_authority::{
    catalog::{CheckOutputs, Definition, INSTANCES_PER_AGENT_MAX, Instance, InstanceKey, InvalidInstance},
    spiffe::Name,
};
use tokio::sync::watch;
use uuid::Uuid;

use super::{
    maintenance::Maintenance,
    store::{AGENT_INSTANCES_PER_NAMESPACE_MAX, AGENT_INSTANCES_PER_SERVICE_MAX, LeaseId, Store},
};

/// An instance, with the details that its agent knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalInstance {
    pub instance: Instance,
    /// The latest output of each check, by check ID.
    pub outputs: BTreeMap<String, String>,
}

impl LocalInstance {
    /// Returns the part of the outputs that the catalog stores.
    pub(super) fn failure_outputs(&self) -> CheckOutputs {
        CheckOutputs::new(&self.instance, |_, check| self.outputs.get(&check.id))
    }
}

impl From<Instance> for LocalInstance {
    fn from(instance: Instance) -> Self {
        Self { instance, outputs: BTreeMap::new() }
    }
}

/// The reason why the agent refuses a registration.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    #[error(transparent)]
    Invalid(#[from] InvalidInstance),
    #[error(
        "the instance ID {0} belongs to a service on which the token lacks service:write; use another ID, or \
         deregister that instance"
    )]
    IdInUse(InstanceKey),
    #[error("this agent has reached its limit of {INSTANCES_PER_AGENT_MAX} instances; deregister unused instances")]
    AgentFull,
    #[error(
        "the namespace {0} has reached its limit of {AGENT_INSTANCES_PER_NAMESPACE_MAX} instances on this agent; \
         deregister unused instances"
    )]
    NamespaceFull(Name),
    #[error(
        "the service {0} and its proxies have reached their limit of {AGENT_INSTANCES_PER_SERVICE_MAX} instances on \
         this agent; deregister unused instances"
    )]
    ServiceFull(Name),
    #[error("the agent is shutting down; register again after it has restarted")]
    Closed,
}

/// The reason why the servers have not stored an instance. The agent keeps trying.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReportError {
    #[error("the agent is not connected to a server, and will report the registration when it reconnects")]
    Disconnected,
    #[error("the agent cannot determine its own IP address; start it with --advertise-address")]
    NoAddress,
    #[error(
        "the instance does not accept connections on its registered address {0}, although it does on loopback; listen \
         on that address, or register another one"
    )]
    UnusableAddress(SocketAddr),
    #[error("the agent cannot report the registration to its server: {0}")]
    Failed(String),
    #[error("the servers refused the instance {key}: {reason}")]
    Refused { key: InstanceKey, reason: String },
}

/// The progress of a lease's instances towards the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseState {
    Pending,
    /// The servers have stored every definition. A later change of health may still be on its way.
    Stored,
    Retrying(ReportError),
    /// A newer lease has this key. The older lease takes effect again if it outlasts the newer one.
    Superseded(InstanceKey),
    /// The agent is shutting down.
    Closed,
}

/// The instances of one agent. Clones share their contents.
#[derive(Clone, Default)]
pub struct Registry {
    pub(super) store: watch::Sender<Store>,
}

impl Registry {
    /// Creates a lease without instances.
    pub fn lease(&self) -> Lease {
        let id = self.modify(Store::next_lease_id);
        Lease { registry: self.clone(), id }
    }

    /// Returns the instances that the agent reports, sorted by key.
    pub fn instances(&self) -> Vec<LocalInstance> {
        self.store.borrow().instances().map(Cow::into_owned).collect()
    }

    /// Like [`Self::instances`], but returns only those for which `condition` holds.
    pub(crate) fn select(&self, condition: impl Fn(&Instance) -> bool) -> Vec<LocalInstance> {
        self.store.borrow().instances().filter(|local| condition(&local.instance)).map(Cow::into_owned).collect()
    }

    pub(crate) fn maintenance(&self) -> Maintenance {
        self.store.borrow().maintenance().clone()
    }

    pub(crate) fn change_maintenance(&self, change: impl FnOnce(&mut Maintenance)) {
        self.modify(|store| store.change_maintenance(change));
    }

    /// Replaces the set of instances that do not accept connections on their registered addresses.
    pub(crate) fn set_unusable_addresses(&self, addresses: BTreeMap<InstanceKey, SocketAddr>) {
        self.modify(|store| store.set_unusable_addresses(addresses));
    }

    /// Returns a future that completes once the contents may have changed since this call.
    pub fn changed(&self) -> impl Future<Output = ()> {
        let mut receiver = self.store.subscribe();
        async move {
            // The channel cannot close, because `self` holds its sender.
            let _ = receiver.changed().await;
        }
    }

    /// Freezes the contents, so that the leases that a shutdown drops are not reported as deregistrations.
    pub fn close(&self) {
        self.modify(Store::close);
    }

    /// Waits until `condition` holds.
    pub(super) async fn wait_for(&self, condition: impl FnMut(&Store) -> bool) {
        // The channel cannot close, because `self` holds its sender.
        let _ = self.store.subscribe().wait_for(condition).await;
    }

    pub(super) fn modify<T>(&self, change: impl FnOnce(&mut Store) -> T) -> T {
        let mut result = None;
        self.store.send_modify(|store| result = Some(change(store)));
        result.expect("send_modify calls its closure")
    }
}

/// One registrant's instances. Dropping the lease deregisters them.
#[must_use]
pub struct Lease {
    registry: Registry,
    id: LeaseId,
}

impl Lease {
    /// Replaces the lease's instances atomically. An error leaves them unchanged.
    ///
    /// The caller checks that the token with this `secret` may register the instances, and the server checks it again.
    /// `may_replace` decides whether the token may supersede another lease's instance with the same key.
    pub fn set(
        &self,
        instances: Vec<LocalInstance>,
        secret: Uuid,
        may_replace: impl Fn(&Definition) -> bool,
    ) -> Result<(), RegisterError> {
        instances.iter().try_for_each(|local| local.instance.validate())?;

        let by_key = instances.into_iter().map(|local| (local.instance.definition.key(), local)).collect();
        self.registry.modify(|store| store.set(self.id, by_key, secret, &may_replace))
    }

    /// Checks that the agent currently has room for `instances`, in place of the lease's own.
    pub(crate) fn check_limits(&self, instances: Vec<LocalInstance>) -> Result<(), RegisterError> {
        let by_key = instances.into_iter().map(|local| (local.instance.definition.key(), local)).collect();
        self.registry.store.borrow().check_limits(self.id, &by_key)
    }

    pub fn state(&self) -> LeaseState {
        self.registry.store.borrow().lease_state(self.id)
    }

    /// Waits until the state differs from `known`. This method is cancel safe.
    pub async fn wait_for_change(&self, known: &LeaseState) {
        self.registry.wait_for(|store| store.lease_state(self.id) != *known).await;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.registry.modify(|store| store.release(self.id));
    }
}

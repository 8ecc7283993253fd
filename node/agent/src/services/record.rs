//! The stored form of a registration. Fields are encoded by position, so a change needs a new schema version.
//! `files` stores the skipped fields after the record.
//!
//! These types do not implement `Debug`, because they contain a token and the credentials of HTTP checks.

use std::{collections::BTreeSet, iter, time::Duration};

use carrack_authority::{
    catalog::{Check, CheckKind, CheckStatus, Definition, Instance, InvalidInstance},
    spiffe::Name,
};
use carrack_client::catalog::ServiceProxy;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use uuid::Uuid;

use super::thresholds::Thresholds;

pub(super) use crate::catalog::maintenance::MAINTENANCE_PREFIX;
use crate::catalog::maintenance::service_check;

/// The name of a sidecar's default check, as in Consul.
pub(super) const SIDECAR_CHECK_NAME: &str = "Connect Sidecar Listening";
/// The port of a sidecar, and of its default check, until the agent assigns one.
pub(super) const UNASSIGNED_PORT: u16 = 0;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The secret of the token that registered the service.
    pub(super) secret: Uuid,
    pub(super) service: InstanceRecord,
    pub(super) sidecar: Option<InstanceRecord>,
    /// The names of the files that define the service and its checks. Empty after a request over HTTP.
    #[serde(skip)]
    pub(super) files: BTreeSet<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InstanceRecord {
    pub(super) definition: Definition,
    /// Stored as JSON, because its `Config` has no schema.
    #[serde(serialize_with = "serialize_proxy", deserialize_with = "deserialize_proxy")]
    pub(super) proxy: ServiceProxy,
    pub(super) checks: Vec<CheckRecord>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CheckRecord {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) notes: String,
    pub(super) method: CheckMethod,
    pub(super) deregister_after: Option<Duration>,
    /// Whether the check was registered separately from its service.
    pub(super) is_separate: bool,
    /// An alias does not use this field.
    pub(super) status: CheckStatus,
    #[serde(skip)]
    pub(super) options: CheckOptions,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CheckOptions {
    pub(super) thresholds: Thresholds,
    /// Replaces the target's host in the TLS handshake.
    pub(super) server_name: Option<String>,
    pub(super) follows_redirects: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum CheckMethod {
    Ttl(Duration),
    Probe { probe: Probe, interval: Duration, timeout: Duration },
    Alias,
    Maintenance,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Probe {
    Tcp { host: String, port: u16 },
    Http { url: String, headers: Vec<(String, String)>, skips_verification: bool },
    Grpc { host: String, port: u16, service: String, uses_tls: bool, skips_verification: bool },
}

impl Record {
    /// Returns the service whose share of the agent's resources this registration uses.
    pub(super) fn tenant(&self) -> &Name {
        let definition = &self.service.definition;
        definition.mesh_service().unwrap_or(&definition.service)
    }

    pub(super) fn instances(&self) -> impl Iterator<Item = &InstanceRecord> {
        iter::once(&self.service).chain(&self.sidecar)
    }

    pub(super) fn instances_mut(&mut self) -> impl Iterator<Item = &mut InstanceRecord> {
        iter::once(&mut self.service).chain(&mut self.sidecar)
    }

    pub(super) fn checks(&self) -> impl Iterator<Item = &CheckRecord> {
        self.instances().flat_map(|instance| &instance.checks)
    }

    pub(super) fn check(&self, id: &str) -> Option<&CheckRecord> {
        self.checks().find(|check| check.id == id)
    }

    /// Returns whether `check` is the default check of a sidecar without an address. Its stored target is 127.0.0.1,
    /// because the node's address can change.
    pub(super) fn is_check_of_node_address(&self, check: &CheckRecord) -> bool {
        let Some(InstanceRecord { definition, checks, .. }) = &self.sidecar else { return false };
        let CheckMethod::Probe { probe: Probe::Tcp { host, port }, .. } = &check.method else { return false };

        let is_default = check.name == SIDECAR_CHECK_NAME && checks.first().is_some_and(|first| first.id == check.id);
        is_default && definition.address.is_none() && host == "127.0.0.1" && *port == definition.port
    }

    pub(super) fn with_status(mut self, check_id: &str, status: CheckStatus) -> Self {
        let checks = self.instances_mut().flat_map(|instance| &mut instance.checks);
        checks.filter(|check| check.id == check_id).for_each(|check| check.status = status);
        self
    }

    /// Removes an instance. A sidecar is removed with its service.
    pub(super) fn without(self, id: &str) -> Option<Self> {
        (*self.service.definition.id != *id).then_some(Self { sidecar: None, ..self })
    }

    /// Returns the instances in the catalog's form.
    pub(super) fn to_instances(&self) -> Vec<Instance> {
        let service_status = self.service.checks.iter().map(|check| check.status).max();
        self.instances().map(|instance| instance.to_instance(service_status.unwrap_or(CheckStatus::Passing))).collect()
    }

    /// Validates each instance as if it were in maintenance, so that the size limit never prevents maintenance.
    pub(super) fn validate(&self) -> Result<(), InvalidInstance> {
        self.instances().cloned().try_for_each(|mut instance| {
            instance.set_maintenance(Some(""));
            instance.to_instance(CheckStatus::Critical).validate()
        })
    }

    /// Keeps maintenance, and optionally the separately registered checks, of the registration that this one replaces.
    pub(super) fn inherit_checks(&mut self, former: &Self, keeps_separate: bool) {
        for (instance, former) in self.pair_with(former) {
            for check in &former.checks {
                let is_kept = check.method == CheckMethod::Maintenance || (keeps_separate && check.is_separate);
                if is_kept && instance.checks.iter().all(|other| other.id != check.id) {
                    instance.checks.push(check.clone());
                }
            }
        }
    }

    /// Keeps the statuses of existing checks, so that a repeated registration does not interrupt traffic.
    pub(super) fn inherit_statuses(&mut self, former: &Self) {
        for (instance, former) in self.pair_with(former) {
            for check in &mut instance.checks {
                let existing = former.checks.iter().find(|other| other.id == check.id && other.kind() == check.kind());
                check.status = existing.map_or(check.status, |existing| existing.status);
            }
        }
    }

    /// Pairs each instance with its former version, if that has the same ID and service.
    fn pair_with<'a>(&mut self, former: &'a Self) -> impl Iterator<Item = (&mut InstanceRecord, &'a InstanceRecord)> {
        self.instances_mut().zip(former.instances()).filter(|(new, old)| {
            new.definition.id == old.definition.id && new.definition.service == old.definition.service
        })
    }
}

impl InstanceRecord {
    pub(super) fn assign_port(&mut self, assigned: u16) {
        self.definition.port = assigned;

        for check in &mut self.checks {
            if let CheckMethod::Probe { probe: Probe::Tcp { port, .. }, .. } = &mut check.method
                && *port == UNASSIGNED_PORT
            {
                *port = assigned;
            }
        }
    }

    /// Adds a check, or replaces the one with the same ID.
    pub(super) fn put_check(&mut self, check: CheckRecord) {
        match self.checks.iter_mut().find(|existing| existing.id == check.id) {
            Some(existing) => *existing = check,
            None => self.checks.push(check),
        }
    }

    /// Enables maintenance, or disables it if there is no reason.
    pub(super) fn set_maintenance(&mut self, reason: Option<&str>) {
        let Check { id, name, .. } = service_check(&self.definition.id);

        if let Some(reason) = reason {
            let check = CheckRecord::new(id, name, CheckMethod::Maintenance);
            self.put_check(CheckRecord { notes: reason.into(), ..check });
        } else {
            self.checks.retain(|check| check.id != id);
        }
    }

    fn to_instance(&self, alias_status: CheckStatus) -> Instance {
        let checks = self.checks.iter().map(|check| Check {
            id: check.id.clone(),
            name: check.name.clone(),
            kind: check.kind(),
            status: if check.method == CheckMethod::Alias { alias_status } else { check.status },
        });
        Instance { definition: self.definition.clone(), checks: checks.collect() }
    }
}

impl CheckRecord {
    pub(super) fn new(id: String, name: String, method: CheckMethod) -> Self {
        let status = CheckStatus::Critical;
        Self {
            id,
            name,
            notes: String::new(),
            method,
            deregister_after: None,
            is_separate: false,
            status,
            options: CheckOptions::default(),
        }
    }

    pub(super) const fn kind(&self) -> CheckKind {
        match self.method {
            CheckMethod::Ttl(_) => CheckKind::Ttl,
            CheckMethod::Probe { probe: Probe::Tcp { .. }, .. } => CheckKind::Tcp,
            CheckMethod::Probe { probe: Probe::Http { .. }, .. } => CheckKind::Http,
            CheckMethod::Probe { probe: Probe::Grpc { .. }, .. } => CheckKind::Grpc,
            CheckMethod::Alias => CheckKind::Alias,
            CheckMethod::Maintenance => CheckKind::Maintenance,
        }
    }
}

fn serialize_proxy<S: Serializer>(proxy: &ServiceProxy, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&serde_json::to_string(proxy).map_err(ser::Error::custom)?)
}

fn deserialize_proxy<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ServiceProxy, D::Error> {
    serde_json::from_str(&String::deserialize(deserializer)?).map_err(de::Error::custom)
}

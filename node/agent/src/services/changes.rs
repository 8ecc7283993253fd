//! The requests that change registrations, and the permissions that they need.

use std::sync::Arc;

use carrack_authority::{
    catalog::{CheckKind, Definition, InstanceKey},
    spiffe::Name,
};
use carrack_proto::convert::agent::TokenPermissions;
use futures::future::try_join_all;
use uuid::Uuid;

use super::{
    Durability, ServiceError, Services,
    files::FileId,
    parse::{NOTES_BYTES_MAX, check_size, parse_registration, parse_separate_check, parse_status},
    record::{InstanceRecord, Record, UNASSIGNED_PORT},
    request::{CheckOwner, CheckRequest, CheckUpdate, ServiceRequest},
    table::{ASSIGNED_PORTS, CheckHandle, Selector, Table},
};

/// The authenticated sender of a request.
pub struct Registrant {
    pub secret: Uuid,
    pub permissions: Arc<TokenPermissions>,
    /// The namespace in which the request's names and IDs apply.
    pub namespace: Name,
}

impl Registrant {
    fn authorize(&self, instance: &InstanceRecord) -> Result<(), ServiceError> {
        self.authorize_definition(&instance.definition)
    }

    pub(super) fn authorize_definition(&self, definition: &Definition) -> Result<(), ServiceError> {
        let permitted = definition.check_permission(&self.permissions.authorizer);
        permitted.map_err(|service| ServiceError::WriteDenied(service.clone()))
    }

    /// Finds the registration of an instance that the registrant may change.
    fn find<'a>(&self, table: &'a Table, selector: Selector<'_>) -> Result<(FileId, &'a Record), ServiceError> {
        let namespace = self.namespace.as_str();
        let found = table.find(namespace, selector);
        let (file, record, instance) = found.ok_or_else(|| table.explain_missing(namespace, selector))?;

        self.authorize(instance)?;
        Ok((file, record))
    }
}

impl Services {
    /// Registers a service and its sidecar, or replaces the registration with the same ID. `replaces_checks` also
    /// removes the checks that were registered separately.
    pub async fn register(
        &self,
        registrant: &Registrant,
        request: ServiceRequest,
        replaces_checks: bool,
    ) -> Result<(), ServiceError> {
        let may_check = |address| self.prober.allows(address);
        let record = parse_registration(request, &registrant.namespace, registrant.secret, may_check)?;
        self.admit(registrant, &record).await?;

        let defined_checks: Vec<_> = record.checks().cloned().collect();
        let file = self.install(registrant, record, replaces_checks).await?;

        // As in Consul, a program can renew its TTL checks by repeating their registration.
        defined_checks.iter().for_each(|check| self.restart_ttl(file, check));
        Ok(())
    }

    /// Checks the permissions for a registration, and the targets of its checks.
    pub(super) async fn admit(&self, registrant: &Registrant, record: &Record) -> Result<(), ServiceError> {
        record.instances().try_for_each(|instance| registrant.authorize(instance))?;
        self.require_first_connection().await?;

        let lookups: Vec<_> = record.checks().map(|check| self.prober.check_target(record.tenant(), check)).collect();
        try_join_all(lookups).await.map(drop)
    }

    /// Stores and applies an admitted registration, and returns its file.
    pub(super) async fn install(
        &self,
        registrant: &Registrant,
        mut record: Record,
        replaces_checks: bool,
    ) -> Result<FileId, ServiceError> {
        let writer = self.acquire_writer(record.tenant()).await?;
        if self.is_namespace_deleted(&registrant.namespace) {
            return Err(ServiceError::invalid("Namespace", "the namespace is deleted; use another one"));
        }

        let file = complete_record(&self.table.lock(), registrant, &mut record, replaces_checks)?;
        self.commit(&writer, file, Some(record)).await?;
        Ok(file)
    }

    /// Removes an instance, with its checks and its sidecar.
    pub async fn deregister(&self, registrant: &Registrant, id: &str) -> Result<Durability, ServiceError> {
        self.withdraw_instance(registrant, id, |record| record.without(id)).await
    }

    /// Enables maintenance for an instance, or disables it if there is no reason.
    pub async fn set_maintenance(
        &self,
        registrant: &Registrant,
        id: &str,
        reason: Option<&str>,
    ) -> Result<Durability, ServiceError> {
        check_size("reason", reason.map_or(0, str::len), NOTES_BYTES_MAX)?;
        let selector = Selector::InstanceId(id);
        if self.table.lock().find(registrant.namespace.as_str(), selector).is_none() {
            return self.set_socket_maintenance(registrant, id, reason).await;
        }

        let change = |instance: &mut InstanceRecord| instance.set_maintenance(reason);
        if reason.is_some() {
            return self.withdraw_instance(registrant, id, |record| Some(with_change(record, selector, change))).await;
        }
        self.change_instance(registrant, selector, change).await?;

        // A proxy with `--register` may have had this ID before.
        let key = InstanceKey { namespace: registrant.namespace.clone(), id: id.into() };
        if self.registry.maintenance().instances.contains_key(&key) {
            return self.set_socket_maintenance(registrant, id, None).await;
        }
        Ok(Durability::Saved)
    }

    /// Adds a check to an instance, or replaces its check with the same ID.
    pub async fn register_check(
        &self,
        registrant: &Registrant,
        owner: CheckOwner,
        request: CheckRequest,
    ) -> Result<(), ServiceError> {
        let missing = || ServiceError::invalid("ServiceID", "carrack has no node checks; set it to an instance's ID");
        let id = owner.service_id.ok_or_else(missing)?;
        let check = parse_separate_check(request)?;

        let selector = Selector::InstanceId(&id);
        let tenant = self.find_tenant(registrant, selector)?;
        self.prober.check_target(&tenant, &check).await?;

        let file = self.change_instance(registrant, selector, |instance| instance.put_check(check.clone())).await?;
        self.restart_ttl(file, &check);
        Ok(())
    }

    pub async fn deregister_check(&self, registrant: &Registrant, id: &str) -> Result<(), ServiceError> {
        let remove = |instance: &mut InstanceRecord| instance.checks.retain(|check| check.id != id);
        self.change_instance(registrant, Selector::CheckId(id), remove).await.map(drop)
    }

    /// Sets the status of a TTL check, and restarts its TTL.
    pub async fn update_check(
        &self,
        registrant: &Registrant,
        id: &str,
        update: CheckUpdate,
    ) -> Result<(), ServiceError> {
        let handle = self.find_ttl_check(registrant, id)?;
        self.record_result(&handle, parse_status(&update.status)?, &update.output).await?;

        self.restart_ttl(handle.file, &handle.check);
        Ok(())
    }

    fn find_ttl_check(&self, registrant: &Registrant, id: &str) -> Result<CheckHandle, ServiceError> {
        let table = self.table.lock();
        let (file, _) = registrant.find(&table, Selector::CheckId(id))?;
        table.handle(file, id).filter(|handle| handle.check.kind() == CheckKind::Ttl).ok_or(ServiceError::NotTtl)
    }

    fn find_tenant(&self, registrant: &Registrant, selector: Selector<'_>) -> Result<Name, ServiceError> {
        registrant.find(&self.table.lock(), selector).map(|(_, record)| record.tenant().clone())
    }

    /// Returns the file of the changed registration.
    async fn change_instance(
        &self,
        registrant: &Registrant,
        selector: Selector<'_>,
        change: impl FnOnce(&mut InstanceRecord),
    ) -> Result<FileId, ServiceError> {
        let tenant = self.find_tenant(registrant, selector)?;
        let writer = self.acquire_writer(&tenant).await?;

        // The registration may have been replaced during the wait.
        let (file, record) =
            registrant.find(&self.table.lock(), selector).map(|(file, record)| (file, record.clone()))?;
        self.commit(&writer, file, Some(with_change(record, selector, change))).await?;
        Ok(file)
    }

    async fn withdraw_instance(
        &self,
        registrant: &Registrant,
        id: &str,
        change: impl Fn(Record) -> Option<Record>,
    ) -> Result<Durability, ServiceError> {
        let selector = Selector::InstanceId(id);
        let tenant = self.find_tenant(registrant, selector)?;

        let plan =
            |table: &Table| registrant.find(table, selector).map(|(file, record)| (file, change(record.clone())));
        self.withdraw(&tenant, plan).await
    }
}

fn with_change(mut record: Record, selector: Selector<'_>, change: impl FnOnce(&mut InstanceRecord)) -> Record {
    if let Some(instance) = record.instances_mut().find(|instance| selector.matches(instance)) {
        change(instance);
    }
    record
}

/// Adds the parts of a registration that depend on existing ones, and returns its file.
fn complete_record(
    table: &Table,
    registrant: &Registrant,
    record: &mut Record,
    replaces_checks: bool,
) -> Result<FileId, ServiceError> {
    let id = &record.service.definition.id;
    let existing = table.find(registrant.namespace.as_str(), Selector::InstanceId(id));
    let existing = existing.filter(|(_, former, _)| former.service.definition.id == *id);

    let mut former_port = None;
    if let Some((_, former, _)) = existing {
        former.instances().try_for_each(|instance| registrant.authorize(instance))?;
        record.inherit_checks(former, !replaces_checks);
        former_port = former.sidecar.as_ref().map(|sidecar| sidecar.definition.port);
    }

    // As in Consul, a file keeps only a port that may have been assigned, so removing a wrong `port` takes effect.
    if !record.files.is_empty() {
        former_port = former_port.filter(|port| ASSIGNED_PORTS.contains(port));
    }

    if let Some(sidecar) = record.sidecar.as_mut().filter(|sidecar| sidecar.definition.port == UNASSIGNED_PORT) {
        let service_port = record.service.definition.port;
        sidecar.assign_port(former_port.map_or_else(|| table.unused_sidecar_port(service_port), Ok)?);
    }

    existing.map_or_else(|| table.unused_file(), |(file, ..)| Ok(file))
}

//! Orders the changes of an import, tries each on a copy of the state, and records the results in the report.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{
    Rejection, State,
    access::{
        acl::{
            annotations::{AclObjectId, AnnotatedObject},
            policy::DESCRIPTION_BYTES_MAX,
        },
        import::{ImportChange, ImportKey},
    },
    spiffe::DEFAULT_NAMESPACE,
    time::Timestamp,
};
use carrack_base::json_body::{self, BodyError};
use carrack_client::import::{Finding, ImportCounts, ImportReport};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    audit::objects,
    consul::{ConsulExport, MESH_GATEWAYS, UNREAD_CATALOG, text},
    context::ServerContext,
    keys::TokenSecretKeys,
    service::ServiceError,
};

pub(super) const NAMESPACE: &str = "namespace";
pub(super) const POLICY: &str = "policy";
pub(super) const ROLE: &str = "role";
pub(super) const TOKEN: &str = "token";
pub(super) const AUTH_METHOD: &str = "auth method";
pub(super) const BINDING_RULE: &str = "binding rule";
pub(super) const INTENTION: &str = "intention";

/// The fields that change with every write.
const BOOKKEEPING_FIELDS: [&str; 6] = ["Hash", "CreateIndex", "ModifyIndex", "CreateTime", "CreatedAt", "UpdatedAt"];

/// The reason why an object is not imported.
pub(super) enum Refusal {
    /// The import continues without the object, which can only reduce access.
    Skip(String),
    /// The import must not run.
    Conflict(String),
    /// The object has a field that carrack does not know. See [`Planner::without_unknown_fields`].
    UnknownField { name: String, message: String },
}

impl Refusal {
    /// Turns a skip into a conflict if the object can restrict access.
    pub(super) fn stop_if(self, can_restrict: bool) -> Self {
        match self {
            Self::Skip(reason) if can_restrict => {
                Self::Conflict(format!("{reason}; skipping it could widen access, so change or remove it in Consul"))
            }
            refusal => refusal,
        }
    }
}

impl From<ServiceError> for Refusal {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::Internal(_) => Self::Conflict(error.to_string()),
            ServiceError::Body(BodyError::UnknownField { name, message }) => Self::UnknownField { name, message },
            _ => Self::Skip(error.to_string()),
        }
    }
}

pub(super) struct Planner<'a> {
    pub(super) context: &'a ServerContext,
    pub(super) keys: &'a TokenSecretKeys,
    pub(super) export: &'a ConsulExport,
    /// The state before the import.
    pub(super) current: &'a State,
    /// The state after the changes that are planned so far.
    pub(super) state: State,
    /// The IDs of Consul's policies and roles.
    pub(super) linkable: BTreeSet<&'a str>,
    /// The destinations of Consul's intentions that have uppercase letters.
    pub(super) mixed_case_destinations: BTreeSet<&'a str>,
    /// The objects that the import writes or keeps.
    pub(super) kept: BTreeSet<ImportKey>,
    /// For each kind and unknown field, the first object that has the field and the number of such objects.
    pub(super) unknown_fields: BTreeMap<(&'static str, String), (String, u64)>,
    pub(super) report: ImportReport,
    pub(super) changes: Vec<ImportChange>,
}

impl<'a> Planner<'a> {
    pub(super) fn plan(
        context: &'a ServerContext,
        keys: &'a TokenSecretKeys,
        current: &'a State,
        export: &'a ConsulExport,
    ) -> Result<(ImportReport, Vec<ImportChange>), ServiceError> {
        let linkable = export.policies.iter().chain(&export.roles).map(|object| text(object, "ID")).collect();
        let legacy = export.legacy_intentions.iter().map(|intention| text(intention, "DestinationName"));
        let destinations = export.service_intentions.iter().map(|entry| text(entry, "Name")).chain(legacy);
        let mixed_case_destinations = destinations.filter(|name| name.contains(char::is_uppercase)).collect();

        let mut planner = Self {
            context,
            keys,
            export,
            current,
            state: current.clone(),
            linkable,
            mixed_case_destinations,
            kept: BTreeSet::new(),
            unknown_fields: BTreeMap::new(),
            report: ImportReport::default(),
            changes: Vec::new(),
        };
        planner.check_settings();

        // Deleted tokens go first, because a new token can reuse a secret.
        let accessors =
            BTreeSet::from_iter(export.tokens.iter().map(|token| text(token, "AccessorID").to_ascii_lowercase()));
        planner.delete_where(
            |key| matches!(key, ImportKey::Acl(AclObjectId::Token(id)) if !accessors.contains(&id.to_string())),
        )?;

        if current.cluster().primary().is_none() {
            planner.policies_roles_and_namespaces();
            planner.intentions();
        } else {
            planner.warn(
                "this is a secondary datacenter, so only local tokens, auth methods and binding rules are imported",
            );
        }
        planner.logins();
        planner.tokens()?;

        planner.report_unknown_fields();
        planner.delete_obsolete()?;
        Ok((planner.report, planner.changes))
    }

    fn check_settings(&mut self) {
        let export = self.export;
        let imported = self.current.access().migration().map_or(0, |migration| migration.consul_index);
        if export.from_snapshot && export.index < imported {
            let reason =
                format!("index {imported} is already imported, so this could undo deletions; save a new snapshot");
            self.report.conflicts.push(Finding::new("snapshot", &format!("at index {}", export.index), reason));
        }
        if export.trust_domain.is_none()
            && self.current.access().migration().is_some_and(|migration| !migration.roots.is_empty())
        {
            let reason = "the last import had one, so this is a different Consul cluster; check --snapshot and --from";
            self.report.conflicts.push(Finding::new("source", "without a service mesh", reason));
        }

        if export.allows_requests {
            self.lose(
                "setting",
                "acl.default_policy",
                "Consul allows the requests that no ACL rule matches, but carrack denies them",
            );
        }
        let finding = |reason| Finding::new("setting", "default_intention_policy", reason);
        match (export.allows_connections, self.context.settings.default_policy.action().is_allow()) {
            (false, true) => self.report.conflicts.push(finding(
                "Consul denies the connections that no intention matches, but this server allows them; set it to \
                 deny on every carrack server",
            )),
            (true, false) => self.report.losses.push(finding(
                "Consul allows the connections that no intention matches, but this server denies them; add \
                 intentions, or set it to allow on every carrack server, before you move a service",
            )),
            _ => {}
        }

        if self.current.access().migration().is_some_and(|migration| migration.finished_at.is_some()) {
            self.warn("this import restarts the finished migration, so run `carrack import finish` again afterwards");
        }
        if export.from_client_agent {
            self.warn("the default policies are those of a Consul client agent; check that its servers have the same");
        }
        if export.datacenter.is_none() {
            self.warn("the snapshot does not name its datacenter; check that this datacenter has the same name");
        }
        if !export.from_snapshot {
            self.warn("carrack has no catalog, key/value store, admin partitions or other config entries, so they are not read");
        }

        for (kind, count) in &export.unsupported {
            if kind == MESH_GATEWAYS {
                self.warn(format!(
                    "Consul has mesh gateways ({count}), which are not imported: name the datacenter in each upstream \
                     that uses them, and replace them with `carrack gateway` before you stop Consul; see \
                     docs/guides/gateways.md"
                ));
            } else if kind == UNREAD_CATALOG {
                self.warn("Consul's service catalog could not be read; check whether Consul has gateways");
            } else {
                self.lose("unsupported", kind, format!("{count} skipped, because carrack has no equivalent"));
            }
        }
    }

    pub(super) fn warn(&mut self, text: impl Into<String>) {
        self.report.warnings.push(text.into());
    }

    pub(super) fn lose(&mut self, kind: &str, name: &str, reason: impl ToString) {
        self.report.losses.push(Finding::new(kind, name, reason));
    }

    pub(super) fn counts(&mut self, kind: &str) -> &mut ImportCounts {
        self.report.counts.entry(kind.into()).or_default()
    }

    pub(super) fn refuse(&mut self, kind: &str, name: &str, refusal: Refusal) {
        self.counts(kind).skip += 1;
        match refusal {
            Refusal::Skip(reason) => self.lose(kind, name, format!("skipped: {reason}")),
            Refusal::Conflict(reason) | Refusal::UnknownField { message: reason, .. } => {
                self.report.conflicts.push(Finding::new(kind, name, reason));
            }
        }
    }

    /// Imports ACL objects of one kind with `import`, which receives each object without its empty fields.
    pub(super) fn each(
        &mut self,
        kind: &'static str,
        objects: impl IntoIterator<Item = &'a Value>,
        mut import: impl FnMut(&mut Self, Value) -> Result<(), Refusal>,
    ) {
        for original in objects {
            let name = label(original);
            let mut object = without_empty_fields(original);
            let description = text(original, "Description");
            if description.len() > DESCRIPTION_BYTES_MAX {
                object["Description"] = description[..description.floor_char_boundary(DESCRIPTION_BYTES_MAX)].into();
                self.lose(kind, &name, format!("its description is shortened to {DESCRIPTION_BYTES_MAX} bytes"));
            }

            if !is_default(&object, "Partition") {
                self.refuse(kind, &name, Refusal::Skip("carrack has no admin partitions".into()));
            } else if let Err(refusal) = self.without_unknown_fields(kind, &name, object, &mut import) {
                self.refuse(kind, &name, refusal);
            }
        }
    }

    pub(super) fn put_acl(&mut self, object: AnnotatedObject) -> Result<(), Refusal> {
        self.put(ImportKey::Acl(object.object.id()), ImportChange::Put(Arc::new(object)))
    }

    /// Plans a write. An existing object that was not imported is adopted if it is equal, and is a conflict otherwise.
    pub(super) fn put(&mut self, key: ImportKey, change: ImportChange) -> Result<(), Refusal> {
        let exists = describe(&self.state, &key).is_some();
        let is_tracked = self.current.access().import_status(&key).is_some();
        let next = self.state.preview_import(&change).map_err(|rejection| match rejection {
            Rejection::AlreadyExists { .. } => {
                Refusal::Conflict(format!("{rejection}; rename or delete it in carrack"))
            }
            Rejection::LimitReached { .. } => Refusal::Conflict(rejection.to_string()),
            _ => Refusal::Skip(rejection.to_string()),
        })?;

        let differs = !self.state.differences(&next).is_empty();
        if exists && differs && !is_tracked {
            return Err(Refusal::Conflict(
                "carrack has a different version that was not imported; delete it, or make both equal".into(),
            ));
        }
        let differs = differs
            || matches!(&key, ImportKey::Acl(id) if self.state.access().acl().annotations(id) != next.access().acl().annotations(id));

        let (kind, name) = describe(&next, &key).ok_or_else(|| Refusal::Skip("it has expired".into()))?;
        match (exists, differs) {
            (false, _) => {
                self.counts(kind).create += 1;
                let restored =
                    is_tracked.then(|| Finding::new(kind, &name, "created again, because Consul still has it"));
                self.report.changes.extend(restored);
            }
            (true, false) => self.counts(kind).unchanged += 1,
            (true, true) => {
                self.counts(kind).update += 1;
                self.report.changes.push(Finding::update(kind, &name, changed_fields(kind, &self.state, &next)));
            }
        }

        if differs || !is_tracked {
            self.changes.push(change);
            self.state = next;
        }
        self.kept.insert(key);
        Ok(())
    }
}

/// Returns the names of the fields that one write changes, from the same view of the object as the audit log has.
fn changed_fields(kind: &str, before: &State, after: &State) -> Vec<String> {
    let updates = before.differences(after).into_iter().filter_map(|(old, new)| {
        Some([objects::describe(&old?, before)?.value, objects::describe(&new?, after)?.value])
    });

    let mut fields = BTreeSet::new();
    for [old, new] in updates {
        fields.extend(differing_keys(&old["Config"], &new["Config"]).map(|name| format!("Config.{name}")));
        let names = differing_keys(&old, &new).filter(|name| *name != "Config" && !BOOKKEEPING_FIELDS.contains(name));
        fields.extend(names.map(str::to_owned));
    }

    if fields.is_empty() {
        fields.insert(match kind {
            TOKEN | AUTH_METHOD => "a stored secret or the notation of a field".into(),
            _ => "the notation of a field".into(),
        });
    }
    fields.into_iter().collect()
}

fn differing_keys<'v>(old: &'v Value, new: &'v Value) -> impl Iterator<Item = &'v str> {
    let names = [old, new].into_iter().filter_map(Value::as_object).flat_map(|object| object.keys());
    names.filter(move |name| old[name] != new[name]).map(String::as_str)
}

/// Returns the kind and name of an object, or `None` if `state` does not have it.
pub(super) fn describe(state: &State, key: &ImportKey) -> Option<(&'static str, String)> {
    let id = match key {
        ImportKey::Acl(id) => id,
        ImportKey::Intention(key) => {
            return state
                .access()
                .intentions()
                .find_by_key(*key)
                .map(|intention| (INTENTION, format!("{} => {}", intention.source, intention.destination)));
        }
    };

    Some(match id {
        AclObjectId::Token(id) => (TOKEN, state.access().acl().token(*id, Timestamp::EPOCH)?.accessor.to_string()),
        AclObjectId::Policy(id) => (POLICY, state.access().acl().policy(*id)?.name.clone()),
        AclObjectId::Role(id) => match state.access().acl().role(*id)? {
            role if role.of_namespace.is_some() => (NAMESPACE, role.namespace().into()),
            role => (ROLE, role.name.clone()),
        },
        AclObjectId::AuthMethod(name) => (AUTH_METHOD, state.access().logins().method(name)?.name.to_string()),
        AclObjectId::BindingRule(id) => (BINDING_RULE, state.access().logins().rule(id)?.id.to_string()),
    })
}

/// Returns the name of a Consul object for the report.
pub(super) fn label(object: &Value) -> String {
    let mut names = ["AccessorID", "Name", "ID"].into_iter().map(|field| text(object, field));
    let name = names.find(|name| !name.is_empty()).unwrap_or("without an ID");
    if is_default(object, "Namespace") { name.into() } else { format!("{}/{name}", text(object, "Namespace")) }
}

/// Returns whether a namespace or partition field is absent or `default`.
pub(super) fn is_default(object: &Value, field: &str) -> bool {
    matches!(text(object, field), "" | DEFAULT_NAMESPACE)
}

/// Returns whether a field has Go's zero value.
pub(super) fn is_empty(value: &Value) -> bool {
    value.is_null() || value == "" || value == 0 || value == false || value.as_array().is_some_and(Vec::is_empty)
}

/// Removes the fields that have Go's zero value. The parsers then reject an unknown field only if it is in use.
pub(super) fn without_empty_fields(object: &Value) -> Value {
    let fields = object.as_object().into_iter().flatten().filter(|(_, value)| !is_empty(value));
    Value::Object(fields.map(|(name, value)| (name.clone(), value.clone())).collect())
}

pub(super) fn remove(object: &mut Value, field: &str) -> Option<Value> {
    object.as_object_mut()?.remove(field)
}

/// Decodes a Consul object as the request that would create it.
pub(super) fn request<T: DeserializeOwned>(object: &Value) -> Result<T, ServiceError> {
    Ok(json_body::from_value("", object.clone())?)
}

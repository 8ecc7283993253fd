//! Imports policies, roles and namespaces, and converts the links that roles, namespaces and tokens have.

use carrack_authority::{
    access::{
        acl::{
            Policy, PolicyId, Role, RoleId,
            annotations::{AclObject, AclObjectId},
            rules::{NamePattern, Resource, Scope},
        },
        import::ImportKey,
    },
    spiffe::Name,
};
use carrack_base::identifiers::parse_uuid;
use carrack_client::acl::{NODE_TEMPLATE, SERVICE_TEMPLATE};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    partitions,
    planner::{NAMESPACE, POLICY, Planner, ROLE, Refusal, is_default, label, request},
};
use crate::{
    consul::{list, snapshot::INCOMPLETE, text},
    service::{
        acl::{
            namespaces::{NamespaceDraft, new_record},
            policies::PolicyDraft,
            roles::RoleDraft,
        },
        random_uuid,
    },
};

pub(super) fn id(object: &Value, field: &str) -> Result<Uuid, Refusal> {
    parse_uuid(text(object, field)).ok_or_else(|| Refusal::Skip(format!("its {field} is not a UUID")))
}

fn is_built_in(policy: &Value) -> bool {
    id(policy, "ID").is_ok_and(|id| [PolicyId::GLOBAL_MANAGEMENT, PolicyId::GLOBAL_READ_ONLY].contains(&PolicyId(id)))
}

/// Returns whether HCL or JSON rules have a value such as `"Write"`. Consul accepts it for a service, but implies
/// `intentions = "read"` only from the lowercase spelling.
fn has_uppercase_grant(source: &str) -> bool {
    source.split('"').zip(source.split('"').skip(1)).any(|(before, value)| {
        before.trim_end().ends_with(['=', ':'])
            && ["read", "write"].iter().any(|level| value != *level && value.eq_ignore_ascii_case(level))
    })
}

impl Planner<'_> {
    /// Imports the objects in `default` first, because other namespaces link them as their ACL defaults.
    pub(super) fn policies_roles_and_namespaces(&mut self) {
        let export = self.export;
        for in_default in [true, false] {
            let is_due = |object: &&Value| is_default(object, "Namespace") == in_default;
            self.each(
                POLICY,
                export.policies.iter().filter(is_due).filter(|policy| !is_built_in(policy)),
                |planner, policy| {
                    let can_deny = text(&policy, "Rules").to_ascii_lowercase().contains("deny");
                    planner.policy(policy).map_err(|refusal| refusal.stop_if(can_deny))
                },
            );

            self.each(ROLE, export.roles.iter().filter(is_due), Self::role);
            if in_default {
                let live = export.namespaces.iter().filter(|namespace| text(namespace, "DeletedAt").is_empty());
                self.each(NAMESPACE, live, |planner, namespace| {
                    planner.namespace(namespace).map_err(|refusal| refusal.stop_if(true))
                });
            }
        }
    }

    fn policy(&mut self, mut object: Value) -> Result<(), Refusal> {
        // Only Consul Enterprise stores a namespace with each policy. Community Edition ignores Enterprise rules.
        let is_enterprise = !text(&object, "Namespace").is_empty();
        if let Some(rules) = partitions::flatten(text(&object, "Rules")).filter(|_| is_enterprise) {
            object["Rules"] = rules.map_err(|error| Refusal::Skip(error.to_string()))?.into();
            let reason = "it is rewritten to its rules for the `default` partition, without an `operator` or `keyring` grant \
                 from inside a `partition` block";
            self.lose(POLICY, &label(&object), reason);
        }

        let PolicyDraft { policy, form, warnings, ignores_partition, .. } =
            PolicyDraft::new(request(&object)?, || Ok(Name::default_namespace()))?;
        if is_enterprise && ignores_partition {
            return Err(Refusal::Skip("it has a `partition` block inside another block".into()));
        }

        let is_ignored_by_consul = policy.rules.iter().any(|rule| {
            let is_namespaced = rule.resource == Resource::Namespace || matches!(rule.scope, Scope::In { .. });
            rule.resource == Resource::Audit || (is_namespaced && !is_enterprise)
        });
        if is_ignored_by_consul {
            let reason = "it has `namespace` or `audit` rules, which this Consul ignores but carrack would apply; remove them in Consul";
            return Err(Refusal::Conflict(reason.into()));
        }
        if policy.rules.iter().any(|rule| rule.resource == Resource::Service) && has_uppercase_grant(&policy.source) {
            let reason = "it spells `read` or `write` with uppercase letters, which can grant less in Consul than in \
                 carrack; use lowercase in Consul";
            return Err(Refusal::Conflict(reason.into()));
        }

        warnings.iter().for_each(|warning| self.warn(format!("policy {}: {warning}", policy.name)));
        self.warn_about_letter_case(&policy);
        self.put_acl(AclObject::Policy(Policy { id: PolicyId(id(&object, "ID")?), ..policy }).annotated(form))
    }

    /// Reports the rules that cover more in carrack, whose rules for intentions ignore the case of service names.
    fn warn_about_letter_case(&mut self, policy: &Policy) {
        for rule in policy.rules.iter().filter(|rule| rule.resource == Resource::Intention) {
            let (name, is_prefix) = match &rule.scope {
                Scope::Exact(name) | Scope::In { names: NamePattern::Exact(name), .. } => (name, false),
                Scope::Prefix(name) | Scope::In { names: NamePattern::Prefix(name), .. } => (name, true),
                Scope::All => continue,
            };

            let covers =
                |rule: &str, service: &str| if is_prefix { service.starts_with(rule) } else { service == rule };
            let lowercase = name.to_ascii_lowercase();
            let destinations = self.mixed_case_destinations.iter().copied();
            let mut others = destinations.chain([lowercase.as_str()]);
            if let Some(other) =
                others.find(|service| !covers(name, service) && covers(&lowercase, &service.to_ascii_lowercase()))
            {
                self.warn(format!(
                    "policy {}: in carrack, its rule `{}` for the intentions of `{name}` also covers `{other}`, because \
                     it ignores the case of service names",
                    policy.name, rule.access
                ));
            }
        }
    }

    fn role(&mut self, mut object: Value) -> Result<(), Refusal> {
        self.convert_links(&mut object, "Policies")?;
        self.convert_templates(ROLE, &mut object);

        let id = RoleId(id(&object, "ID")?);
        let draft = RoleDraft::new(request(&object)?)?;
        let form = draft.form.clone();
        let namespace = draft.namespace.clone().unwrap_or_else(Name::default_namespace);
        let role = draft.into_role(&self.state, &namespace, &[], |role| Role { id, ..role })?;
        self.put_acl(AclObject::Role(role).annotated(form))
    }

    fn namespace(&mut self, mut object: Value) -> Result<(), Refusal> {
        const DEFAULTS: [&str; 2] = ["PolicyDefaults", "RoleDefaults"];
        if object[INCOMPLETE] == true {
            return Err(Refusal::Conflict("its settings cannot be read from a snapshot; add --from URL".into()));
        }

        if is_default(&object, "Name") {
            if DEFAULTS.iter().any(|field| !list(&object["ACLs"], field).is_empty()) {
                self.lose(
                    NAMESPACE,
                    &label(&object),
                    "its tokens lose its ACL defaults, which `default` cannot have in carrack",
                );
            }
            return Ok(());
        }

        DEFAULTS.iter().try_for_each(|field| self.convert_links(&mut object["ACLs"], field))?;

        let draft = NamespaceDraft::new(request(&object)?)?;
        let name = text(&object, "Name").to_ascii_lowercase();
        let form = draft.form.clone();
        let id =
            self.state.access().namespace(&name).map_or_else(|| RoleId(random_uuid(self.context)), |stored| stored.id);
        let record = draft.into_role(&self.state, new_record(id, &name))?;
        self.put_acl(AclObject::Role(record).annotated(form))
    }

    /// Returns whether carrack will have the policy or role with the ID of `object`.
    pub(super) fn is_available(&self, object: &Value) -> bool {
        let Ok(id) = id(object, "ID") else { return false };
        let is_kept = |id: AclObjectId| match self.current.cluster().primary() {
            Some(_) => self.state.access().acl_object_revision(&id).is_some(),
            None => self.kept.contains(&ImportKey::Acl(id)),
        };
        is_built_in(object) || is_kept(AclObjectId::Policy(PolicyId(id))) || is_kept(AclObjectId::Role(RoleId(id)))
    }

    /// Drops the links to objects that Consul has deleted. Fails for a link to a skipped object, because even a `read`
    /// rule can restrict what another policy grants.
    pub(super) fn convert_links(&self, object: &mut Value, field: &str) -> Result<(), Refusal> {
        let Some(Value::Array(links)) = object.get_mut(field) else { return Ok(()) };
        links.retain(|link| is_built_in(link) || self.linkable.contains(text(link, "ID")));

        match links.iter().find(|link| !self.is_available(link)) {
            Some(link) => Err(Refusal::Skip(format!("it links `{}`, which is not imported", label(link)))),
            None => Ok(()),
        }
    }

    /// Drops or narrows the templated policies that carrack does not support. No template restricts access.
    pub(super) fn convert_templates(&mut self, kind: &str, object: &mut Value) {
        let name = label(object);
        let datacenter = self.context.identity.datacenter.as_str();
        let Some(Value::Array(templates)) = object.get_mut("TemplatedPolicies") else { return };

        templates.retain_mut(|template| match text(template, "TemplateName") {
            NODE_TEMPLATE if list(template, "Datacenters").is_empty() => {
                self.lose(kind, &name, format!("its templated policy `{NODE_TEMPLATE}` is limited to {datacenter}"));
                template["Datacenters"] = json!([datacenter]);
                true
            }
            NODE_TEMPLATE | SERVICE_TEMPLATE => true,
            other => {
                self.lose(
                    kind,
                    &name,
                    format!("it loses the unsupported templated policy `{other}`; link an equivalent policy"),
                );
                false
            }
        });
    }
}

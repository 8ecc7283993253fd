//! Imports auth methods and binding rules.

use carrack_authority::{
    acl::annotations::{AclObject, AclObjectId},
    import::ImportKey,
    login::KUBERNETES,
    spiffe::Name,
};
use carrack_daemon::consul::text;
use serde_json::Value;

use super::{
    acl::id,
    planner::{AUTH_METHOD, BINDING_RULE, Planner, Refusal, is_default, without_empty_fields},
};
use crate::http::login::{auth_methods::MethodDraft, binding_rules::RuleDraft};

impl Planner<'_> {
    pub(super) fn logins(&mut self) {
        let export = self.export;
        self.each(AUTH_METHOD, &export.auth_methods, Self::auth_method);
        let skipped = [("policy", &export.policies), ("role", &export.roles)].map(|(kind, objects)| {
            let skipped = objects.iter().filter(|object| is_default(object, "Partition") && !self.is_available(object));
            (kind, Vec::from_iter(skipped.map(|object| text(object, "Name"))))
        });
        self.each(BINDING_RULE, &export.binding_rules, |planner, rule| {
            planner.imported_method(&rule, is_default(&rule, "Namespace"))?;
            // A login gets the grants of all matching rules, so a missing policy or role can lift a restriction.
            let skipped = skipped.iter().find(|(kind, _)| rule["BindType"] == *kind).map(|(_, names)| names.as_slice());
            planner
                .binding_rule(&rule, skipped.unwrap_or_default())
                .map_err(|refusal| refusal.stop_if(skipped.is_some()))
        });
    }

    fn auth_method(&mut self, mut object: Value) -> Result<(), Refusal> {
        if !is_default(&object, "Namespace") {
            return Err(Refusal::Skip("carrack has auth methods only in the `default` namespace".into()));
        }
        if object["Type"] == KUBERNETES {
            // Consul always lets this annotation replace the name of a service account.
            object["Config"] = without_empty_fields(&object["Config"]);
            object["Config"]["AllowServiceNameAnnotation"] = true.into();
        }
        let draft = MethodDraft::read(object.to_string().as_bytes(), None)?;
        let form = draft.form.clone();
        self.put_acl(AclObject::AuthMethod(draft.build(self.context, &self.state)?).annotated(form))
    }

    fn binding_rule(&mut self, object: &Value, skipped: &[&str]) -> Result<(), Refusal> {
        let bound = text(object, "BindName").to_ascii_lowercase();
        let can_bind =
            |name: String| bound.split_once("${").map_or(name == bound, |(prefix, _)| name.starts_with(prefix));
        if let Some(name) = skipped.iter().find(|name| can_bind(name.to_ascii_lowercase())) {
            return Err(Refusal::Skip(format!("it can bind `{name}`, which is not imported")));
        }
        let draft = RuleDraft::read(object.to_string().as_bytes())?;
        let form = draft.form.clone();
        self.put_acl(AclObject::BindingRule(draft.into_rule(&self.state, id(object, "ID")?)?).annotated(form))
    }

    /// Returns the `AuthMethod` of a token or binding rule, if that method is imported.
    pub(super) fn imported_method(&self, object: &Value, is_in_default: bool) -> Result<Name, Refusal> {
        let name = text(object, "AuthMethod");
        let is_kept =
            |name: &Name| is_in_default && self.kept.contains(&ImportKey::Acl(AclObjectId::AuthMethod(name.clone())));
        let found = Name::parse("auth method", name).ok().filter(is_kept);
        found.ok_or_else(|| Refusal::Skip(format!("its auth method `{name}` is not imported")))
    }
}

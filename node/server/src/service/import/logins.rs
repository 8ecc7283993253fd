//! Imports auth methods and binding rules.

use std::collections::BTreeSet;

use carrack_authority::{
    access::{
        acl::annotations::{AclObject, AclObjectId},
        import::ImportKey,
        login::{KUBERNETES, OIDC},
    },
    spiffe::Name,
};
use serde_json::{Value, json};

use super::{
    acl::id,
    planner::{AUTH_METHOD, BINDING_RULE, Planner, Refusal, is_default, request, without_empty_fields},
};
use crate::{
    consul::text,
    service::{
        address_warnings,
        login::{
            auth_methods::{MethodDraft, read_config},
            binding_rules::RuleDraft,
        },
        pattern_warnings,
    },
};

/// The settings of a `kubernetes` auth method that Consul does not have, except `Timeout`, whose stored form differs.
const CARRACK_KUBERNETES_SETTINGS: [&str; 5] =
    ["BoundAudiences", "AllowServiceNameAnnotation", "PublishServerCATo", "SignerName", "NodeAgentAccounts"];

impl Planner<'_> {
    pub(super) fn logins(&mut self) {
        let export = self.export;
        self.each(AUTH_METHOD, &export.auth_methods, Self::auth_method);
        self.keep_missing_methods();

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

        if object["Type"] == OIDC {
            let reason = "auth methods of Type `oidc` are not imported; register carrack with the provider, and create \
                the method as in docs/guides/sign-in.md";
            return Err(Refusal::Skip(reason.into()));
        }

        let stored = Name::parse("auth method", text(&object, "Name")).ok();
        let stored = stored
            .and_then(|name| self.current.access().logins().method(&name))
            .filter(|method| object["Type"] == *method.kind);
        if object["Type"] == KUBERNETES {
            object["Config"] = self.kubernetes_config(&object, stored.map(|method| read_config(method)).transpose()?);
        }

        let is_plain_http = |field: &&str| text(&object["Config"], field).starts_with("http://");
        let draft = request(&object).and_then(|request| MethodDraft::new(request, None)).map_err(|error| {
            match (Refusal::from(error), ["JWKSURL", "OIDCDiscoveryURL"].into_iter().find(is_plain_http)) {
                (Refusal::Skip(reason), Some(field)) => Refusal::Skip(format!(
                    "{reason}. In Consul, change {field} to an https:// URL, or replace it with the keys in \
                     JWTValidationPubKeys, and import again"
                )),
                (refusal, _) => refusal,
            }
        })?;

        let form = draft.form.clone();
        let mut method = draft.build(&self.context.login, &self.state)?;
        if let Some(stored) = stored {
            // Only Consul Enterprise has namespace rules, and it stores a namespace with each method.
            if text(&object, "Namespace").is_empty() && method.namespace_rules.is_empty() {
                method.namespace_rules.clone_from(&stored.namespace_rules);
            }
            method.max_token_ttl = method.max_token_ttl.or(stored.max_token_ttl);
        }

        let address_warning = address_warnings::for_auth_method(&method).map(|warning| warning.message);
        for warning in pattern_warnings::for_auth_method(&method).into_iter().chain(address_warning) {
            self.warn(format!("auth method {}: {warning}", method.name));
        }

        self.put_acl(AclObject::AuthMethod(method).annotated(form))
    }

    /// Returns Consul's settings of a `kubernetes` method, with the stored settings that only carrack has.
    fn kubernetes_config(&mut self, object: &Value, stored: Option<Value>) -> Value {
        let name = text(object, "Name");
        let mut config = without_empty_fields(&object["Config"]);
        let Some(stored) = stored else {
            // Consul always lets this annotation replace the name of a service account.
            config["AllowServiceNameAnnotation"] = true.into();
            self.warn(format!(
                "auth method {name}: it uses Consul's reviewer token, so logins fail once that service account is \
                 deleted, for example by `helm uninstall`; first give it another (docs/guides/from-consul.md)"
            ));
            return config;
        };

        // Consul cannot take its reviewer token from a file or from its pod, so the operator has chosen that.
        let has_own_reviewer = stored["ServiceAccountJWT"].is_null();
        let connection = ["Host", "CACert", "ServiceAccountJWT", "ServiceAccountJWTFile"].into_iter();
        for field in connection.filter(|_| has_own_reviewer).chain(CARRACK_KUBERNETES_SETTINGS) {
            config[field] = stored[field].clone();
        }
        config["Timeout"] = json!(stored["Timeout"].as_u64().map(|seconds| format!("{seconds}s")));
        config
    }

    /// Reports the auth methods that a binding rule or token names, but that the source lacks. Consul deletes those
    /// together with their method, so the method still exists, and an imported version of it is kept.
    fn keep_missing_methods(&mut self) {
        let export = self.export;
        let rules = export.binding_rules.iter().filter(|rule| is_default(rule, "Namespace"));
        let tokens = export.tokens.iter().filter(|token| is_default(token, "AuthMethodNamespace"));
        // A secondary's global tokens come from the primary's auth methods.
        let tokens = tokens.filter(|token| self.current.cluster().primary().is_none() || token["Local"] == true);
        let users = rules.chain(tokens).filter(|object| is_default(object, "Partition"));
        let mut missing = BTreeSet::from_iter(users.map(|object| text(object, "AuthMethod")));
        missing.retain(|name| export.auth_methods.iter().all(|method| text(method, "Name") != *name));

        for name in missing.into_iter().filter_map(|name| Name::parse("auth method", name).ok()) {
            let key = ImportKey::Acl(AclObjectId::AuthMethod(name.clone()));
            let is_kept = self.current.access().import_status(&key).is_some()
                && self.current.access().logins().method(&name).is_some();
            self.warn(format!(
                "auth method {name}: a binding rule or token names it, but the source lacks it, so {}. Snapshots of \
                 Consul 1.7 can omit auth methods; import with --from",
                if is_kept { "carrack keeps its earlier version" } else { "they are skipped" }
            ));
            self.kept.extend(is_kept.then_some(key));
        }
    }

    fn binding_rule(&mut self, object: &Value, skipped: &[&str]) -> Result<(), Refusal> {
        let bound = text(object, "BindName").to_ascii_lowercase();
        let can_bind =
            |name: String| bound.split_once("${").map_or(name == bound, |(prefix, _)| name.starts_with(prefix));
        if let Some(name) = skipped.iter().find(|name| can_bind(name.to_ascii_lowercase())) {
            return Err(Refusal::Skip(format!("it can bind `{name}`, which is not imported")));
        }

        let draft = RuleDraft::new(request(object)?)?;
        let form = draft.form.clone();
        let rule = draft.into_rule(&self.state, id(object, "ID")?)?;

        for warning in pattern_warnings::for_binding_rule(&rule) {
            self.warn(format!("binding rule {}: {warning}", rule.id));
        }

        self.put_acl(AclObject::BindingRule(rule).annotated(form))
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

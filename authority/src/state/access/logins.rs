//! Applies commands that write auth methods and binding rules, and checks login tokens. A login token is deleted
//! with its auth method.

use std::sync::Arc;

use uuid::Uuid;

use super::AccessState;
use crate::{
    access::{
        acl::{Token, annotations::AclObjectId, policy::DESCRIPTION_BYTES_MAX},
        login::{
            AuthMethod, BIND_NAME_BYTES_MAX, BindingRule, CONFIG_BYTES_MAX, LOGINS_PER_METHOD_MAX, Logins, METHODS_MAX,
            NAMESPACE_RULES_MAX, RULES_MAX, SELECTOR_BYTES_MAX,
        },
    },
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{
        ApplyContext, ClusterState, FederationState, check,
        replay::{FORMER_PRIMARY_LOGINS, LOGINS},
    },
    time::Timestamp,
};

/// Maximum length of an auth method's type and of its display name.
const NAME_BYTES_MAX: usize = 128;

impl AccessState {
    /// Returns the auth methods and binding rules.
    pub const fn logins(&self) -> &Logins {
        &self.logins
    }

    pub(in crate::state) fn put_auth_method(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        method: &AuthMethod,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("auth method `{}`", method.name);
        let former = self.logins.method(&method.name).cloned();
        let mut method = method.clone();
        method.created = former.as_ref().map_or(change.revision(), |former| former.created);
        method.modified = former.as_ref().map_or_else(Revision::default, |former| former.modified);
        if former.as_deref() == Some(&method) {
            return Ok(Outcome::Done);
        }

        check::unchanged(what(), expected, method.modified)?;
        match &former {
            Some(former) if former.kind != method.kind || former.is_global != method.is_global => {
                return Err(check::invalid(what(), "an auth method's Type and TokenLocality cannot be changed"));
            }
            Some(_) => {}
            None => check::has_capacity("auth methods", self.logins.methods.len(), METHODS_MAX)?,
        }

        check::text("auth method type", &method.kind, NAME_BYTES_MAX)?;
        check::text("auth method display name", &method.display_name, NAME_BYTES_MAX)?;
        check::text("auth method description", &method.description, DESCRIPTION_BYTES_MAX)?;
        check::text("auth method configuration", &method.config, CONFIG_BYTES_MAX)?;
        check::at_most("namespace rules of an auth method", method.namespace_rules.len(), NAMESPACE_RULES_MAX)?;
        for rule in &method.namespace_rules {
            check::text("selector", &rule.selector, SELECTOR_BYTES_MAX)?;
            check::text("namespace", &rule.namespace, BIND_NAME_BYTES_MAX)?;
        }
        if method.is_global {
            cluster.require_primary("an auth method that creates global tokens (TokenLocality `global`)")?;
        }

        method.modified = change.revision();
        // The new settings may name another cluster or signer.
        if let Some(roots) = self.logins.pod_bundles.get_mut(&method.name) {
            roots.clear();
        }
        self.logins.methods.insert(method.name.clone(), Arc::new(method));
        change.touch(WatchKey::Policies);
        Ok(Outcome::Done)
    }

    /// Rejects the deletion of a former primary's auth method while global tokens from its logins are valid. An
    /// operator expects the deletion to invalidate them, but only the new primary can do that.
    pub(in crate::state) fn check_no_transferred_logins(
        &self,
        cluster: &ClusterState,
        federation: &FederationState,
        method: &AuthMethod,
    ) -> Result<(), Rejection> {
        let Some(primary) = cluster.primary().and_then(|name| federation.datacenter(name)) else { return Ok(()) };
        if !method.is_global || !cluster.supports(FORMER_PRIMARY_LOGINS) {
            return Ok(());
        }

        // The reattachment created the primary's record. Later tokens come from its own method of the same name.
        let accessors = self.acl.login_tokens(&method.name);
        let mut tokens = accessors.into_iter().filter_map(|accessor| self.acl.token(accessor, cluster.now()));
        let Some(token) = tokens.find(|token| token.created <= primary.created) else { return Ok(()) };

        let reason = format!(
            "the global tokens from its logins, such as {}, are still valid and now belong to the primary datacenter; \
             delete them with `carrack acl token delete` in {}, or wait until they expire",
            token.accessor, primary.name
        );
        Err(check::invalid(format!("the deletion of auth method `{}`", method.name), reason))
    }

    /// Deletes an auth method together with its binding rules and login tokens.
    pub(in crate::state) fn remove_auth_method(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        name: &Name,
    ) -> Result<Outcome, Rejection> {
        let Some(method) = self.logins.methods.remove(name) else { return Ok(Outcome::Done) };
        change.touch(WatchKey::Policies);
        self.acl.annotations.remove(&AclObjectId::AuthMethod(name.clone()));
        if self.logins.pod_bundles.remove(name).is_some() {
            change.touch(WatchKey::Acknowledgements);
        }

        let rules: Vec<Uuid> = self.logins.rules_for_method(name).map(|rule| rule.id).collect();
        for rule in rules {
            self.delete_binding_rule(change, cluster, &rule);
        }

        for accessor in self.acl.login_tokens(name) {
            // Delete expired tokens too, because they would become valid again if cluster time were set back.
            if self.acl.token(accessor, Timestamp::EPOCH).is_some_and(|token| method.owns_token(cluster, token)) {
                self.delete_token(change, cluster, accessor)?;
            }
        }

        Ok(Outcome::Done)
    }

    pub(in crate::state) fn put_binding_rule(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        rule: &BindingRule,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("binding rule {}", rule.id);
        let former = self.logins.rule(&rule.id).cloned();
        let mut rule = rule.clone();
        rule.created = former.as_ref().map_or(change.revision(), |former| former.created);
        rule.modified = former.as_ref().map_or_else(Revision::default, |former| former.modified);
        if former.as_deref() == Some(&rule) {
            return Ok(Outcome::Done);
        }

        check::unchanged(what(), expected, rule.modified)?;
        if former.is_none() {
            check::has_capacity("binding rules", self.logins.rules.len(), RULES_MAX)?;
        }
        check::text("binding rule description", &rule.description, DESCRIPTION_BYTES_MAX)?;
        check::text("binding rule selector", &rule.selector, SELECTOR_BYTES_MAX)?;
        check::text("bind name", &rule.name, BIND_NAME_BYTES_MAX)?;
        if self.logins.method(&rule.method).is_none() {
            return Err(check::not_found(format!("auth method `{}`", rule.method)));
        }

        rule.modified = change.revision();
        if let Some(former) = former {
            self.delete_unrecorded_socket_logins(change, cluster, &former.method);
        }
        self.logins.rules.insert(rule.id, Arc::new(rule));
        change.touch(WatchKey::Policies);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn delete_binding_rule(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: &Uuid,
    ) -> Outcome {
        if let Some(rule) = self.logins.rules.remove(id) {
            self.delete_unrecorded_socket_logins(change, cluster, &rule.method);
            self.acl.annotations.remove(&AclObjectId::BindingRule(*id));
            change.touch(WatchKey::Policies);
        }
        Outcome::Done
    }

    /// Checks that a login token's auth method exists, that the token matches the method, and that the method's token
    /// quota is not exhausted.
    pub(super) fn check_login(&self, cluster: &ClusterState, token: &Token, is_new: bool) -> Result<(), Rejection> {
        let Some(name) = &token.auth_method else { return Ok(()) };
        let method = self.logins.method(name).filter(|_| cluster.supports(LOGINS));
        let method = method.ok_or_else(|| check::not_found(format!("auth method `{name}`")))?;

        if token.expires_at.is_none() || token.is_local == method.is_global {
            let reason = "the token must have an expiration time, and must be local or global as the auth method's \
                 TokenLocality specifies";
            return Err(check::invalid(format!("a login token of auth method `{name}`"), reason));
        }

        if is_new {
            let what = format!("login tokens of auth method `{name}`");
            check::has_capacity(&what, self.acl.login_token_count(name), LOGINS_PER_METHOD_MAX)?;
        }
        Ok(())
    }
}

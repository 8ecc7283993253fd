//! Extends a login token when a certificate is issued with it, as long as the binding rules still admit the login. The
//! state machine does not evaluate selectors, so after a change to the rules the extension waits for the leader.

use std::{collections::BTreeSet, sync::Arc};

use super::AccessState;
use crate::{
    access::{
        acl::{AccessorId, Token},
        login::{ATTRIBUTES_BYTES_MAX, AuthMethod, Login, LoginGrant, NewLogin, SIGN_IN_DESCRIPTION_PREFIX, UNIX},
    },
    federation::Table,
    id::Revision,
    issuance::Grant,
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{
        ApplyContext, ClusterState, Revisions, RootsState, check,
        replay::{LOGIN_ATTRIBUTES, LOGINS, OIDC_SIGN_IN},
    },
    time::Timestamp,
};

impl AccessState {
    pub(in crate::state) fn record_login(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        new: &NewLogin,
    ) -> Result<Outcome, Rejection> {
        check::text("the attributes of a login", &new.login.attributes, ATTRIBUTES_BYTES_MAX)?;

        let outcome = self.put_login_token(change, cluster, &new.token, &new.subject)?;
        self.acl.recorded_logins.entry(new.token.accessor).or_insert_with(|| Arc::new(new.login.clone()));
        Ok(outcome)
    }

    /// Fails if the agent has been removed since the login began, because the token would then outlive the pod.
    pub(in crate::state) fn record_pod_login(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        new: &NewLogin,
        agent: &Name,
    ) -> Result<Outcome, Rejection> {
        if cluster.pod_of_agent(agent).is_none() {
            return Err(check::not_found(format!("pod agent `{agent}`")));
        }

        let outcome = self.record_login(change, cluster, new)?;
        self.acl.add_login_agent(new.token.accessor, agent.clone());
        Ok(outcome)
    }

    /// Returns the logins whose extension waits for the leader, each with its auth method. The method is `None` if it
    /// no longer extends that token.
    pub fn due_logins(
        &self,
        cluster: &ClusterState,
    ) -> impl Iterator<Item = (AccessorId, Option<&AuthMethod>, &Login)> {
        self.acl.due_logins.iter().filter_map(|accessor| {
            let method =
                self.acl.token(*accessor, cluster.now()).and_then(|token| self.extending_method(cluster, token));
            Some((*accessor, method, &**self.acl.recorded_logins.get(accessor)?))
        })
    }

    /// Returns the tokens of an auth method that are extended regardless of the binding rules, because the attributes
    /// of their logins are not recorded.
    pub fn unchecked_logins(&self, cluster: &ClusterState, method: &Name) -> Vec<&Arc<Token>> {
        let tokens = self.unrecorded_logins(method).filter_map(|accessor| self.acl.token(accessor, cluster.now()));
        tokens
            .filter(|token| {
                self.extending_method(cluster, token).is_some_and(|method| !self.agents_log_in_again(cluster, method))
            })
            .collect()
    }

    fn unrecorded_logins(&self, method: &Name) -> impl Iterator<Item = AccessorId> {
        self.acl.login_tokens(method).into_iter().filter(|accessor| !self.acl.recorded_logins.contains_key(accessor))
    }

    /// Returns whether an auth method's unrecorded tokens can end without an interruption. Only agents hold the tokens
    /// of a `unix` method, and they log their programs in again.
    fn agents_log_in_again(&self, cluster: &ClusterState, method: &AuthMethod) -> bool {
        method.kind == UNIX && cluster.supports(LOGIN_ATTRIBUTES)
    }

    /// Makes agents log their programs in again after a binding rule has changed, if the logins cannot be evaluated.
    pub(super) fn delete_unrecorded_socket_logins(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        method: &Name,
    ) {
        let Some(method) =
            self.logins.method(method).filter(|method| self.agents_log_in_again(cluster, method)).cloned()
        else {
            return;
        };

        for accessor in Vec::from_iter(self.unrecorded_logins(&method.name)) {
            if self.acl.token(accessor, Timestamp::EPOCH).is_some_and(|token| method.owns_token(cluster, token)) {
                if let Some(deleted) = self.acl.delete_token(accessor).filter(|_| method.is_global) {
                    change.add_tombstone((&*deleted).into());
                }
                self.publish_token_change(change, accessor, !method.is_global);
            }
        }
    }

    /// Returns the token's auth method, unless it sets a maximum token TTL or the token belongs to a person.
    fn extending_method(&self, cluster: &ClusterState, token: &Token) -> Option<&AuthMethod> {
        // A new primary may have a workload method with the same name as the former primary's `oidc` method.
        if cluster.supports(OIDC_SIGN_IN) && token.description.starts_with(SIGN_IN_DESCRIPTION_PREFIX) {
            return None;
        }

        let method = self.logins.method(token.auth_method.as_ref().filter(|_| cluster.supports(LOGINS))?)?;
        (method.max_token_ttl.is_none() && method.owns_token(cluster, token)).then_some(method)
    }

    /// Extends a login token so that it expires one `LeafCertTTL` after its last certificate. Clients that log in only
    /// once, as Consul's do, can therefore keep renewing.
    pub(in crate::state) fn extend_login_token(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        revisions: &Revisions,
        grant: &Grant,
    ) {
        let Grant::Token(accessor) = grant else { return };
        let Some(token) = self.acl.token(*accessor, cluster.now()).cloned() else { return };
        let Some(method) = self.extending_method(cluster, &token) else { return };

        // Avoid rewriting the token for every certificate in a burst. Renewals happen at half of the TTL, so this
        // threshold still catches them.
        if token.expires_at.is_some_and(|expires_at| expires_at.since(change.now) > roots.default_leaf_ttl() * 3 / 4) {
            return;
        }

        match self.acl.recorded_logins.get(accessor) {
            None if self.agents_log_in_again(cluster, method) => {}
            Some(login) if self.have_rules_changed(change, revisions, login.evaluated) => {
                self.acl.due_logins.insert(*accessor);
                change.touch(WatchKey::DueLogins);
            }
            None | Some(_) => self.put_extended_token(change, roots, Token::clone(&token)),
        }
    }

    /// Auth methods, binding rules, roles and policies share one watch key.
    fn have_rules_changed(&self, change: &ApplyContext, revisions: &Revisions, since: Revision) -> bool {
        change.has_touched(&WatchKey::Policies)
            || revisions.last_change(&WatchKey::Policies).unwrap_or_default() > since
    }

    /// Extends the due tokens that keep at least one of their grants, and removes their other grants.
    pub(in crate::state) fn extend_logins(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        revisions: &Revisions,
        evaluated: Revision,
        admitted: &[(AccessorId, BTreeSet<LoginGrant>)],
    ) -> Outcome {
        // The logins stay due, so the leader evaluates the new rules.
        if self.have_rules_changed(change, revisions, evaluated) {
            return Outcome::Done;
        }

        for (accessor, admitted) in admitted {
            if self.acl.due_logins.remove(accessor).is_none() {
                continue;
            }

            let token = self.acl.token(*accessor, cluster.now());
            let token = token.filter(|token| self.extending_method(cluster, token).is_some());
            let Some((token, login)) = token.zip(self.acl.recorded_logins.get(accessor)) else { continue };

            let (grants, withdrawn): (BTreeSet<_>, _) =
                login.grants.iter().cloned().partition(|grant| admitted.contains(grant));
            if grants.is_empty() {
                continue;
            }

            let mut token = Token::clone(token);
            token
                .service_identities
                .retain(|identity| !withdrawn.contains(&LoginGrant::Service(identity.service.clone())));
            token.node_identities.retain(|identity| !withdrawn.contains(&LoginGrant::Node(identity.node.clone())));
            token.roles.retain(|role| !withdrawn.contains(&LoginGrant::Role(*role)));
            token.policies.retain(|policy| !withdrawn.contains(&LoginGrant::Policy(*policy)));

            let login = Login { attributes: login.attributes.clone(), grants, evaluated };
            self.acl.recorded_logins.insert(*accessor, Arc::new(login));
            self.put_extended_token(change, roots, token);
        }

        Outcome::Done
    }

    fn put_extended_token(&mut self, change: &mut ApplyContext, roots: &RootsState, token: Token) {
        let expires_at = token.expires_at.max(Some(change.now.plus(roots.default_leaf_ttl())));
        self.publish_token_change(change, token.accessor, token.is_local);
        self.acl.put_token(Arc::new(Token { expires_at, modified: change.revision(), ..token }));
    }

    fn publish_token_change(&self, change: &mut ApplyContext, accessor: AccessorId, is_local: bool) {
        change.touch(WatchKey::Tokens);
        change.touch(WatchKey::Token(accessor));
        if !is_local {
            change.record_for_replication(Table::Tokens, accessor.0);
        }
    }
}

//! Writes, deletes and expires ACL tokens.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::{
        acl::{
            AccessorId, Acl, NodeIdentity, PolicyId, ServiceIdentity, Token,
            annotations::AclObjectId,
            namespace::reserve,
            policy::DESCRIPTION_BYTES_MAX,
            token::{TOKEN_LINKS_MAX, TOKENS_MAX},
        },
        login::{LOGINS_PER_METHOD_MAX, LOGINS_PER_SUBJECT_RESERVED, SUBJECT_BYTES_MAX},
    },
    federation::Table,
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    state::{
        ApplyContext, ClusterState, check,
        replay::{PERMISSIONS, ROLES, TENANT_SHARES},
    },
    time::Timestamp,
};

impl AccessState {
    pub const fn acl(&self) -> &Acl {
        &self.acl
    }

    pub(in crate::state) fn bootstrap_acl(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        token: &Token,
        reset: Option<u64>,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("the first management token")?;

        let bootstrapped = self.acl.bootstrapped();
        if bootstrapped != Revision::default() {
            if self.is_same_token(cluster, token) {
                return Ok(Outcome::Done);
            }
            if reset != Some(bootstrapped.0) {
                return Err(Rejection::AclBootstrapped { reset_index: bootstrapped.0 });
            }
        }

        if token.expires_at.is_some() || !token.policies.contains(&PolicyId::GLOBAL_MANAGEMENT) {
            return Err(check::invalid(
                "the bootstrap token",
                "the bootstrap token must be a management token that never expires",
            ));
        }

        self.put_token(change, cluster, Revision::default(), token)?;
        self.acl.bootstrapped = change.revision();
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn put_token(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        token: &Token,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("token {}", token.accessor);
        if !self.is_token_writable(cluster, token) {
            return Err(Rejection::BuiltIn { what: what() });
        }

        let former = self.acl.token(token.accessor, cluster.now()).cloned();
        let mut token = token.clone();
        token.created = former.as_ref().map_or(change.revision(), |former| former.created);
        token.created_at = former.as_ref().map_or(change.now, |former| former.created_at);
        token.modified = former.as_ref().map_or_else(Revision::default, |former| former.modified);

        if !token.is_local || former.as_ref().is_some_and(|former| !former.is_local) {
            // Reject even a write that matches the local replica, because the token may have changed in the primary.
            cluster.require_primary("a global token (one that is not `Local`)")?;
        }
        if former.as_deref() == Some(&token) {
            return Ok(Outcome::Done);
        }

        check::unchanged(what(), expected, token.modified)?;
        match &former {
            Some(former) => check_same_credential(former, &token)?,
            None => {
                change.check_not_recreated(&what(), token.accessor.0)?;
                check::has_capacity("tokens", self.acl.token_count(), TOKENS_MAX)?;
            }
        }
        self.check_token(cluster, &token)?;
        self.check_namespace_of_token(&token, former.as_deref())?;
        self.check_login(cluster, &token, former.is_none())?;

        // The accessor ID may have belonged to a person's deleted token.
        if former.is_none() {
            self.acl.people.remove_creator((&token).into());
        }

        token.modified = change.revision();
        change.touch(WatchKey::Tokens);
        change.touch(WatchKey::Token(token.accessor));
        if !token.is_local {
            change.record_for_replication(Table::Tokens, token.accessor.0);
        }
        self.acl.put_token(Arc::new(token));
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn put_login_token(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        token: &Token,
        subject: &str,
    ) -> Result<Outcome, Rejection> {
        if token.auth_method.is_none() || subject.len() > SUBJECT_BYTES_MAX {
            let reason = format!("it needs an auth method, and a subject of at most {SUBJECT_BYTES_MAX} bytes");
            return Err(check::invalid("the login token", reason));
        }

        let subject = Arc::from(subject);
        if cluster.supports(TENANT_SHARES) {
            self.check_login_share(token, &subject)?;
        }

        let outcome = self.put_token(change, cluster, Revision::default(), token)?;
        self.acl.add_login_subject(token.accessor, subject);
        Ok(outcome)
    }

    /// Keeps a workload that logs in repeatedly from locking the others out of its auth method.
    fn check_login_share(&self, token: &Token, subject: &Arc<str>) -> Result<(), Rejection> {
        let logins = token.auth_method.as_ref().map_or(0, |method| self.acl.login_token_count(method));
        if logins < LOGINS_PER_METHOD_MAX - reserve(LOGINS_PER_METHOD_MAX) {
            return Ok(());
        }

        let what = "login tokens of one identity, while its auth method is nearly full";
        check::has_capacity(what, self.acl.logins_by_subject.get(subject), LOGINS_PER_SUBJECT_RESERVED)
    }

    /// Returns whether a token is writable. Built-in tokens are read-only, except that the anonymous token can be given
    /// policies from feature level 2.
    pub(super) fn is_token_writable(&self, cluster: &ClusterState, token: &Token) -> bool {
        !token.accessor.is_reserved() || (token.is_anonymous() && cluster.supports(PERMISSIONS))
    }

    fn check_token(&self, cluster: &ClusterState, token: &Token) -> Result<(), Rejection> {
        check::text("token description", &token.description, DESCRIPTION_BYTES_MAX)?;
        if let Some(owner) = self.acl.accessor_by_secret(&token.secret)
            && owner != token.accessor
        {
            return Err(Rejection::AlreadyExists { what: "a token with this secret".into() });
        }

        check_links(token, cluster.supports(ROLES))?;
        self.check_roles_of(token)?;
        if token.expires_at.is_some_and(|expiry| expiry <= cluster.now()) {
            return Err(check::invalid("the token's expiration time", "the time is in the past"));
        }
        self.check_policies(cluster, &token.policies)
    }

    pub(in crate::state) fn delete_token(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        accessor: AccessorId,
    ) -> Result<Outcome, Rejection> {
        if accessor.is_reserved() {
            return Err(Rejection::BuiltIn { what: format!("token {accessor}") });
        }

        let found = self.acl.token(accessor, Timestamp::EPOCH);
        let is_known = found.is_some();
        let is_local = found.is_some_and(|token| token.is_local);
        if !is_local {
            // An unknown token may be a global token that the primary has just created.
            cluster.require_primary("a global token (one that is not `Local`)")?;
            if is_known {
                change.record_for_replication(Table::Tokens, accessor.0);
            }
        }

        if let Some(deleted) = self.acl.delete_token(accessor) {
            if !is_local {
                change.add_tombstone((&*deleted).into());
            }
            self.revoke_import(AclObjectId::Token(accessor));
            change.note_deletion(accessor.0, deleted.modified);
            change.touch(WatchKey::Tokens);
            change.touch(WatchKey::Token(accessor));
        }
        Ok(Outcome::Done)
    }

    fn is_same_token(&self, cluster: &ClusterState, token: &Token) -> bool {
        self.acl.token(token.accessor, cluster.now()).is_some_and(|found| found.secret == token.secret)
    }

    pub(in crate::state) fn expire_tokens(&mut self, change: &mut ApplyContext) {
        for accessor in self.acl.expire(change.expiry_cutoff) {
            change.touch(WatchKey::Tokens);
            change.touch(WatchKey::Token(accessor));
        }
    }
}

/// Rejects changes to an ACL token's immutable fields, so that its secret remains the same credential with the same
/// expiry.
pub(in crate::state) fn check_same_credential(former: &Token, token: &Token) -> Result<(), Rejection> {
    let changed = [
        ("SecretID", former.secret != token.secret),
        ("Local", former.is_local != token.is_local),
        ("ExpirationTime", former.expires_at != token.expires_at),
        ("AuthMethod", former.auth_method != token.auth_method),
    ];

    match changed.into_iter().find(|(_, is_changed)| *is_changed) {
        Some((field, _)) => Err(check::invalid(
            format!("the token's {field}"),
            "the field cannot be changed after the token is created",
        )),
        None => Ok(()),
    }
}

/// Checks the limits on the number of service identities, node identities and datacenters per service identity.
pub(super) fn check_identities(
    what: &str,
    services: &[ServiceIdentity],
    nodes: &[NodeIdentity],
) -> Result<(), Rejection> {
    let datacenters = services.iter().map(|identity| identity.datacenters.len()).max().unwrap_or_default();
    check::at_most(what, datacenters.max(services.len()).max(nodes.len()), TOKEN_LINKS_MAX)
}

/// Checks the limits on a token's policies, identities and roles. Rejects roles if the feature level does not support
/// them.
pub(super) fn check_links(token: &Token, has_roles: bool) -> Result<(), Rejection> {
    let what = "policies, identities or datacenters linked to a token";
    check::at_most(what, token.policies.len(), TOKEN_LINKS_MAX)?;
    check_identities(what, &token.service_identities, &token.node_identities)?;

    check::at_most("roles linked to a token", token.roles.len(), TOKEN_LINKS_MAX)?;
    match token.roles.first() {
        Some(role) if !has_roles => Err(check::not_found(format!("role {role}"))),
        _ => Ok(()),
    }
}

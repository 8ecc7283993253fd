//! Applies the primary's policies and global tokens in a secondary, and the token deletions that a secondary hands
//! back.

use std::{collections::BTreeSet, sync::Arc};

use super::{AccessState, policies::check_policy_bounds, tokens::check_links};
use crate::{
    access::{
        acl::{
            AccessorId, Policy, PolicyId, Token,
            policy::{DESCRIPTION_BYTES_MAX, POLICIES_MAX},
            token::TOKENS_MAX,
        },
        people::CredentialId,
    },
    federation::Page,
    id::{Digest, Revision},
    outcome::{Rejection, WatchKey},
    revocation::tombstone::{Lineage, Tombstone, Tombstones},
    state::{
        ApplyContext, ClusterState, check,
        replay::{LOGINS, PRIMARY_HISTORY, ROLES},
    },
    time::Timestamp,
};

impl AccessState {
    /// Returns the primary's tokens that are not honored here, because a local token has the same accessor ID or secret,
    /// or because they were deleted before the primary returned to an older state.
    pub fn shadowed_tokens(&self, cluster: &ClusterState) -> impl Iterator<Item = &Arc<Token>> {
        self.hidden_tokens.values().filter(|token| token.expires_at.is_none_or(|expiry| expiry > cluster.now()))
    }

    /// Returns the local token that shadows one of the primary's tokens by having the same accessor ID or secret.
    pub fn shadowing_local_token(&self, token: &Token) -> Option<&Arc<Token>> {
        let owner = self.acl.accessor_by_secret(&token.secret);
        let candidates = [Some(token.accessor), owner].into_iter().flatten();
        candidates.filter_map(|id| self.acl.token(id, Timestamp::EPOCH)).find(|found| found.is_local)
    }

    /// Deletes the inherited global tokens that the secondary lacks, if its copy descends from a state that had them.
    /// The lost primary must then have deleted them. This covers the deletions that have no tombstone.
    pub(in crate::state) fn merge_tokens(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        taken_over: Revision,
        lineage: &Lineage,
        page: &Page,
        tokens: &[(AccessorId, Digest)],
    ) -> Result<(), Rejection> {
        let in_secondary = BTreeSet::from_iter(tokens);
        let deleted: Vec<AccessorId> = self
            .acl
            .tokens_after(page.after.map(AccessorId))
            .take_while(|token| page.contains(token.accessor.0))
            .filter(|token| !token.is_local && !token.accessor.is_reserved() && token.created < taken_over)
            .filter(|token| !lineage.has_skipped(token.created))
            .filter(|token| !in_secondary.contains(&(token.accessor, token.secret)))
            .map(|token| token.accessor)
            .collect();

        for accessor in deleted {
            self.delete_token(change, cluster, accessor)?;
        }
        Ok(())
    }

    pub(in crate::state) fn check_replicated_policies(&self, policies: &[Policy]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, policies that the primary has deleted may still be present here.
        let new = policies.iter().filter(|policy| self.acl.policy(policy.id).is_none()).count();
        check::at_most("policies", self.acl.policy_count() + new, 2 * POLICIES_MAX)?;
        policies.iter().try_for_each(check_replicated_policy)
    }

    pub(in crate::state) fn replicate_policies(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[Policy],
        deleted: &[PolicyId],
    ) {
        let mut obsolete: Vec<PolicyId> = deleted.to_vec();
        if let Some(page) = page {
            let stored = self.acl.policies_after(page.after.map(PolicyId)).map(|policy| policy.id);
            let stored = stored.take_while(|id| page.contains(id.0));
            obsolete.extend(stored.filter(|id| put.iter().all(|policy| policy.id != *id)));
        }
        for id in obsolete {
            if self.acl.delete_policy(id).is_some() {
                change.touch(WatchKey::Policies);
            }
        }

        for received in put {
            let found = self.acl.policy(received.id).cloned();
            let created = found.as_ref().map_or(change.revision(), |found| found.created);
            let modified = found.as_ref().map_or(change.revision(), |found| found.modified);
            let mut policy = Policy { created, modified, ..received.clone() };
            if found.as_deref() == Some(&policy) {
                continue;
            }
            policy.modified = change.revision();

            // Names are unique in the primary. A local policy with this name has therefore been renamed or deleted
            // there, and a later update will reflect that.
            if let Some(other) = self.acl.policy_by_name(&policy.name).map(|other| other.id) {
                self.acl.delete_policy(other);
            }

            self.acl.put_policy(Arc::new(policy));
            change.touch(WatchKey::Policies);
        }
    }

    pub(in crate::state) fn replicate_tokens(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        tombstones: &Tombstones,
        (page, put, deleted): (Option<&Page>, &[Token], &[AccessorId]),
    ) {
        // The primary's tombstones arrive on another stream, which may lag.
        let find =
            |id| self.hidden_tokens.get(id).or(self.acl.token(*id, Timestamp::EPOCH)).filter(|token| !token.is_local);
        change.add_tombstones(deleted.iter().filter_map(find).map(|token| Tombstone::from(&**token)));

        let mut obsolete: Vec<AccessorId> = deleted.to_vec();
        if let Some(page) = page {
            let stored = self.acl.tokens_after(page.after.map(AccessorId)).map(|token| token.accessor);
            let stored = stored.take_while(|id| page.contains(id.0));
            let hidden = self.hidden_tokens.keys().copied().filter(|id| page.contains(id.0));
            let received: BTreeSet<AccessorId> = put.iter().map(|token| token.accessor).collect();
            obsolete.extend(stored.chain(hidden).filter(|id| !received.contains(id)));
        }
        for id in obsolete {
            self.remove_global_token(change, id);
        }

        for received in put {
            self.replicate_token(change, received, is_withdrawn(cluster, tombstones, received));
        }
    }

    fn replicate_token(&mut self, change: &mut ApplyContext, received: &Token, is_withdrawn: bool) {
        // Drop the token only if it has certainly expired. The primary would not resend it if a suspect cluster time
        // were set back.
        if received.expires_at.is_some_and(|expiry| expiry <= change.expiry_cutoff) {
            return self.remove_global_token(change, received.accessor);
        }

        // A withdrawn token is kept with the shadowed ones, so that the table's digest still matches the primary's.
        if is_withdrawn || self.shadowing_local_token(received).is_some() {
            self.remove_global_token(change, received.accessor);
            let created = change.revision();
            let modified = change.revision();
            self.hidden_tokens.insert(received.accessor, Arc::new(Token { created, modified, ..received.clone() }));
            return;
        }
        self.hidden_tokens.remove(&received.accessor);

        let found = self.acl.token(received.accessor, Timestamp::EPOCH).cloned();
        let created = found.as_ref().map_or(change.revision(), |found| found.created);
        let modified = found.as_ref().map_or(change.revision(), |found| found.modified);
        let mut token = Token { created, modified, ..received.clone() };
        if found.as_deref() == Some(&token) {
            return;
        }
        token.modified = change.revision();

        // Secrets are random, so two tokens with the same secret are one token that was created twice. The primary's
        // version wins.
        if let Some(other) = self.acl.accessor_by_secret(&token.secret).filter(|other| *other != token.accessor) {
            self.remove_token(change, other);
        }

        change.touch(WatchKey::Tokens);
        change.touch(WatchKey::Token(token.accessor));
        self.acl.put_token(Arc::new(token));
    }

    /// Restores the replicated global tokens that a local token with the same accessor ID or secret no longer shadows.
    /// The primary does not resend them. Tokens that the primary has deleted in the meantime were already removed from
    /// the shadowed set.
    pub(in crate::state) fn restore_shadowed_tokens(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        tombstones: &Tombstones,
    ) {
        if self.hidden_tokens.is_empty() || !change.touched.contains(&WatchKey::Tokens) {
            return;
        }

        let shadowed: Vec<Arc<Token>> = self.hidden_tokens.values().cloned().collect();
        for token in shadowed {
            let has_expired = token.expires_at.is_some_and(|expiry| expiry <= cluster.now());
            // If another global token has the same secret, one of the two is outdated, and the primary will soon
            // replicate its deletion.
            let is_free = self.acl.token(token.accessor, Timestamp::EPOCH).is_none()
                && self.acl.accessor_by_secret(&token.secret).is_none()
                && !is_withdrawn(cluster, tombstones, &token);

            if has_expired || is_free {
                self.hidden_tokens.remove(&token.accessor);
            }
            if has_expired {
                self.acl.people.note_deletion(CredentialId::global(token.accessor));
            } else if is_free {
                change.touch(WatchKey::Token(token.accessor));
                self.acl.put_token(Arc::new(Token { modified: change.revision(), ..Token::clone(&token) }));
            }
        }
    }

    pub(super) fn has_global_token(&self, accessor: AccessorId) -> bool {
        self.acl.token(accessor, Timestamp::EPOCH).is_some_and(|token| !token.is_local)
    }

    /// Removes a global token that no longer exists in the primary. A local token with the same accessor ID is kept.
    fn remove_global_token(&mut self, change: &mut ApplyContext, accessor: AccessorId) {
        if self.hidden_tokens.remove(&accessor).is_some() {
            self.acl.people.note_deletion(CredentialId::global(accessor));
        }
        if self.has_global_token(accessor) {
            self.remove_token(change, accessor);
        }
    }

    pub(super) fn remove_token(&mut self, change: &mut ApplyContext, accessor: AccessorId) {
        if self.acl.delete_token(accessor).is_some() {
            change.touch(WatchKey::Tokens);
            change.touch(WatchKey::Token(accessor));
        }
    }

    fn check_replicated_token(&self, cluster: &ClusterState, token: &Token) -> Result<(), Rejection> {
        if !self.is_token_writable(cluster, token) {
            return Err(Rejection::BuiltIn { what: format!("token {}", token.accessor) });
        }
        if token.is_local {
            return Err(check::invalid(
                format!("token {}", token.accessor),
                "local tokens cannot be replicated to another datacenter",
            ));
        }

        check::text("token description", &token.description, DESCRIPTION_BYTES_MAX)?;
        if let Some(method) = token.auth_method.as_ref().filter(|_| !cluster.supports(LOGINS)) {
            return Err(check::not_found(format!("auth method `{method}`")));
        }
        check_links(token, cluster.supports(ROLES))
    }

    /// Returns a secondary's copies of the primary's tokens, including the shadowed ones.
    pub fn replicated_tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.acl.tokens().filter(|token| !token.is_local).chain(self.hidden_tokens.values())
    }

    pub(in crate::state) fn check_replicated_tokens(
        &self,
        cluster: &ClusterState,
        tokens: &[Token],
    ) -> Result<(), Rejection> {
        let is_new = |token: &&Token| {
            !self.has_global_token(token.accessor) && !self.hidden_tokens.contains_key(&token.accessor)
        };
        let count = self.acl.token_count() + self.hidden_tokens.len() + tokens.iter().filter(is_new).count();

        // Allow twice the limit: tokens that the primary has deleted may still be present here, and local tokens count
        // too.
        check::at_most("tokens", count, 2 * TOKENS_MAX)?;
        tokens.iter().try_for_each(|token| self.check_replicated_token(cluster, token))
    }
}

/// Returns whether a secondary must ignore a token, because the primary has lost its deletion.
fn is_withdrawn(cluster: &ClusterState, tombstones: &Tombstones, token: &Token) -> bool {
    cluster.supports(PRIMARY_HISTORY) && tombstones.has_deleted(token)
}

fn check_replicated_policy(policy: &Policy) -> Result<(), Rejection> {
    if policy.id.is_reserved() {
        return Err(Rejection::BuiltIn { what: format!("policy {}", policy.id) });
    }
    check_policy_bounds(policy)
}

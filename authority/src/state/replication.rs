//! Applies the changes that a secondary's leader has received from the primary. Each command updates one table and
//! advances its replication cursor.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::{
    ApplyContext, State,
    acl::{check_links, check_policy_bounds},
    check,
    federation::{check_roots_and_addresses, check_servers},
    roots::check_root_form,
};
use crate::{
    acl::{
        AccessorId, Policy, PolicyId, Token,
        policy::{DESCRIPTION_BYTES_MAX, POLICIES_MAX},
        token::TOKENS_MAX,
    },
    federation::{
        self, CaTable, DATACENTERS_MAX, Datacenter, EmergencyControls, KnownDatacenter, Page, ReplicationProgress,
        ReplicationUpdate, Table,
    },
    id::KeyId,
    levels::{LOGINS, ROLES},
    outcome::{Outcome, Rejection, WatchKey},
    revocation::REASON_BYTES_MAX,
    root::{Ca, ROOTS_MAX, Root, RootPhase},
    rotation::PendingActivation,
    time::Timestamp,
    tombstone::Tombstone,
};

impl State {
    pub(super) fn replicate_from_primary(
        &mut self,
        change: &mut ApplyContext,
        followed: &ReplicationUpdate,
    ) -> Result<Outcome, Rejection> {
        let ReplicationUpdate { table, change: heard, .. } = followed;
        self.check_next_update(followed)?;
        self.check_replicated_change(*table, heard)?;

        match heard {
            federation::Change::Nothing => {}
            federation::Change::Ca(ca) => self.replicate_ca(change, ca),
            federation::Change::CaAndSwitches(ca, switches) => {
                self.replicate_ca(change, ca);
                self.replicate_halt(change, switches.is_halted);
                self.replicate_taints(change, switches);
            }
            federation::Change::Datacenters(datacenters) => {
                self.replicate_datacenters(change, &datacenters.iter().collect::<Vec<_>>())
            }
            federation::Change::DatacentersAndServers(known) => {
                self.replicate_datacenters(change, &datacenters_of(known));
                self.replicate_servers(change, known);
            }
            federation::Change::Policies { page, put, deleted } => {
                self.replicate_policies(change, page.as_ref(), put, deleted);
                self.replicate_roles(change, page.as_ref(), &[], deleted)?;
                self.replicate_names(change, page.as_ref(), &[], deleted);
                self.replicate_trust(change, page.as_ref(), (&[], &[]), deleted);
            }
            federation::Change::PoliciesAndRoles { page, put, roles, keys, bundles, deleted, .. }
            | federation::Change::PoliciesAndNames { page, put, roles, keys, bundles, deleted, .. } => {
                self.replicate_policies(change, page.as_ref(), put, deleted);
                self.replicate_roles(change, page.as_ref(), roles, deleted)?;
                self.replicate_names(change, page.as_ref(), &heard.assigned_names(), deleted);
                self.replicate_trust(change, page.as_ref(), (keys, bundles), deleted);
            }
            federation::Change::Tokens { page, put, deleted } => {
                self.replicate_tokens(change, page.as_ref(), put, deleted)
            }
            federation::Change::Intentions { page, put, deleted } => {
                self.replicate_intentions(change, page.as_ref(), put, deleted)
            }
            federation::Change::Revocations { put, .. } => self.replicate_revocations(change, put),
            federation::Change::RevocationsAndTombstones { put, tombstones, .. } => {
                self.replicate_revocations(change, put);
                change.add_tombstones(tombstones.iter().cloned());
            }
            federation::Change::RevokedIssuers(all) => self.replicate_revoked_issuers(change, all),
            federation::Change::Withdrawals(all) => self.replicate_withdrawals(change, all),
        }

        self.advance_cursor(change, followed);
        if *table == Table::Tokens {
            self.complete_reattachment();
        }
        Ok(Outcome::Done)
    }

    fn check_primary_cluster(&self, cluster: &Uuid) -> Result<(), Rejection> {
        let Some(name) = self.primary() else {
            return Err(check::invalid("the replicated data", "this datacenter is the primary"));
        };
        match self.datacenters.get(name) {
            Some(primary) if primary.cluster == *cluster => Ok(()),
            _ => Err(check::invalid(
                format!("the data replicated from cluster {cluster}"),
                "the cluster is not the primary datacenter",
            )),
        }
    }

    /// Validates a replicated change completely before any state is modified.
    fn check_replicated_change(&self, table: Table, heard: &federation::Change) -> Result<(), Rejection> {
        match (heard, table) {
            (federation::Change::Nothing, _) => Ok(()),
            (federation::Change::Ca(ca), Table::Ca) => self.check_ca(ca),
            (federation::Change::CaAndSwitches(ca, switches), Table::Ca) => {
                check::at_most("tainted roots", switches.tainted.len(), ROOTS_MAX)?;
                let mut reasons = switches.tainted.iter().map(|tainted| &tainted.reason);
                reasons
                    .try_for_each(|reason| check::text("the reason for tainting a root", reason, REASON_BYTES_MAX))?;
                self.check_ca(ca)
            }
            (federation::Change::Datacenters(datacenters), Table::Datacenters) => {
                self.check_datacenters(&datacenters.iter().collect::<Vec<_>>())
            }
            (federation::Change::DatacentersAndServers(known), Table::Datacenters) => {
                self.check_datacenters(&datacenters_of(known))?;
                known.iter().try_for_each(|known| match &known.servers {
                    Some(servers) => check_servers(&known.datacenter.name, servers),
                    None => Ok(()),
                })
            }
            (federation::Change::Policies { put, .. }, Table::Policies) => self.check_replicated_policies(put),
            (
                batch @ (federation::Change::PoliciesAndRoles { put, roles, keys, bundles, .. }
                | federation::Change::PoliciesAndNames { put, roles, keys, bundles, .. }),
                Table::Policies,
            ) => {
                self.check_replicated_policies(put)?;
                self.check_replicated_roles(roles)?;
                self.check_replicated_names(&batch.assigned_names())?;
                self.check_replicated_trust(keys, bundles)
            }
            (federation::Change::Tokens { put, .. }, Table::Tokens) => self.check_replicated_tokens(put),
            (federation::Change::Intentions { put, .. }, Table::Intentions) => self.check_replicated_intentions(put),
            (
                federation::Change::Revocations { put, .. } | federation::Change::RevocationsAndTombstones { put, .. },
                Table::Revocations,
            ) => self.check_replicated_revocations(put),
            (federation::Change::RevokedIssuers(all), Table::RevokedIssuers) => {
                self.check_replicated_revoked_issuers(all)
            }
            (federation::Change::Withdrawals(all), Table::RevokedIssuers) => self.check_withdrawals(all),
            _ => Err(check::invalid(
                format!("the replicated change for table `{table}`"),
                "the change belongs to another table",
            )),
        }
    }

    pub(super) fn check_ca(&self, ca: &CaTable) -> Result<(), Rejection> {
        if let Some(cluster) = self.cluster()
            && cluster.trust_domain != ca.trust_domain
        {
            let reason = format!("this datacenter's trust domain is `{}` and cannot be changed", cluster.trust_domain);
            return Err(check::invalid(format!("the primary's trust domain `{}`", ca.trust_domain), reason));
        }
        ca.config.validate().map_err(Rejection::BadCaConfig)?;
        check::at_most("roots", ca.roots.len(), ROOTS_MAX)?;
        let activation = self.received_activation();
        if ca.activation < activation {
            let reason = format!("this datacenter has already received a later root activation (number {activation})");
            return Err(check::invalid(format!("the primary's root activation {}", ca.activation), reason));
        }
        let active = ca.roots.iter().filter(|root| root.phase == RootPhase::Active).count();
        if active > 1 {
            return Err(check::invalid("the primary's root list", "more than one root is active"));
        }
        for root in &ca.roots {
            if root.made.sealed_key.is_some() || root.activation > ca.activation {
                let reason = "it includes a sealed key, or its activation number is higher than the primary's latest";
                return Err(check::invalid(format!("root {}", root.made.id), reason));
            }
            // Do not check expiry: the primary keeps an expired root until nothing depends on it.
            check_root_form(&root.made)?;
        }
        Ok(())
    }

    fn replicate_ca(&mut self, change: &mut ApplyContext, ca: &CaTable) {
        // A primary with an older state may still have a root that this datacenter knows to be revoked.
        let mut ca = ca.clone();
        ca.roots.retain(|root| self.mesh().find(&root.made.id).is_some() || !self.was_root_revoked(&root.made.id));

        self.put_ca_config(change, ca.config);

        let is_pruned = |id: &KeyId| ca.roots.iter().all(|root| root.made.id != *id);
        for id in Vec::from_iter(self.mesh().roots.keys().copied().filter(is_pruned)) {
            self.drop_root(change, &id);
        }
        self.replicate_roots(change, &ca);

        // The lost servers of a recovered secondary may have had issuers under roots that its backup lacks.
        let last_sync = self.replication_progress(Table::Ca).heard_at;
        if self.takeover().is_some_and(|takeover| last_sync < takeover.at) {
            self.inherit_all_roots();
        }
    }

    /// Returns whether this secondary must defer the primary's root activation until its agents have the new root and
    /// its servers have issuers under it.
    ///
    /// The first root is activated immediately, because no agent trusts an earlier one. A new root is also activated
    /// immediately if the locally active root has left the trust bundle, because no other root could issue.
    fn must_defer_activation(&self, ca: &CaTable) -> bool {
        let is_news = ca.activation > self.mesh.activation && self.mesh.activation > 0;
        let active = ca.roots.iter().find(|root| root.phase == RootPhase::Active).map(|root| root.made.id);
        let is_other = self.mesh.active().is_some_and(|root| Some(root.made.id) != active);
        is_news && is_other
    }

    fn replicate_root(&mut self, change: &mut ApplyContext, heard: &Root) {
        let found = self.mesh.find(&heard.made.id).cloned();
        let mut root = Root { created: change.revision(), phase_since: change.now, ..heard.clone() };
        if self.pending_activation.is_some() {
            // Until this datacenter switches issuance, its active root stays active and the new root stays prepared.
            let here = found.as_ref().map(|found| (found.phase, found.activation));
            (root.phase, root.activation) = match (heard.phase, here) {
                (RootPhase::Retired | RootPhase::Prepared, Some((RootPhase::Active, activation))) => {
                    (RootPhase::Active, activation)
                }
                (RootPhase::Active, Some((_, activation))) => (RootPhase::Prepared, activation),
                (RootPhase::Active, None) => (RootPhase::Prepared, 0),
                (phase, here) => (phase, here.map_or(0, |(_, activation)| activation)),
            };
        } else if root.phase == RootPhase::Retired
            && let Some(found) = found.as_ref().filter(|found| found.phase == RootPhase::Active)
        {
            self.record_fence(found, self.mesh.activation);
        }
        if let Some(found) = &found {
            root.created = found.created;
            root.modified = found.modified;
            if found.phase == root.phase {
                root.phase_since = found.phase_since;
            }
        }
        if found.as_deref() != Some(&root) {
            self.put_root(change, Ca::Mesh, root);
        }
    }

    fn replicate_taints(&mut self, change: &mut ApplyContext, switches: &EmergencyControls) {
        let untainted: Vec<KeyId> = self.tainted.keys().copied().collect();
        let untainted = untainted.into_iter().filter(|id| switches.tainted.iter().all(|tainted| tainted.root != *id));
        untainted.for_each(|id| self.untaint(change, &id));
        for tainted in &switches.tainted {
            if self.mesh.find(&tainted.root).is_some() && self.tainted.get(&tainted.root) != Some(tainted) {
                self.put_tainted(change, tainted.clone());
            }
        }
    }

    fn check_datacenters(&self, datacenters: &[&Datacenter]) -> Result<(), Rejection> {
        check::at_most("datacenters", datacenters.len(), DATACENTERS_MAX + 1)?;
        let known = self.primary().and_then(|name| self.datacenters.get(name));
        let is_there = |known: &Arc<Datacenter>| {
            datacenters
                .iter()
                .any(|other| other.is_primary && other.name == known.name && other.cluster == known.cluster)
        };
        if !known.is_some_and(is_there) || datacenters.iter().filter(|other| other.is_primary).count() != 1 {
            return Err(check::invalid(
                "the primary's list of datacenters",
                "the list must contain exactly one primary, which must be this datacenter's primary",
            ));
        }
        datacenters.iter().try_for_each(|other| check_roots_and_addresses(&other.server_roots, &other.wan_addresses))
    }

    fn replicate_datacenters(&mut self, change: &mut ApplyContext, datacenters: &[&Datacenter]) {
        let own = self.cluster().map(|cluster| cluster.id);
        let others = datacenters.iter().copied().filter(|other| Some(other.cluster) != own);
        let others: Vec<&Datacenter> = others.collect();
        let gone: Vec<_> =
            self.datacenters.keys().filter(|name| others.iter().all(|other| other.name != **name)).cloned().collect();
        for name in gone {
            self.datacenters.remove(&name);
            self.servers_of.remove(&name);
            change.touch(WatchKey::Datacenters);
        }
        for heard in others {
            let found = self.datacenters.get(&heard.name).cloned();
            let mut other = Datacenter::clone(heard);
            let first = (change.revision(), change.revision(), change.now);
            (other.created, other.modified, other.joined_at) =
                found.as_ref().map_or(first, |found| (found.created, found.modified, found.joined_at));
            if found.as_deref() != Some(&other) {
                other.modified = change.revision();
                self.datacenters.insert(other.name.clone(), Arc::new(other));
                change.touch(WatchKey::Datacenters);
            }
        }
    }

    fn replicate_servers(&mut self, change: &mut ApplyContext, known: &[KnownDatacenter]) {
        for KnownDatacenter { datacenter, servers } in known {
            let (name, found) = (&datacenter.name, self.servers_of.get(&datacenter.name));
            if found == servers.as_ref() || !self.datacenters.contains_key(name) {
                continue;
            }
            match servers {
                Some(servers) => self.servers_of.insert(name.clone(), servers.clone()),
                None => self.servers_of.remove(name),
            };
            change.touch(WatchKey::Datacenters);
        }
    }

    fn check_replicated_policies(&self, policies: &[Policy]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, policies that the primary has deleted may still be present here.
        let new = policies.iter().filter(|policy| self.acl.policy(policy.id).is_none()).count();
        check::at_most("policies", self.acl.policy_count() + new, 2 * POLICIES_MAX)?;
        policies.iter().try_for_each(check_replicated_policy)
    }

    fn replicate_policies(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[Policy],
        deleted: &[PolicyId],
    ) {
        let mut gone: Vec<PolicyId> = deleted.to_vec();
        if let Some(page) = page {
            let here = self.acl.policies_after(page.after.map(PolicyId)).map(|policy| policy.id);
            let here = here.take_while(|id| page.contains(id.0));
            gone.extend(here.filter(|id| put.iter().all(|policy| policy.id != *id)));
        }
        for id in gone {
            if self.acl.delete_policy(id).is_some() {
                change.touch(WatchKey::Policies);
            }
        }
        for heard in put {
            let found = self.acl.policy(heard.id).cloned();
            let first = (change.revision(), change.revision());
            let (created, modified) = found.as_ref().map_or(first, |found| (found.created, found.modified));
            let mut policy = Policy { created, modified, ..heard.clone() };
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

    fn replicate_tokens(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[Token],
        deleted: &[AccessorId],
    ) {
        // The primary's tombstones arrive on another stream, which may lag.
        let find = |id| self.hidden_tokens.get(id).or(self.acl.token(*id, Timestamp::EPOCH)).filter(|it| !it.is_local);
        change.add_tombstones(deleted.iter().filter_map(find).map(|token| Tombstone::from(&**token)));
        let mut gone: Vec<AccessorId> = deleted.to_vec();
        if let Some(page) = page {
            let here = self.acl.tokens_after(page.after.map(AccessorId)).map(|token| token.accessor);
            let here = here.take_while(|id| page.contains(id.0));
            let hidden = self.hidden_tokens.keys().copied().filter(|id| page.contains(id.0));
            let heard: BTreeSet<AccessorId> = put.iter().map(|token| token.accessor).collect();
            gone.extend(here.chain(hidden).filter(|id| !heard.contains(id)));
        }
        for id in gone {
            self.remove_global_token(change, id);
        }
        for heard in put {
            self.replicate_token(change, heard);
        }
    }

    fn replicate_token(&mut self, change: &mut ApplyContext, heard: &Token) {
        // Drop the token only if it has certainly expired. The primary would not resend it if a suspect cluster time
        // were set back.
        if heard.expires_at.is_some_and(|end| end <= change.ended_by) {
            return self.remove_global_token(change, heard.accessor);
        }
        if self.shadowing_local_token(heard).is_some() {
            self.remove_global_token(change, heard.accessor);
            let (created, modified) = (change.revision(), change.revision());
            self.hidden_tokens.insert(heard.accessor, Arc::new(Token { created, modified, ..heard.clone() }));
            return;
        }
        self.hidden_tokens.remove(&heard.accessor);
        let found = self.acl.token(heard.accessor, Timestamp::EPOCH).cloned();
        let first = (change.revision(), change.revision());
        let (created, modified) = found.as_ref().map_or(first, |found| (found.created, found.modified));
        let mut token = Token { created, modified, ..heard.clone() };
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

    /// Returns the primary's tokens that are not honored here because a local token has the same accessor ID or secret.
    pub fn shadowed_tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.hidden_tokens.values().filter(|token| token.expires_at.is_none_or(|end| end > self.now()))
    }

    /// Returns the local token that shadows one of the primary's tokens by having the same accessor ID or secret.
    pub fn shadowing_local_token(&self, token: &Token) -> Option<&Arc<Token>> {
        let owner = self.acl.accessor_by_secret(&token.secret);
        let like = [Some(token.accessor), owner].into_iter().flatten();
        like.filter_map(|id| self.acl.token(id, Timestamp::EPOCH)).find(|found| found.is_local)
    }

    /// Restores the replicated global tokens that a local token with the same accessor ID or secret no longer shadows.
    /// The primary does not resend them. Tokens that the primary has deleted in the meantime were already removed from
    /// the shadowed set.
    pub(super) fn restore_shadowed_tokens(&mut self, change: &mut ApplyContext) {
        if self.hidden_tokens.is_empty() || !change.touched.contains(&WatchKey::Tokens) {
            return;
        }
        let all: Vec<Arc<Token>> = self.hidden_tokens.values().cloned().collect();
        for token in all {
            let has_ended = token.expires_at.is_some_and(|end| end <= self.now());
            // If another global token has the same secret, one of the two is outdated, and the primary will soon
            // replicate its deletion.
            let is_free = self.acl.token(token.accessor, Timestamp::EPOCH).is_none()
                && self.acl.accessor_by_secret(&token.secret).is_none();
            if has_ended || is_free {
                self.hidden_tokens.remove(&token.accessor);
            }
            if is_free && !has_ended {
                change.touch(WatchKey::Token(token.accessor));
                self.acl.put_token(Arc::new(Token { modified: change.revision(), ..Token::clone(&token) }));
            }
        }
    }

    fn has_global_token(&self, accessor: AccessorId) -> bool {
        self.acl.token(accessor, Timestamp::EPOCH).is_some_and(|token| !token.is_local)
    }

    /// Removes a global token that no longer exists in the primary. A local token with the same accessor ID is kept.
    fn remove_global_token(&mut self, change: &mut ApplyContext, accessor: AccessorId) {
        self.hidden_tokens.remove(&accessor);
        if self.has_global_token(accessor) {
            self.remove_token(change, accessor);
        }
    }

    fn remove_token(&mut self, change: &mut ApplyContext, accessor: AccessorId) {
        if self.acl.delete_token(accessor).is_some() {
            change.touch(WatchKey::Tokens);
            change.touch(WatchKey::Token(accessor));
        }
    }

    fn check_replicated_token(&self, token: &Token) -> Result<(), Rejection> {
        if !self.is_token_writable(token) {
            return Err(Rejection::BuiltIn { what: format!("token {}", token.accessor) });
        }
        if token.is_local {
            return Err(check::invalid(
                format!("token {}", token.accessor),
                "local tokens cannot be replicated to another datacenter",
            ));
        }
        check::text("token description", &token.description, DESCRIPTION_BYTES_MAX)?;
        if let Some(method) = token.auth_method.as_ref().filter(|_| !self.supports(LOGINS)) {
            return Err(check::not_found(format!("auth method `{method}`")));
        }
        check_links(token, self.supports(ROLES))
    }

    /// Stores the primary's roots, and applies or defers its latest activation.
    fn replicate_roots(&mut self, change: &mut ApplyContext, ca: &CaTable) {
        let active = ca.roots.iter().find(|root| root.phase == RootPhase::Active);
        let deferred = active.filter(|_| self.must_defer_activation(ca));

        self.pending_activation =
            deferred.map(|root| PendingActivation { activation: ca.activation, root: root.made.id });
        if self.pending_activation.is_none() {
            self.mesh.activation = ca.activation;
        }

        for root in &ca.roots {
            self.replicate_root(change, root);
        }
    }

    fn replicate_halt(&mut self, change: &mut ApplyContext, is_halted: bool) {
        if self.is_primary_halted != is_halted {
            self.is_primary_halted = is_halted;
            change.touch(WatchKey::Cluster);
        }
    }

    /// Checks that an update comes from the primary, and continues at the cursor of its table.
    fn check_next_update(&self, update: &ReplicationUpdate) -> Result<(), Rejection> {
        let ReplicationUpdate { primary, table, from, .. } = update;
        self.check_primary_cluster(primary)?;

        let cursor = self.replication_progress(*table).cursor;
        if cursor == *from {
            return Ok(());
        }

        // The cursor's revision does not advance during a full resync, so equal revisions mean that the cursors are at
        // different pages of the resync.
        let what = if from.revision == cursor.revision {
            format!("the resync position in the replicated table `{table}`")
        } else {
            format!("the replicated table `{table}`")
        };
        Err(Rejection::Conflict { what, expected: from.revision, found: cursor.revision })
    }

    fn advance_cursor(&mut self, change: &mut ApplyContext, update: &ReplicationUpdate) {
        // Only a complete update counts as being in sync. After a partial one, the remainder may still delete a token.
        let last_sync = if update.is_all { change.now } else { self.replication_progress(update.table).heard_at };

        self.followed.insert(update.table, ReplicationProgress { cursor: update.to, heard_at: last_sync });
        change.touch(WatchKey::Replication);
    }

    /// Forgets the position in the former primary's log, once the new primary's tokens arrive.
    const fn complete_reattachment(&mut self) {
        self.former_position = None;
    }

    fn check_replicated_tokens(&self, tokens: &[Token]) -> Result<(), Rejection> {
        let is_new = |token: &&Token| {
            !self.has_global_token(token.accessor) && !self.hidden_tokens.contains_key(&token.accessor)
        };
        let count = self.acl.token_count() + self.hidden_tokens.len() + tokens.iter().filter(is_new).count();

        // Allow twice the limit: tokens that the primary has deleted may still be present here, and local tokens count
        // too.
        check::at_most("tokens", count, 2 * TOKENS_MAX)?;
        tokens.iter().try_for_each(|token| self.check_replicated_token(token))
    }
}

fn datacenters_of(known: &[KnownDatacenter]) -> Vec<&Datacenter> {
    known.iter().map(|known| &known.datacenter).collect()
}

fn check_replicated_policy(policy: &Policy) -> Result<(), Rejection> {
    if policy.id.is_reserved() {
        return Err(Rejection::BuiltIn { what: format!("policy {}", policy.id) });
    }
    check_policy_bounds(policy)
}

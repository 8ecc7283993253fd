//! Builds the records that a secondary hands back after a takeover, and merges them into the primary. The merge only
//! revokes tokens and certificates, and adopts the secondary's roots if they are newer.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::{ApplyContext, State, check, federation::check_facts, roots::check_root_form};
use crate::{
    acl::{AccessorId, Token},
    exposure::{CROSS_SIGNATURES_MAX, REVOKED_SERVERS_MAX, RootWarning},
    federation::{CaTable, DatacenterInfo, EmergencyControls, Page, REMOTE_ISSUERS_MAX, RemoteIssuer, Table},
    id::{Digest, KeyId, Revision},
    key::CERTIFICATE_BYTES_MAX,
    outcome::{Outcome, Rejection, WatchKey},
    revocation::{REASON_BYTES_MAX, REVOCATIONS_PER_BATCH_MAX, Revocation},
    root::{Ca, NewRoot, ROOTS_MAX, Root, RootPhase},
    rotation::FORGOTTEN_ACTIVATIONS_MAX,
    spiffe::Name,
    takeover::{HandbackPart, LostServers, ReplicaPosition},
    tombstone::{Lineage, TOMBSTONES_PER_BATCH_MAX, Tombstone, Withdrawn},
};

// These counts keep each part below 200 KiB, within the size limit of a request between datacenters.
const ISSUERS_PER_PART: usize = 8;

const TOKENS_PER_PART: usize = 2048;

impl State {
    /// Returns the secondaries that must hand back their records before they may replicate from this primary.
    pub fn awaited_handbacks(&self) -> impl Iterator<Item = &Name> {
        self.awaited_handbacks.iter()
    }

    pub fn awaits_handback(&self, datacenter: &Name) -> bool {
        self.awaited_handbacks.contains(datacenter)
    }

    /// Rejects revoking or tainting a retired root that a handback may need. The lost primary may have activated that
    /// root and revoked the active one, and no root would then be left to switch to.
    pub(crate) fn check_not_needed_by_handback(&self, root: &Root) -> Result<(), Rejection> {
        let is_inherited = self.roots_of_lost_servers().any(|root| root.phase == RootPhase::Active);
        let Some(name) = self.awaited_handbacks().next().filter(|_| is_inherited) else { return Ok(()) };
        let reason = format!(
            "datacenter `{name}` has not connected since this datacenter took over, and may use this root; connect or \
             remove that datacenter, or complete `carrack ca rotate` first"
        );
        Err(Rejection::WrongPhase { root: root.made.id, phase: root.phase.as_str().into(), reason })
    }

    /// Returns this secondary's position in the primary's log, or in the previous primary's log during a reattachment.
    pub(super) fn replica_position(&self) -> ReplicaPosition {
        let revision = |table| self.replication_progress(table).cursor.revision;
        self.former_position.unwrap_or(ReplicaPosition { ca: revision(Table::Ca), tokens: revision(Table::Tokens) })
    }

    /// Returns the parts that this secondary hands back, in the order in which the primary must merge them.
    pub fn handback(&self) -> Vec<HandbackPart> {
        let (Some(own), Some(cluster)) = (self.own_datacenter(), self.cluster()) else { return Vec::new() };
        let position = self.replica_position();
        let controls =
            EmergencyControls { is_halted: self.is_primary_halted(), tainted: self.tainted_roots().cloned().collect() };
        let table = Box::new(self.received_ca_table(cluster.trust_domain.clone()));
        let signatures = Some(self.shared_cross_signatures()).filter(|all| !all.is_empty());
        let mut parts = Vec::from_iter(signatures.map(HandbackPart::CrossSignatures));
        // The primary needs the recoveries to interpret the roots, and the roots to replace a revoked one.
        let tombstones = self.tombstones().by_key.values().map(|it| Tombstone::clone(it));
        let (recoveries, withdrawals): (Vec<_>, Vec<_>) =
            tombstones.partition(|it| matches!(it.subject, Withdrawn::Revisions { .. }));
        let batch = |batch: &[Tombstone]| HandbackPart::Tombstones(batch.into());
        parts.extend(recoveries.chunks(TOMBSTONES_PER_BATCH_MAX).map(batch));
        parts.push(HandbackPart::Ca { position: position.ca, table, controls });
        parts.extend(withdrawals.chunks(TOMBSTONES_PER_BATCH_MAX).map(batch));

        let issuers = self.issuers().map(|issuer| RemoteIssuer {
            id: issuer.id,
            datacenter: own.name.clone(),
            node: issuer.node,
            root: issuer.root,
            certificate: issuer.certificate.clone(),
            not_before: issuer.not_before,
            not_after: issuer.not_after,
            created: Revision::default(),
        });
        parts.extend(Vec::from_iter(issuers).chunks(ISSUERS_PER_PART).map(|it| HandbackPart::Issuers(it.into())));
        parts.push(HandbackPart::RevokedIssuers(self.revoked_issuers().all().map(|it| (**it).clone()).collect()));
        parts.extend(self.shared_removals().into_iter().map(|it| HandbackPart::RemovedDatacenter(it.into())));
        parts.extend(
            self.revoked_servers().chunks(REVOKED_SERVERS_MAX).map(|it| HandbackPart::RevokedServers(it.into())),
        );
        let revocations = Vec::from_iter(self.revocations().all().map(|it| Revocation::clone(it)));
        parts.extend(revocations.chunks(REVOCATIONS_PER_BATCH_MAX).map(|it| HandbackPart::Revocations(it.into())));

        let global = self.replicated_tokens();
        let mut tokens = Vec::from_iter(global.map(|token| (token.accessor, token.secret)));
        tokens.sort();
        let (mut after, mut rest) = (None, tokens.as_slice());
        loop {
            let (page, later) = rest.split_at(rest.len().min(TOKENS_PER_PART));
            let upto = page.last().filter(|_| !later.is_empty()).map(|(accessor, _)| accessor.0);
            parts.push(HandbackPart::Tokens {
                position: position.tokens,
                page: Page { after, upto },
                tokens: page.into(),
            });
            (after, rest) = (upto, later);
            if later.is_empty() {
                break;
            }
        }
        parts.push(HandbackPart::Done(Box::new(own.into()), self.own_servers()));
        parts
    }

    pub(super) fn merge_handback(
        &mut self,
        change: &mut ApplyContext,
        (name, cluster): (&Name, &Uuid),
        part: &HandbackPart,
    ) -> Result<Outcome, Rejection> {
        self.announcing_datacenter(name, cluster)?;
        if !self.awaits_handback(name) {
            return Err(check::invalid(format!("the handback of `{name}`"), "the primary has not requested it"));
        }
        match part {
            HandbackPart::Ca { position, table, controls } => return self.merge_ca(change, *position, table, controls),
            HandbackPart::CrossSignatures(all) => {
                check::at_most("cross-signatures", all.len(), CROSS_SIGNATURES_MAX)?;
                all.iter().for_each(|signature| self.merge_cross_signature(signature));
                change.touch(WatchKey::Roots(Ca::Mesh));
                change.touch(WatchKey::RevokedIssuers);
            }
            HandbackPart::RemovedDatacenter(removed) => self.merge_removal(change, cluster, removed)?,
            HandbackPart::RevokedServers(all) => self.merge_revoked_servers(change, all)?,
            HandbackPart::Tombstones(all) => self.merge_tombstones(change, all)?,
            HandbackPart::Issuers(issuers) => self.merge_issuers(change, name, issuers)?,
            HandbackPart::RevokedIssuers(all) => {
                self.check_replicated_revoked_issuers(all)?;
                self.replicate_revoked_issuers(change, all);
            }
            HandbackPart::Revocations(all) => self.merge_revocations(change, all)?,
            HandbackPart::Tokens { position, page, tokens } => {
                if let Some(taken_over) = self.takeover_behind_tokens(*position) {
                    let lineage = self.lineage_of_copy(*position);
                    self.merge_tokens(change, taken_over, &lineage, page, tokens)?;
                }
            }
            HandbackPart::Done(facts, servers) => {
                let facts = DatacenterInfo { name: name.clone(), cluster: *cluster, ..DatacenterInfo::clone(facts) };
                check_facts(&facts)?;
                self.announce_servers_of(change, name, cluster, servers)?;
                self.announce_datacenter(change, &facts)?;
                self.complete_handback(change, name);
            }
        }
        Ok(Outcome::Done)
    }

    fn merge_issuers(&mut self, change: &mut ApplyContext, name: &Name, all: &[RemoteIssuer]) -> Result<(), Rejection> {
        all.iter().try_for_each(|it| check::der("an issuer's certificate", &it.certificate, CERTIFICATE_BYTES_MAX))?;
        let is_new = |id: &KeyId| !self.remote_issuers.contains_key(id) && !self.issuers.contains_key(id);
        let capacity =
            REMOTE_ISSUERS_MAX.saturating_sub(self.remote_issuers().filter(|it| it.datacenter == *name).count());
        let new = all.iter().filter(|issuer| is_new(&issuer.id) && self.mesh().find(&issuer.root).is_some());
        for issuer in Vec::from_iter(new.take(capacity)) {
            let issuer = RemoteIssuer { datacenter: name.clone(), created: change.revision(), ..issuer.clone() };
            self.remote_issuers.insert(issuer.id, Arc::new(issuer));
            change.touch(WatchKey::RemoteIssuers);
        }
        Ok(())
    }

    fn merge_revocations(&mut self, change: &mut ApplyContext, all: &[Revocation]) -> Result<(), Rejection> {
        let is_new = |it: &&Revocation| self.revocations().find_by_key(it.key()).is_none_or(|own| own.until < it.until);
        let new = Vec::from_iter(all.iter().filter(is_new).cloned());
        self.check_replicated_revocations(&new)?;
        self.replicate_revocations(change, &new);
        new.iter().for_each(|it| change.record_for_replication(Table::Revocations, it.key().0));
        Ok(())
    }

    /// Returns the history of the secondary's copy at `position`. It is meaningful only for a recovered primary, whose
    /// records have revisions of the same log. Without a known recovery, the copy descends from every earlier revision.
    fn lineage_of_copy(&self, position: Revision) -> Lineage {
        let is_recovered = self.takeover.as_ref().is_some_and(|it| matches!(it.lost, LostServers::Own(_)));
        let cluster = self.cluster().filter(|_| is_recovered).map(|own| own.id);
        self.tombstones().lineage(cluster.unwrap_or_default(), position)
    }

    /// Deletes the inherited global tokens that the secondary lacks, if its copy descends from a state that had them.
    /// The lost primary must then have deleted them. This covers the deletions that have no tombstone.
    fn merge_tokens(
        &mut self,
        change: &mut ApplyContext,
        taken_over: Revision,
        lineage: &Lineage,
        page: &Page,
        tokens: &[(AccessorId, Digest)],
    ) -> Result<(), Rejection> {
        let kept = BTreeSet::from_iter(tokens);
        let own = self.acl.tokens_after(page.after.map(AccessorId)).take_while(|it| page.contains(it.accessor.0));
        let inherited = own.filter(|it| !it.is_local && !it.accessor.is_reserved() && it.created < taken_over);
        let inherited = inherited.filter(|it| !lineage.has_skipped(it.created));
        let deleted = inherited.filter(|it| !kept.contains(&(it.accessor, it.secret))).map(|it| it.accessor);
        Vec::from_iter(deleted).into_iter().try_for_each(|accessor| self.delete_token(change, accessor).map(drop))
    }

    /// Adopts the secondary's copy of the lost primary's CA table if it is newer than this state.
    fn merge_ca(
        &mut self,
        change: &mut ApplyContext,
        position: Revision,
        table: &CaTable,
        controls: &EmergencyControls,
    ) -> Result<Outcome, Rejection> {
        let Some(takeover) = self.takeover().cloned().filter(|it| position > it.position.ca) else {
            return Ok(Outcome::Done);
        };
        self.check_handed_back_ca(table, controls)?;
        // The changes are applied to copies, so that a rejected change discards the earlier ones.
        let (mut merged, mut merging) = (self.clone(), change.clone());
        merged.advance_ca_position(position);
        if merged.rotation().is_some_and(|rotation| rotation.id < takeover.revision) {
            merged.cancel_rotation(&mut merging);
        }
        merged.merge_roots(&mut merging, &takeover.roots, table, &self.lineage_of_copy(position))?;
        for tainted in &controls.tainted {
            if merged.mesh().find(&tainted.root).is_some_and(|root| root.phase == RootPhase::Retired) {
                merged.put_tainted(&mut merging, tainted.clone());
            }
        }
        if controls.is_halted {
            merged.set_halt(&mut merging, true);
        }
        if let Some(active) = table.roots.iter().find(|root| merged.is_active(&root.made.id)) {
            merged.rotate_if_key_is_lost(&mut merging, &active.made)?;
        }
        (*self, *change) = (merged, merging);
        Ok(Outcome::Done)
    }

    fn check_handed_back_ca(&self, table: &CaTable, controls: &EmergencyControls) -> Result<(), Rejection> {
        check::at_most("roots", table.roots.len().max(controls.tainted.len()), ROOTS_MAX)?;
        table.roots.iter().try_for_each(|root| check_root_form(&root.made))?;
        let mut reasons = controls.tainted.iter().map(|tainted| &tainted.reason);
        reasons.try_for_each(|reason| check::text("the reason for tainting a root", reason, REASON_BYTES_MAX))?;
        if table.activation > self.mesh.activation.saturating_add(FORGOTTEN_ACTIVATIONS_MAX) {
            let reason = format!("the primary's latest root activation is number {}", self.mesh.activation);
            return Err(check::invalid(format!("root activation {}", table.activation), reason));
        }
        Ok(())
    }

    fn is_active(&self, root: &KeyId) -> bool {
        self.mesh.active().is_some_and(|active| active.made.id == *root)
    }

    /// Replaces the `inherited` roots with those in `table`. A root that has disappeared from the secondary's copy may
    /// have been revoked, so it is banned.
    fn merge_roots(
        &mut self,
        change: &mut ApplyContext,
        inherited: &BTreeSet<KeyId>,
        table: &CaTable,
        lineage: &Lineage,
    ) -> Result<(), Rejection> {
        let was_known = |id: &&KeyId| self.mesh().find(id).is_none_or(|root| !lineage.has_skipped(root.created));
        let missing = inherited.iter().filter(|id| table.roots.iter().all(|root| root.made.id != **id));
        let missing = Vec::from_iter(missing.filter(was_known));
        let drop_missing = |state: &mut Self, change: &mut ApplyContext| {
            for id in &missing {
                if !state.is_active(id) {
                    state.ban_root_key(change, id);
                    // A secondary below feature level 4 cannot report whether the root was revoked or only pruned.
                    state.warn_signers_of(id, RootWarning::UnknownCrossSignatures);
                    state.drop_root(change, id);
                }
            }
        };
        drop_missing(self, change);
        let was_activated = |root: &&Root| root.phase != RootPhase::Prepared;
        for root in table.roots.iter().filter(was_activated) {
            let made = match self.external_provider(&root.made.provider).is_some() {
                true => NewRoot { sealed_key: None, ..root.made.clone() },
                false => root.made.without_key(),
            };
            // A banned root or a full trust bundle must not block the revocations in the later parts.
            if self.check_not_banned(&made).is_ok() && self.mesh().roots.len() < ROOTS_MAX {
                self.add_retired_root(change, &made)?;
                self.record_cross_signature(root);
            }
        }
        let Some(active) = self.mesh().active().cloned() else { return Ok(()) };
        let theirs = table.roots.iter().find(|root| root.phase == RootPhase::Active);
        let theirs =
            theirs.and_then(|root| self.mesh().find(&root.made.id)).filter(|it| self.tainted(&it.made.id).is_none());
        // A root that this primary has activated since the takeover stays active, with a higher activation number.
        match theirs.filter(|_| inherited.contains(&active.made.id)).cloned() {
            Some(root) if root.made.id != active.made.id => {
                self.cancel_rotation(change);
                let activation = table.activation.max(self.mesh().activation + 1);
                self.switch_active_root(change, Ca::Mesh, &root, activation);
                self.release_issuers_under(change, &root.made.id);
                self.put_key_kind(change, root.made.key_kind);
                drop_missing(self, change);
            }
            same => self.raise_activation(change, &active, table.activation + u64::from(same.is_none())),
        }
        Ok(())
    }

    pub(super) fn await_handback(&mut self, datacenter: &Name) {
        self.awaited_handbacks.insert(datacenter.clone());
    }

    fn complete_handback(&mut self, change: &mut ApplyContext, datacenter: &Name) {
        self.awaited_handbacks.remove(datacenter);
        change.touch(WatchKey::Datacenters);
    }

    /// Returns the revision of the takeover, if a secondary's tokens at `position` are no older than the inherited
    /// ones.
    fn takeover_behind_tokens(&self, position: Revision) -> Option<Revision> {
        let takeover = self.takeover.as_ref()?;
        (position > Revision(0) && position >= takeover.position.tokens).then_some(takeover.revision)
    }

    /// Records that the primary has adopted the lost primary's CA table at `position`, so that it ignores older copies.
    fn advance_ca_position(&mut self, position: Revision) {
        if let Some(takeover) = &mut self.takeover {
            Arc::make_mut(takeover).position.ca = position;
        }
    }

    /// Keeps `active` as the active root, with an activation number of at least `minimum`.
    fn raise_activation(&mut self, change: &mut ApplyContext, active: &Root, minimum: u64) {
        let activation = self.mesh.activation.max(minimum);

        self.mesh.activation = activation;
        self.put_root(change, Ca::Mesh, Root { activation, ..active.clone() });
    }

    /// Returns a secondary's copies of the primary's tokens, including the shadowed ones.
    fn replicated_tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.acl.tokens().filter(|token| !token.is_local).chain(self.hidden_tokens.values())
    }
}

//! Merges the records that a secondary hands back after a takeover. The merge only revokes tokens and certificates, and
//! adopts the secondary's roots if they are newer.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::{
    federation::{CaTable, DatacenterInfo, EmergencyControls, Table},
    id::{KeyId, Revision},
    outcome::{Outcome, Rejection, WatchKey},
    recovery::{
        lost_changes::{LostChange, LostEffect, LostKind},
        takeover::HandbackPart,
    },
    revocation::{
        Revocation,
        exposure::{CROSS_SIGNATURES_MAX, RootWarning},
        tombstone::Lineage,
    },
    roots::root::{Ca, NewRoot, ROOTS_MAX, Root, RootPhase},
    spiffe::Name,
    state::{
        ApplyContext, State, check, federation::datacenters::check_facts, recovery::history::check_history,
        replay::PAUSED_PROMOTION,
    },
};

impl State {
    pub(super) fn merge_handback(
        &mut self,
        change: &mut ApplyContext,
        (name, cluster): (&Name, &Uuid),
        part: &HandbackPart,
    ) -> Result<Outcome, Rejection> {
        self.federation.announcing_datacenter(&self.cluster, name, cluster)?;
        if !self.recovery.awaits_handback(name) {
            return Err(check::invalid(format!("the handback of `{name}`"), "the primary has not requested it"));
        }

        // After a rollback, positions do not show whether a copy descends from this state. The absence of a root or a
        // token from that copy then means nothing.
        let rollback = self.recovery.rollback_awaiting(name).cloned();

        match part {
            HandbackPart::Ca { position, table, controls } if rollback.is_some() => {
                let inherited = rollback.and_then(|rollback| rollback.position).unwrap_or_default();
                if *position > inherited.revision(Table::Ca) {
                    self.roots.check_handed_back_ca(table, controls)?;
                    self.merge_controls(change, controls);
                    self.record_lost_roots(table);
                }
            }
            HandbackPart::Tokens { .. } if rollback.is_some() => {}
            HandbackPart::Ca { position, table, controls } => return self.merge_ca(change, *position, table, controls),
            HandbackPart::CrossSignatures(signatures) => {
                check::at_most("cross-signatures", signatures.len(), CROSS_SIGNATURES_MAX)?;
                for signature in signatures {
                    self.roots.merge_cross_signature(&self.cluster, signature);
                }
                change.touch(WatchKey::Roots(Ca::Mesh));
                change.touch(WatchKey::RevokedIssuers);
            }
            HandbackPart::RemovedDatacenter(removed) => self.merge_removal(change, cluster, removed)?,
            HandbackPart::RevokedServers(servers) => self.merge_revoked_servers(change, servers)?,
            HandbackPart::Tombstones(tombstones) => self.merge_tombstones(change, tombstones)?,
            HandbackPart::Issuers(issuers) => self.issuance.merge_issuers(change, &self.roots, name, issuers)?,
            HandbackPart::RevokedIssuers(issuers) => {
                self.revocation.check_replicated_revoked_issuers(issuers)?;
                self.replicate_revoked_issuers(change, issuers);
            }
            HandbackPart::Revocations(revocations) => self.merge_revocations(change, revocations)?,
            HandbackPart::Tokens { position, page, tokens } => {
                if let Some(taken_over) = self.recovery.takeover_behind_tokens(*position) {
                    let lineage = self.recovery.lineage_of_copy(&self.cluster, &self.revocation, *position);
                    self.access.merge_tokens(change, &self.cluster, taken_over, &lineage, page, tokens)?;
                }
            }
            HandbackPart::History(history) => {
                check_history(history)?;
                // A longer history can fence another primary, which a refused datacenter must not be able to do.
                if self.claim_refusal(name).is_none() {
                    self.recovery.merge_history(change, &self.cluster, history);
                }
            }
            HandbackPart::ForbiddenPromotions(names) => self.merge_forbidden_promotions(change, names),
            HandbackPart::Done(facts, servers) => {
                let facts = DatacenterInfo { name: name.clone(), cluster: *cluster, ..DatacenterInfo::clone(facts) };
                check_facts(&facts)?;

                self.announce_servers_of(change, name, cluster, servers)?;
                self.federation.announce_datacenter(change, &self.cluster, &facts)?;
                self.recovery.complete_handback(change, name);
                self.resume_compromise_responses(change, name)?;
            }
        }
        Ok(Outcome::Done)
    }

    fn merge_revocations(&mut self, change: &mut ApplyContext, revocations: &[Revocation]) -> Result<(), Rejection> {
        let is_new = |received: &&Revocation| {
            self.revocation.revoked_leaves().find_by_key(received.key()).is_none_or(|own| own.until < received.until)
        };
        let new = Vec::from_iter(revocations.iter().filter(is_new).cloned());
        self.revocation.check_replicated_revocations(&new)?;

        self.replicate_revocations(change, &new);
        for revocation in &new {
            change.record_for_replication(Table::Revocations, revocation.key().0);
        }
        Ok(())
    }

    /// Adopts the secondary's copy of the lost primary's CA table if it is newer than this state.
    fn merge_ca(
        &mut self,
        change: &mut ApplyContext,
        position: Revision,
        table: &CaTable,
        controls: &EmergencyControls,
    ) -> Result<Outcome, Rejection> {
        let Some(takeover) = self.recovery.takeover().cloned().filter(|takeover| position > takeover.position.ca)
        else {
            return Ok(Outcome::Done);
        };
        self.roots.check_handed_back_ca(table, controls)?;

        // The changes are applied to copies, so that a rejected change discards the earlier ones.
        let mut merged = self.clone();
        let mut merging = change.clone();
        merged.recovery.advance_ca_position(position);
        if merged.roots.rotation().is_some_and(|rotation| rotation.id < takeover.revision) {
            merged.roots.cancel_rotation(&mut merging, &merged.cluster, &merged.issuance);
        }

        let lineage = self.recovery.lineage_of_copy(&self.cluster, &self.revocation, position);
        merged.merge_roots(&mut merging, &takeover.roots, table, &lineage)?;
        merged.merge_controls(&mut merging, controls);

        if let Some(active) = table.roots.iter().find(|root| merged.roots.is_active(&root.material.id)) {
            // A newer active root restarts the rotation, which must not undo the operator's pause.
            let was_paused = self.roots.rotation().is_some_and(|rotation| rotation.is_paused);
            let pauses = was_paused && self.cluster.supports(PAUSED_PROMOTION);
            merged.roots.rotate_if_key_is_lost(
                &mut merging,
                &merged.cluster,
                &merged.issuance,
                &active.material,
                pauses,
            )?;
        }

        *self = merged;
        *change = merging;
        Ok(Outcome::Done)
    }

    /// Lists the roots with certificates that a rolled-back primary lacks. Its next rotation removes them from every
    /// trust bundle.
    fn record_lost_roots(&mut self, table: &CaTable) {
        for root in &table.roots {
            let id = root.material.id;
            let is_known = self.roots.mesh().find(&id).is_some() || self.revocation.was_root_revoked(&id);

            if root.phase != RootPhase::Prepared && !is_known {
                let lost = LostChange { kind: LostKind::Root, name: id.to_string(), effect: LostEffect::Deleted };
                self.recovery.add_lost_change(lost);
            }
        }
    }

    fn merge_controls(&mut self, change: &mut ApplyContext, controls: &EmergencyControls) {
        for tainted in &controls.tainted {
            if self.roots.mesh().find(&tainted.root).is_some_and(|root| root.phase == RootPhase::Retired) {
                self.roots.put_tainted(change, &self.cluster, tainted.clone());
            }
        }
        if controls.is_halted {
            self.cluster.set_halt(change, true);
        }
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
        let was_known = |id: &&KeyId| self.roots.mesh().find(id).is_none_or(|root| !lineage.has_skipped(root.created));
        let missing = inherited.iter().filter(|id| table.roots.iter().all(|root| root.material.id != **id));
        let missing = Vec::from_iter(missing.filter(was_known));
        let drop_missing = |state: &mut Self, change: &mut ApplyContext| {
            for id in &missing {
                if !state.roots.is_active(id) {
                    state.roots.ban_root_key(change, &state.cluster, id);
                    // A secondary below feature level 4 cannot report whether the root was revoked or only pruned.
                    state.roots.warn_signers_of(&state.cluster, id, RootWarning::UnknownCrossSignatures);
                    state.drop_root(change, id);
                }
            }
        };
        drop_missing(self, change);

        let was_activated = |root: &&Root| root.phase != RootPhase::Prepared;
        for root in table.roots.iter().filter(was_activated) {
            let material = if self.roots.external_provider(&root.material.provider).is_some() {
                NewRoot { sealed_key: None, ..root.material.clone() }
            } else {
                root.material.without_key()
            };
            // A banned root or a full trust bundle must not block the revocations in the later parts.
            if self.roots.check_not_banned(&self.cluster, &material).is_ok()
                && self.roots.mesh().roots.len() < ROOTS_MAX
            {
                self.add_retired_root(change, &material)?;
                self.roots.record_cross_signature(&self.cluster, root);
            }
        }

        let Some(active) = self.roots.mesh().active().cloned() else { return Ok(()) };
        let secondary_active = table.roots.iter().find(|root| root.phase == RootPhase::Active);
        let secondary_active = secondary_active
            .and_then(|root| self.roots.mesh().find(&root.material.id))
            .filter(|root| self.roots.tainted(&root.material.id).is_none());

        // A root that this primary has activated since the takeover stays active, with a higher activation number.
        match secondary_active.filter(|_| inherited.contains(&active.material.id)).cloned() {
            Some(root) if root.material.id != active.material.id => {
                self.roots.cancel_rotation(change, &self.cluster, &self.issuance);
                let activation = table.activation.max(self.roots.mesh().activation + 1);
                self.roots.switch_active_root(change, &self.cluster, &self.issuance, Ca::Mesh, &root, activation);
                self.release_issuers_under(change, &root.material.id);
                self.roots.put_key_kind(change, root.material.key_kind);
                drop_missing(self, change);
            }
            same => self.roots.raise_activation(
                change,
                &self.cluster,
                &active,
                table.activation + u64::from(same.is_none()),
            ),
        }
        Ok(())
    }
}

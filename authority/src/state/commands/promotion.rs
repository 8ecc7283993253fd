//! Promotes a secondary to replace a lost primary.

use std::sync::Arc;

use crate::{
    federation::{Datacenter, Table},
    id::KeyId,
    outcome::{Outcome, Rejection},
    recovery::{
        history::{EpochCause, LogPosition, PrimaryHistory},
        takeover::LostServers,
    },
    roots::root::{Root, SealedKey},
    state::{ApplyContext, State, check, cluster::recipients::check_sealed_key, recovery::history::check_history},
};

impl State {
    /// Returns the root under which this secondary would issue after a promotion: the last one that the primary
    /// activated.
    pub fn root_after_promotion(&self) -> Result<Arc<Root>, Rejection> {
        let refused = |reason: &str| check::invalid("the promotion", reason);
        if self.cluster.primary().is_none() {
            return Err(refused("this datacenter is already the primary"));
        }

        let pending = self.roots.pending_activation().and_then(|pending| self.roots.mesh().find(&pending.root));
        pending
            .or(self.roots.mesh().active())
            .cloned()
            .ok_or_else(|| refused("this datacenter has never received a root"))
    }

    /// Validates a promotion, and applies the primary's last activation. Returns the active root and that primary.
    pub(super) fn prepare_promotion(
        &mut self,
        change: &mut ApplyContext,
        root_key: Option<&(KeyId, SealedKey)>,
    ) -> Result<(Arc<Root>, Arc<Datacenter>), Rejection> {
        let root = self.root_after_promotion()?;
        if let Some((id, sealed)) = root_key {
            if *id != root.material.id {
                return Err(check::invalid(format!("the key of root {id}"), "another root has been activated"));
            }
            check_sealed_key(sealed)?;
            self.cluster.check_recipients(sealed)?;
        }

        let former = self.cluster.primary().and_then(|name| self.federation.datacenter(name)).cloned();
        let former = former.ok_or_else(|| check::not_found("the primary datacenter"))?;

        if let Some(pending) = self.roots.pending_activation() {
            self.apply_pending_activation(change, pending.activation)?;
        }
        Ok((root, former))
    }

    pub(super) fn promote(
        &mut self,
        change: &mut ApplyContext,
        root_key: Option<&(KeyId, SealedKey)>,
        pauses_before_activation: bool,
    ) -> Result<Outcome, Rejection> {
        let (root, former) = self.prepare_promotion(change, root_key)?;

        // During a full sync, the table already contains tokens from the revision at which the sync started.
        let sync_revision = self.federation.replication_progress(Table::Tokens).cursor.reading;
        let mut position = self.recovery.replica_position(&self.federation);
        position.tokens = position.tokens.max(sync_revision.unwrap_or_default());

        let inherited = self.position_of_tables(&former.name);
        self.promote_parts(change, root_key, EpochCause::Promotion, inherited);
        self.remove_datacenter(change, &former.name)?;
        self.roots.add_former_primary(change, &self.cluster, &former.name);

        let lost = LostServers::Primary(former.name.clone(), former.cluster);
        self.begin_takeover(change, lost, former.wan_addresses.clone(), position);
        self.finish_promotion(change, &root, pauses_before_activation)
    }

    /// Promotes this secondary although its primary runs, because each is the other's secondary. One of them was the
    /// primary until a rollback, so no server is lost, and the secondaries' positions are in an unknown log.
    pub(super) fn promote_mutual(
        &mut self,
        change: &mut ApplyContext,
        root_key: Option<&(KeyId, SealedKey)>,
        history: &PrimaryHistory,
        pauses_before_activation: bool,
    ) -> Result<Outcome, Rejection> {
        check_history(history)?;
        let (root, former) = self.prepare_promotion(change, root_key)?;

        if !history.is_empty() && !self.recovery.history().extends(history) {
            self.recovery.set_history(change, history);
        }
        self.recovery.end_history_with(change, &former);
        self.federation.put_secondary(change, &former);
        self.promote_parts(change, root_key, EpochCause::MutualPromotion, None);

        self.recovery.limit_handbacks(change, &self.cluster);
        self.recovery.start_handback_hold(change);
        self.inherit_all_roots();
        self.reset_change_histories(change);
        self.finish_promotion(change, &root, pauses_before_activation)
    }

    fn finish_promotion(
        &mut self,
        change: &mut ApplyContext,
        root: &Root,
        pauses_before_activation: bool,
    ) -> Result<Outcome, Rejection> {
        self.roots.share_banned_keys(change, &self.cluster);

        if let Some(own) = self.cluster.identity().cloned() {
            self.resume_compromise_responses(change, &own.datacenter)?;
        }
        self.roots.rotate_if_key_is_lost(
            change,
            &self.cluster,
            &self.issuance,
            &root.material,
            pauses_before_activation,
        )
    }

    pub(super) fn promote_parts(
        &mut self,
        change: &mut ApplyContext,
        root_key: Option<&(KeyId, SealedKey)>,
        cause: EpochCause,
        inherited: Option<LogPosition>,
    ) {
        let Self {
            cluster,
            federation,
            roots,
            issuance,
            access,
            revocation,
            recovery,
            catalog,
            revisions: _,
            index: _,
        } = self;

        cluster.on_promote(change);
        federation.on_promote();
        roots.on_promote(change, cluster, root_key);
        issuance.on_promote(change, cluster);
        access.on_promote(change);
        revocation.on_promote();
        recovery.on_promote(federation);
        recovery.append_epoch(change, cluster, cause, inherited);
        catalog.on_federation_change();
    }
}

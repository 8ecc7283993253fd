//! Stores the history of primaries, and the proofs with which a datacenter changes its primary.

use std::sync::Arc;

use uuid::Uuid;

use super::RecoveryState;
use crate::{
    federation::Datacenter,
    id::Digest,
    key::Der,
    levels::readers::Reader,
    outcome::{Outcome, Rejection, WatchKey},
    recovery::{
        command::SPENT_TOKENS_MAX,
        history::{EPOCHS_MAX, Epoch, EpochCause, LogBranch, LogPosition, PrimaryHistory, Succession},
        promotion::{PromotionCertificate, SIGNATURE_BYTES_MAX},
    },
    state::{ApplyContext, ClusterState, FederationState, check, replay::PRIMARY_HISTORY},
};

impl RecoveryState {
    pub fn history(&self) -> &PrimaryHistory {
        &self.history
    }

    /// Returns the certificate of the key that can certify the successor of this datacenter's primary.
    pub const fn primary_succession_key(&self) -> Option<&Der> {
        self.primary_succession_key.as_ref()
    }

    pub fn promotion_certificate(&self) -> Option<&PromotionCertificate> {
        self.promotion_certificate.as_deref()
    }

    /// Returns whether this datacenter has already used a federation token. Only the token's issuer knows that
    /// otherwise, and a former primary could deny it to get its role back.
    pub fn has_spent_token(&self, secret: &Digest) -> bool {
        self.spent_tokens.contains(secret)
    }

    /// Returns the branch of the log that this datacenter replicates from `primary`, or writes as that primary.
    pub(in crate::state) fn branch_of(&self, primary: Uuid) -> LogBranch {
        let epoch = self.history.accession_of(primary).map(|epoch| epoch.id);
        LogBranch { epoch, rolled_back_at: self.primary_rollback }
    }

    /// Returns whether a federation token may replace this primary's record of `member`.
    pub(in crate::state) fn may_reattach(&self, member: &Datacenter) -> bool {
        // A secondary that has followed a promotion automatically still accepts the token that it used to need.
        let is_inherited = self.history.last_handover().is_some_and(|(_, promotion)| {
            promotion.cause == EpochCause::Promotion && member.created < promotion.revision
        });

        self.awaits_handback(&member.name) || self.history.names(member.cluster) || is_inherited
    }

    /// Records the first epoch once every datacenter can record the later ones.
    pub(in crate::state) fn start_history(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
    ) {
        // An awaited secondary may hand back a history that a rollback has lost.
        let may_start = self.history.is_empty() && self.awaited_handbacks.is_empty();
        if !may_start || !cluster.supports(PRIMARY_HISTORY) || !cluster.acts_as_primary() {
            return;
        }

        let level_of =
            |other: &Arc<Datacenter>| cluster.level_of(&Reader::Datacenter(other.name.clone(), other.cluster));
        if federation.datacenters().map(level_of).min().is_some_and(|level| level >= PRIMARY_HISTORY) {
            self.push_epoch(change, cluster, EpochCause::Start, None);
        }
    }

    /// Begins an epoch of this datacenter, if the federation has a history.
    pub(in crate::state) fn append_epoch(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        cause: EpochCause,
        inherited: Option<LogPosition>,
    ) {
        if !self.history.is_empty() {
            self.push_epoch(change, cluster, cause, inherited);
        }
    }

    /// Makes `primary` the last in the history, so that the next epoch shows which datacenter it has replaced.
    pub(in crate::state) fn end_history_with(&mut self, change: &ApplyContext, primary: &Datacenter) {
        if !self.history.ends_with(primary.cluster) {
            let identity = (primary.name.clone(), primary.cluster);
            Arc::make_mut(&mut self.history).push(Epoch::new(
                identity,
                EpochCause::Start,
                change.revision(),
                change.now,
            ));
        }
    }

    fn push_epoch(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        cause: EpochCause,
        inherited: Option<LogPosition>,
    ) {
        let Some(own) = cluster.identity() else { return };

        let epoch = Epoch::new((own.datacenter.clone(), own.id), cause, change.revision(), change.now);
        Arc::make_mut(&mut self.history).push(Epoch { inherited, ..epoch });
        change.touch(WatchKey::Datacenters);
    }

    pub(in crate::state) fn set_history(&mut self, change: &mut ApplyContext, history: &PrimaryHistory) {
        if *self.history != *history {
            self.history = Arc::new(history.clone());
            change.touch(WatchKey::Datacenters);
        }
    }

    /// Adopts the records of the cluster `primary`, unless it has lost epochs of its own that this secondary has.
    pub(in crate::state) fn replicate_succession(
        &mut self,
        change: &mut ApplyContext,
        primary: Uuid,
        received: &Succession,
    ) {
        self.primary_succession_key.clone_from(&received.key);
        self.primary_rollback = received.rolled_back_at;

        let is_earlier = received.history.is_empty() || self.history.extends(&received.history);
        if !(is_earlier && self.history.ends_with(primary)) {
            self.set_history(change, &received.history);
        }
    }

    /// Adopts a secondary's history if it continues this primary's own, and still ends with this primary.
    pub(in crate::state) fn merge_history(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        received: &PrimaryHistory,
    ) {
        let is_later = self.history.is_empty() || received.extends(&self.history);
        if is_later && cluster.identity().is_some_and(|own| received.ends_with(own.id)) {
            self.set_history(change, received);
        }
    }

    pub(in crate::state) fn certify(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        certificate: &PromotionCertificate,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("a promotion certificate")?;
        check::at_most("bytes in a signature", certificate.signature.len(), SIGNATURE_BYTES_MAX)?;

        let handover = self.history.last_handover().map(|(previous, epoch)| (previous.id, epoch.id, epoch.cluster));
        if handover != Some((certificate.previous, certificate.epoch, certificate.cluster)) {
            return Err(check::invalid("the promotion certificate", "it is for another promotion"));
        }

        self.promotion_certificate = Some(Arc::new(certificate.clone()));
        change.touch(WatchKey::Cluster);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn spend_token(&mut self, secret: Digest) -> Outcome {
        if !self.has_spent_token(&secret) {
            let tokens = Arc::make_mut(&mut self.spent_tokens);
            tokens.push(secret);
            tokens.drain(..tokens.len().saturating_sub(SPENT_TOKENS_MAX));
        }
        Outcome::Done
    }
}

pub(in crate::state) fn check_history(history: &PrimaryHistory) -> Result<(), Rejection> {
    check::at_most("epochs", history.epochs.len(), EPOCHS_MAX)
}

//! Tracks a takeover until the lost servers can no longer sign, promotes a secondary, and fences a primary that a
//! promoted secondary has superseded.

use std::sync::Arc;

use uuid::Uuid;

use super::{ApplyContext, Histories, State, check, roots::check_sealed_key};
use crate::{
    exposure::RootWarning,
    federation::Table,
    id::KeyId,
    levels::UNLOGGED_ROOTS,
    outcome::{Outcome, Rejection, WatchKey},
    root::{BUILTIN, Ca, NewRoot, Root, RootPhase, SealedKey},
    rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    spiffe::Name,
    takeover::{LostServers, ReplicaPosition, Takeover},
};

impl State {
    pub const fn takeover(&self) -> Option<&Arc<Takeover>> {
        self.takeover.as_ref()
    }

    /// Returns the roots in the trust bundle under which the lost servers of a takeover can sign.
    pub fn roots_of_lost_servers(&self) -> impl Iterator<Item = &Arc<Root>> {
        self.takeover.iter().flat_map(|takeover| &takeover.roots).filter_map(|id| self.mesh.find(id))
    }

    /// Returns the promoted datacenter that has replaced this one as the primary.
    pub const fn superseded_by(&self) -> Option<&Name> {
        self.superseded_by.as_ref()
    }

    /// Returns the root under which this secondary would issue after a promotion: the last one that the primary
    /// activated.
    pub fn root_after_promotion(&self) -> Result<Arc<Root>, Rejection> {
        let refused = |reason: &str| check::invalid("the promotion", reason);
        if self.primary.is_none() {
            return Err(refused("this datacenter is already the primary"));
        }
        let pending = self.pending_activation.and_then(|pending| self.mesh.find(&pending.root));
        pending.or(self.mesh.active()).cloned().ok_or_else(|| refused("this datacenter has never received a root"))
    }

    pub(super) fn promote(
        &mut self,
        change: &mut ApplyContext,
        root_key: Option<&(KeyId, SealedKey)>,
    ) -> Result<Outcome, Rejection> {
        let root = self.root_after_promotion()?;
        if let Some((id, sealed)) = root_key {
            if *id != root.made.id {
                return Err(check::invalid(format!("the key of root {id}"), "another root has been activated"));
            }
            check_sealed_key(sealed)?;
            self.check_recipients(sealed)?;
        }
        let former = self.primary.as_ref().and_then(|name| self.datacenters.get(name)).cloned();
        let former = former.ok_or_else(|| check::not_found("the primary datacenter"))?;
        if let Some(pending) = self.pending_activation {
            self.apply_pending_activation(change, pending.activation)?;
        }
        // During a full sync, the table already contains tokens from the revision at which the sync started.
        let (mut position, tokens) = (self.replica_position(), self.replication_progress(Table::Tokens).cursor);
        position.tokens = position.tokens.max(tokens.reading.unwrap_or_default());
        (self.primary, self.former_position) = (None, None);
        // The former primary has bootstrapped the ACLs. Another bootstrap would give any local user a management token.
        self.acl.bootstrapped = change.revision();
        self.followed.clear();
        self.hidden_tokens.clear();
        // The other secondaries receive this datacenter's revocations in the full sync that follows.
        (self.unforwarded_revocations, self.replicated_issuers) = Default::default();
        // Only the previous primary knew the issuers under the roots that have been pruned.
        for pruned in self.trusted_roots().iter().filter(|id| self.mesh.find(id).is_none()).collect::<Vec<_>>() {
            self.warn_signers_of(pruned, RootWarning::IncompleteHistory);
        }
        self.remove_datacenter(change, &former.name)?;
        if std::mem::take(&mut self.is_primary_halted) {
            self.set_halt(change, true)?;
        }
        for found in self.mesh.bundle() {
            let made = match root_key.filter(|(id, _)| *id == found.made.id) {
                Some((_, sealed)) => {
                    NewRoot { provider: BUILTIN.into(), sealed_key: Some(sealed.clone()), ..found.made.clone() }
                }
                None => found.made.without_key(),
            };
            let phase = if found.phase == RootPhase::Active { RootPhase::Active } else { RootPhase::Retired };
            self.put_root(change, Ca::Mesh, Root { made, phase, ..Root::clone(&found) });
        }
        self.awaited_handbacks = self.datacenters.keys().cloned().collect();
        let lost = LostServers::Primary(former.name.clone(), former.cluster);
        self.begin_takeover(change, lost, former.wan_addresses.clone(), position);
        self.rotate_if_key_is_lost(change, &root.made)
    }

    /// Records a takeover of the current roots, and makes every secondary resynchronize its tables.
    pub(super) fn begin_takeover(
        &mut self,
        change: &mut ApplyContext,
        lost: LostServers,
        addresses: Vec<String>,
        position: ReplicaPosition,
    ) {
        let (at, revision, roots) = (change.now, change.revision(), Default::default());
        self.takeover =
            Some(Arc::new(Takeover { lost, addresses, at, revision, roots, position, is_dismissed: false }));
        self.inherit_all_roots();
        if self.primary.is_none() {
            self.histories = Histories::default();
            for table in Table::ALL {
                self.histories.for_table_mut(table).into_iter().for_each(|history| history.set_forgotten(revision));
            }
        }
        change.touch(WatchKey::Cluster);
    }

    pub(super) fn inherit_all_roots(&mut self) {
        self.mesh.bundle().iter().for_each(|root| self.inherit_root(&root.made.id));
    }

    /// Records that the lost servers can sign under a root, and may have issued certificates under it.
    pub(super) fn inherit_root(&mut self, id: &KeyId) {
        if let Some(takeover) = &mut self.takeover {
            let roots = &mut Arc::make_mut(takeover).roots;
            roots.retain(|id| self.mesh.roots.contains_key(id));
            roots.insert(*id);
        }
        self.mark_unlogged(id);
    }

    /// Records that a root may have certificates that are not in the issuance log.
    pub(super) fn mark_unlogged(&mut self, id: &KeyId) {
        let Some(root) = self.mesh.find(id).filter(|_| self.supports(UNLOGGED_ROOTS)).cloned() else { return };
        self.unlogged_roots.insert(*id);
        if root.phase == RootPhase::Retired {
            self.record_fence(&root, self.mesh.activation);
        }
    }

    /// Starts a rotation to a new built-in root if the active root's key is lost. `original` is that root as the lost
    /// primary had it. Only an operator may replace a root from an external provider or a company CA, and `status`
    /// reports every rotation that does not start here.
    pub(super) fn rotate_if_key_is_lost(
        &mut self,
        change: &mut ApplyContext,
        original: &NewRoot,
    ) -> Result<Outcome, Rejection> {
        let is_lost = self.mesh.active().is_some_and(|active| active.made.is_key_lost());
        if !is_lost || original.provider != BUILTIN || !original.chain.is_empty() || self.check_may_rotate().is_err() {
            return Ok(Outcome::Done);
        }
        let request = RotationRequest {
            cause: RotationCause::LostKey,
            expected_active: original.id,
            wanted: RootSource::Generated { provider: BUILTIN.into(), key_kind: original.key_kind },
            is_cross_signed: false,
            pauses_before_activation: false,
            ack_timeout: ACK_TIMEOUT,
        };
        self.start_rotation(change, &request)
    }

    pub(super) fn dismiss_lost_servers(&mut self, change: &mut ApplyContext) -> Outcome {
        if let Some(takeover) = &mut self.takeover {
            Arc::make_mut(takeover).is_dismissed = true;
            change.touch(WatchKey::Cluster);
        }
        Outcome::Done
    }

    /// Deletes the takeover once the lost servers are harmless and every secondary has handed back its records.
    pub(super) fn expire_takeover(&mut self, change: &mut ApplyContext) {
        let Some(takeover) = self.takeover.as_ref().filter(|_| self.awaited_handbacks.is_empty()) else { return };
        if takeover.is_dismissed || self.roots_of_lost_servers().next().is_none() {
            self.takeover = None;
            change.touch(WatchKey::Cluster);
        }
    }

    pub(super) fn supersede(
        &mut self,
        change: &mut ApplyContext,
        datacenter: &Name,
        cluster: &Uuid,
    ) -> Result<Outcome, Rejection> {
        self.announcing_datacenter(datacenter, cluster)?;
        if self.superseded_by.is_none() {
            self.superseded_by = Some(datacenter.clone());
            change.touch(WatchKey::Cluster);
        }
        Ok(Outcome::Done)
    }
}

//! Tracks a takeover until the lost servers can no longer sign, promotes a secondary, and fences a primary that a
//! promoted secondary has superseded.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::{ApplyContext, State, check, roots::check_sealed_key};
use crate::{
    acl::{PolicyId, Token},
    exposure::RootWarning,
    federation::Table,
    id::{KeyId, Revision},
    levels::{TAKEOVER_REPAIRS, UNLOGGED_ROOTS},
    outcome::{Outcome, Rejection, WatchKey},
    redacted::Redacted,
    root::{BUILTIN, Ca, NewRoot, Root, RootPhase, SealedKey},
    rotation::{ACK_TIMEOUT, RootSource, Rotation, RotationCause, RotationRequest},
    spiffe::Name,
    takeover::{FORMER_TAKEOVERS_MAX, HANDBACK_HOLD_MAX, LostServers, ReplicaPosition, RootKeyLocation, Takeover},
};

impl State {
    pub const fn takeover(&self) -> Option<&Arc<Takeover>> {
        self.takeover.as_ref()
    }

    /// Returns the current takeover and the remembered earlier ones.
    pub fn takeovers(&self) -> impl Iterator<Item = &Arc<Takeover>> {
        self.takeover.iter().chain(self.former_takeovers.iter())
    }

    /// Returns why this recovered datacenter serves no trust bundle and issues nothing yet, or `None` if it does.
    pub fn handback_hold(&self) -> Option<String> {
        self.has_handback_hold().then(|| {
            let names = Vec::from_iter(self.primary().into_iter().chain(self.awaited_handbacks()).map(Name::as_str));
            format!(
                "this datacenter was recovered from a backup, and waits for the revocations that {} may have. It \
                 serves no trust bundle and issues no certificates until then, for at most {} s",
                names.join(", "),
                HANDBACK_HOLD_MAX.as_secs()
            )
        })
    }

    /// Ends the hold once every secondary has handed back its records, or this secondary has the primary's roots.
    pub(super) fn release_hold_if_synced(&mut self, change: &mut ApplyContext) {
        let is_waiting = |takeover: &Arc<Takeover>| match self.primary() {
            Some(_) => self.replication_progress(Table::Ca).heard_at < takeover.at,
            None => !self.awaited_handbacks.is_empty() && matches!(takeover.lost, LostServers::Own(_)),
        };
        if self.has_handback_hold && !self.takeover.as_ref().is_some_and(is_waiting) {
            self.end_handback_hold(change);
        }
    }

    pub(super) fn end_handback_hold(&mut self, change: &mut ApplyContext) -> Outcome {
        if std::mem::take(&mut self.has_handback_hold) {
            change.touch(WatchKey::Cluster);
            change.touch(WatchKey::Roots(Ca::Mesh));
        }
        Outcome::Done
    }

    /// Returns whether a takeover has left this primary without a management token.
    pub fn has_lost_management(&self) -> bool {
        let is_management = |policies: &[PolicyId]| policies.contains(&PolicyId::GLOBAL_MANAGEMENT);
        let manages = |token: &Arc<Token>| {
            let mut roles = token.roles.iter().filter_map(|id| self.acl().role(*id));
            is_management(&token.policies) || roles.any(|role| is_management(&role.policies))
        };
        let is_bootstrapped = self.primary().is_none() && self.acl().bootstrapped() != Revision::default();
        self.takeover().is_some() && is_bootstrapped && !self.acl().tokens().any(manages)
    }

    /// Returns the roots in the trust bundle under which the lost servers of a takeover can sign.
    pub fn roots_of_lost_servers(&self) -> impl Iterator<Item = &Arc<Root>> {
        self.takeover.iter().flat_map(|takeover| &takeover.roots).filter_map(|id| self.mesh().find(id))
    }

    /// Returns the promoted datacenter that has replaced this one as the primary.
    pub const fn superseded_by(&self) -> Option<&Name> {
        self.superseded_by.as_ref()
    }

    /// Returns the root under which this secondary would issue after a promotion: the last one that the primary
    /// activated.
    pub fn root_after_promotion(&self) -> Result<Arc<Root>, Rejection> {
        let refused = |reason: &str| check::invalid("the promotion", reason);
        if self.primary().is_none() {
            return Err(refused("this datacenter is already the primary"));
        }
        let pending = self.pending_activation().and_then(|pending| self.mesh().find(&pending.root));
        pending.or(self.mesh().active()).cloned().ok_or_else(|| refused("this datacenter has never received a root"))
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
            self.set_halt(change, true);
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
        self.share_banned_keys(change);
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
        self.record_takeover(change, lost, addresses, position);
        self.inherit_all_roots();

        if self.primary().is_none() {
            // The reset also discards the history entries of this command so far.
            self.store_pending(change);
            self.reset_histories(change);
        }
    }

    /// Ends the current takeover, and remembers its lost servers.
    pub(super) fn retire_takeover(&mut self) {
        if let Some(takeover) = self.takeover.take() {
            self.remember_lost_servers(takeover);
        }
    }

    pub(super) fn remember_lost_servers(&mut self, takeover: Arc<Takeover>) {
        if self.supports(TAKEOVER_REPAIRS) {
            let all = Arc::make_mut(&mut self.former_takeovers);
            all.retain(|earlier| earlier.lost != takeover.lost);
            all.insert(0, takeover);
            all.truncate(FORMER_TAKEOVERS_MAX);
        }
    }

    /// Returns whether the lost servers are a former primary that is a member of the federation again.
    pub fn has_rejoined(&self, lost: &LostServers) -> bool {
        matches!(lost, LostServers::Primary(name, cluster) if self.datacenter(name).is_some_and(|it| it.cluster == *cluster))
    }

    /// Marks the key of a root as available again. Returns the automatic rotation that is no longer needed.
    fn put_restored_key(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        key: &RootKeyLocation,
    ) -> Result<Option<Arc<Rotation>>, Rejection> {
        self.require_primary("the mesh CA's roots")?;
        let root = self.require_root(Ca::Mesh, id)?;
        if !root.made.is_key_lost() {
            return Ok(None);
        }
        let (provider, sealed_key) = match key {
            RootKeyLocation::Sealed(sealed) => {
                check_sealed_key(sealed)?;
                self.check_recipients(sealed)?;
                (BUILTIN.into(), Some(sealed.clone()))
            }
            RootKeyLocation::Provider(provider) if self.outside_providers.contains_key(provider) => {
                (provider.clone(), None)
            }
            RootKeyLocation::Provider(provider) => {
                return Err(check::not_found(format!("the CA provider `{}`", Redacted::new(provider))));
            }
        };
        let made = NewRoot { provider, sealed_key, ..root.made.clone() };
        self.put_root(change, Ca::Mesh, Root { made, ..Root::clone(&root) });
        change.touch(WatchKey::CaConfig);
        let is_needless = |it: &Arc<Rotation>| it.cause == RotationCause::LostKey && root.phase == RootPhase::Active;
        Ok(self.rotation.clone().filter(|rotation| rotation.former == *id && is_needless(rotation)))
    }

    pub(super) fn inherit_all_roots(&mut self) {
        self.mesh().bundle().iter().for_each(|root| self.inherit_root(&root.made.id));
    }

    /// Records that the lost servers can sign under a root, and may have issued certificates under it.
    pub(super) fn inherit_root(&mut self, id: &KeyId) {
        self.add_root_of_lost_servers(id);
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
        for takeover in self.takeover.iter_mut().chain(Arc::make_mut(&mut self.former_takeovers)) {
            Arc::make_mut(takeover).is_dismissed = true;
            change.touch(WatchKey::Cluster);
        }
        Outcome::Done
    }

    /// Ends the takeover once the lost servers cannot sign under a trusted root, and every secondary has handed back
    /// its records.
    pub(super) fn expire_takeover(&mut self, change: &mut ApplyContext) {
        if let Some(position) = self.former_takeovers.iter().position(|it| self.has_rejoined(&it.lost)) {
            Arc::make_mut(&mut self.former_takeovers).remove(position);
        }
        let Some(takeover) = self.takeover.as_ref().filter(|_| self.awaited_handbacks.is_empty()) else { return };
        if takeover.is_dismissed || self.roots_of_lost_servers().next().is_none() {
            self.retire_takeover();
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

    pub(super) fn restore_root_key(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        key: &RootKeyLocation,
    ) -> Result<Outcome, Rejection> {
        if let Some(rotation) = self.put_restored_key(change, id, key)? {
            self.abandon_rotation(change, &rotation);
        }
        Ok(Outcome::Done)
    }

    /// Replaces the current takeover with a new one, which has no roots yet.
    fn record_takeover(
        &mut self,
        change: &mut ApplyContext,
        lost: LostServers,
        addresses: Vec<String>,
        position: ReplicaPosition,
    ) {
        self.retire_takeover();

        self.takeover = Some(Arc::new(Takeover {
            lost,
            addresses,
            at: change.now,
            revision: change.revision(),
            roots: BTreeSet::new(),
            position,
            is_dismissed: false,
        }));
        change.touch(WatchKey::Cluster);
    }

    /// Adds a root to the current takeover, and removes the roots that have left the trust bundle.
    fn add_root_of_lost_servers(&mut self, id: &KeyId) {
        let inherited = self.roots_of_lost_servers().map(|root| root.made.id).chain([*id]).collect();

        if let Some(takeover) = &mut self.takeover {
            Arc::make_mut(takeover).roots = inherited;
        }
    }
}

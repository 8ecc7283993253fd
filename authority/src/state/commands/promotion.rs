//! Promotes a secondary to replace a lost primary.

use std::sync::Arc;

use crate::{
    exposure::RootWarning,
    federation::Table,
    id::KeyId,
    outcome::{Outcome, Rejection},
    root::{BUILTIN, Ca, NewRoot, Root, RootPhase, SealedKey},
    state::{ApplyContext, State, check, cluster::recipients::check_sealed_key},
    takeover::LostServers,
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
            self.cluster.check_recipients(sealed)?;
        }
        let former = self.cluster.primary.as_ref().and_then(|name| self.federation.datacenters.get(name)).cloned();
        let former = former.ok_or_else(|| check::not_found("the primary datacenter"))?;
        if let Some(pending) = self.roots.pending_activation {
            self.apply_pending_activation(change, pending.activation)?;
        }
        // During a full sync, the table already contains tokens from the revision at which the sync started.
        let (mut position, tokens) = (
            self.recovery.replica_position(&self.federation),
            self.federation.replication_progress(Table::Tokens).cursor,
        );
        position.tokens = position.tokens.max(tokens.reading.unwrap_or_default());
        (self.cluster.primary, self.recovery.former_position) = (None, None);
        // The former primary has bootstrapped the ACLs. Another bootstrap would give any local user a management token.
        self.access.acl.bootstrapped = change.revision();
        self.federation.followed.clear();
        self.access.hidden_tokens.clear();
        // The other secondaries receive this datacenter's revocations in the full sync that follows.
        (self.revocation.unforwarded_revocations, self.revocation.replicated_issuers) = Default::default();
        // Only the previous primary knew the issuers under the roots that have been pruned.
        for pruned in self
            .roots
            .trusted_roots(&self.cluster)
            .iter()
            .filter(|id| self.roots.mesh.find(id).is_none())
            .collect::<Vec<_>>()
        {
            self.roots.warn_signers_of(&self.cluster, pruned, RootWarning::IncompleteHistory);
        }
        self.remove_datacenter(change, &former.name)?;
        if std::mem::take(&mut self.cluster.is_primary_halted) {
            self.cluster.set_halt(change, true);
        }
        for found in self.roots.mesh.bundle() {
            let made = match root_key.filter(|(id, _)| *id == found.made.id) {
                Some((_, sealed)) => {
                    NewRoot { provider: BUILTIN.into(), sealed_key: Some(sealed.clone()), ..found.made.clone() }
                }
                None => found.made.without_key(),
            };
            let phase = if found.phase == RootPhase::Active { RootPhase::Active } else { RootPhase::Retired };
            self.roots.put_root(change, &self.cluster, Ca::Mesh, Root { made, phase, ..Root::clone(&found) });
        }
        self.recovery.awaited_handbacks = self.federation.datacenters.keys().cloned().collect();
        let lost = LostServers::Primary(former.name.clone(), former.cluster);
        self.begin_takeover(change, lost, former.wan_addresses.clone(), position);
        self.roots.share_banned_keys(change, &self.cluster);
        self.roots.rotate_if_key_is_lost(change, &self.cluster, &self.issuance, &root.made)
    }
}

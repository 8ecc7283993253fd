//! Manages retired roots. Tracks how their leaves drain, using the status that each datacenter reports, and removes a
//! root from the trust bundle once nothing in any datacenter depends on it.

use std::sync::Arc;

use uuid::Uuid;

use super::{ApplyContext, State, check};
use crate::{
    error_text::counted,
    id::{KeyId, NodeId, Revision},
    issuance::IssuanceRecord,
    issuer::IssuerPhase,
    levels::{EXPOSURE, FORGOTTEN_ACTIVATIONS, MESH_TRUST, PRUNING_AFTER_REVOCATION, ROTATIONS},
    outcome::{Outcome, Rejection, WatchKey},
    partners::BundleHost,
    revocation::REASON_BYTES_MAX,
    root::{Ca, ROOTS_MAX, Root, RootPhase},
    rotation::{
        CLOCK_SKEW, FORGOTTEN_ACTIVATIONS_MAX, Fence, PendingActivation, ReportedStanding, RootStanding, Standing,
        TaintedRoot,
    },
    spiffe::Name,
    time::Timestamp,
};

/// A reason why a root cannot be removed from the trust bundle yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RootDependency {
    /// Leaves under the root are unexpired, or expired within the clock skew allowance.
    Leaves {
        /// The datacenter that issued the leaves, or `None` for this datacenter.
        datacenter: Option<Name>,
        /// The number of unexpired leaves.
        unexpired: u64,
        /// The expiry of the last leaf, plus the clock skew allowance.
        until: Timestamp,
    },
    /// A datacenter still has valid issuers under the root and has not reported that it stopped using them.
    NoFence {
        datacenter: Name,
        /// The expiry of the last of these issuers, plus the clock skew allowance.
        until: Timestamp,
    },
    /// The root is active or prepared, so leaves are or will be issued under it.
    NotRetired,
    /// The root was imported from Consul, whose certificates may be in use.
    Consul {
        /// The expiry of Consul's last certificate, or `None` until an operator confirms that Consul has stopped.
        until: Option<Timestamp>,
    },
}

/// Maximum number of example identities in an error message.
pub(super) const EXAMPLE_IDENTITIES_MAX: usize = 3;

/// This datacenter's leaves under one root.
#[derive(Default)]
pub(in crate::state) struct RootUsage {
    pub(in crate::state) in_use: u64,
    pub(in crate::state) unexpired: u64,
    /// The expiry of the last leaf that delays the pruning of the root.
    pub(in crate::state) last_not_after: Timestamp,
}

impl State {
    /// Returns the record written when this datacenter stopped issuing under a root. It holds the expiry of the last
    /// leaf under that root.
    pub fn fence_of(&self, root: &KeyId) -> Option<&Fence> {
        self.fences.get(root)
    }

    /// Returns the rotation status that another datacenter last reported.
    pub fn standing_of(&self, datacenter: &Name) -> Option<&ReportedStanding> {
        self.standings.get(datacenter).map(|heard| &**heard)
    }

    /// Returns the sequence number of the root activation that `datacenter` reports, if this primary has lost that
    /// activation in a restore from backup. That datacenter rejects the primary's roots until there is a later
    /// activation.
    pub fn forgotten_activation(&self, datacenter: &Name) -> Option<u64> {
        let told = self.standing_of(datacenter).map(|heard| heard.standing.activation);
        told.filter(|told| *told > self.mesh.activation)
    }

    /// Returns the sequence number for the next root activation, which is higher than any that a datacenter has
    /// reported.
    pub(super) fn next_activation(&self, ca: Ca) -> u64 {
        let told = self.standings.values().map(|heard| heard.standing.activation).filter(|_| ca == Ca::Mesh);
        told.fold(self.roots(ca).activation, u64::max) + 1
    }

    /// Returns the root activation (switch to a new signing root) that this secondary has received from the primary but
    /// has not applied yet.
    pub const fn pending_activation(&self) -> Option<&PendingActivation> {
        self.pending_activation.as_ref()
    }

    /// Returns the taint record of a root, or `None` if the root is not tainted.
    pub fn tainted(&self, root: &KeyId) -> Option<&TaintedRoot> {
        self.tainted.get(root)
    }

    /// Returns the roots that are tainted, meaning that they should no longer be relied on.
    pub fn tainted_roots(&self) -> impl Iterator<Item = &TaintedRoot> {
        self.tainted.values()
    }

    /// Returns this datacenter's rotation status, as it is reported to the primary. `is_absent` identifies the servers
    /// that have not responded to the leader for a while.
    pub fn own_standing(&self, is_absent: impl Fn(NodeId) -> bool) -> Standing {
        let servers: Vec<NodeId> = self.members().map(|member| member.node).collect();
        let (absent, there): (Vec<NodeId>, Vec<NodeId>) = servers.into_iter().partition(|node| is_absent(*node));
        let lagging = there.iter().filter_map(|node| self.acknowledgement(*node)).map(|told| told.lagging.count);
        Standing {
            activation: self.mesh().activation,
            is_halted: self.is_halted(),
            roots: self.mesh().bundle().iter().map(|root| self.root_standing(root, &there)).collect(),
            absent: absent.len() as u64,
            lagging: lagging.sum(),
        }
    }

    fn root_standing(&self, root: &Root, servers: &[NodeId]) -> RootStanding {
        let id = root.made.id;
        let leaves = self.leaves_under(&id);

        RootStanding {
            root: id,
            is_acknowledged: servers.iter().all(|node| self.has_acknowledged(*node, root))
                && self.pod_bundles_without(root).is_empty(),
            has_issuers: servers.iter().all(|node| self.has_issuer(*node, &id)),
            current: leaves.in_use,
            unexpired: leaves.unexpired,
            last_not_after: leaves.last_not_after.max(self.fenced_until(&id)),
        }
    }

    /// Returns the number of this datacenter's unexpired leaves under a root that do not delay its pruning.
    fn revoked_leaves_under(&self, root: &KeyId) -> u64 {
        let issuers = self.issuers.values().filter(|it| it.root == *root && self.supports(PRUNING_AFTER_REVOCATION));
        issuers.map(|issuer| self.issuances.counts(&issuer.id).unexpired_revoked).sum()
    }

    /// Moves the fence of each selected root back to `to`, if every remaining leaf under that root is revoked.
    pub(super) fn release_fences(&mut self, change: &mut ApplyContext, to: Timestamp, select: impl Fn(&KeyId) -> bool) {
        let is_released = |fence: &&Fence| {
            let is_candidate =
                select(&fence.root) && fence.last_not_after > to && !self.unlogged_roots.contains(&fence.root);
            let root = self.mesh.find(&fence.root).filter(|_| is_candidate);
            let revoked = root.map_or(0, |root| self.revoked_leaves_under(&root.made.id));
            root.is_some_and(|root| revoked > 0 && revoked == self.leaves_under(&root.made.id).unexpired)
        };
        for fence in Vec::from_iter(self.fences.values().filter(is_released).copied()) {
            self.fences.insert(fence.root, Fence { last_not_after: to, ..fence });
            change.touch(WatchKey::Rotation);
        }
    }

    /// Returns whether all responsive agents of a server have this root in their trust bundle.
    pub fn has_acknowledged(&self, node: NodeId, root: &Root) -> bool {
        self.acknowledgements.get(&node).is_some_and(|told| told.bundle >= root.created)
    }

    /// Returns whether a server has a live, unexpired issuer under a root.
    pub fn has_issuer(&self, node: NodeId, root: &KeyId) -> bool {
        self.issuers.values().any(|issuer| {
            issuer.node == node
                && issuer.root == *root
                && issuer.phase == IssuerPhase::Live
                && issuer.not_after > self.now()
        })
    }

    /// Switches issuance from the active root to `to`, and records the activation number. For the mesh CA, the command
    /// must then release the issuers under `to` that wait for CRL subscribers.
    pub(super) fn switch_active_root(&mut self, change: &mut ApplyContext, ca: Ca, to: &Root, activation: u64) {
        if let Some(active) = self.roots(ca).active().cloned() {
            if ca == Ca::Mesh {
                self.record_fence(&active, activation);
            }
            let (phase, phase_since) = (RootPhase::Retired, change.now);
            self.put_root(change, ca, Root { phase, phase_since, ..Root::clone(&active) });
        }
        self.roots_mut(ca).activation = activation;
        if ca == Ca::Mesh {
            self.fences.remove(&to.made.id);
        }
        let (phase, phase_since) = (RootPhase::Active, change.now);
        self.put_root(change, ca, Root { phase, phase_since, activation, ..to.clone() });
    }

    /// Records the expiry of the last leaf under a root when issuance switches away from that root. Leaves that are not
    /// in the issuance log are assumed to be valid for one more `LeafCertTTL`.
    pub(super) fn record_fence(&mut self, root: &Root, activation: u64) {
        let root = root.made.id;
        let last_not_after = self.leaves_under(&root).last_not_after.max(self.fenced_until(&root));

        let unlogged = self.unlogged_roots.contains(&root).then(|| self.now().plus(self.config.config.leaf_ttl));
        let last_not_after = last_not_after.max(unlogged.unwrap_or_default());
        self.fences.insert(root, Fence { root, activation, last_not_after });
    }

    /// Switches a secondary to the root that the primary has activated. The leader proposes this once the local agents
    /// and servers are ready. Returns the root, or `None` if the activation was already applied.
    fn activate_pending_root(
        &mut self,
        change: &mut ApplyContext,
        activation: u64,
    ) -> Result<Option<KeyId>, Rejection> {
        if self.mesh.activation == activation && self.pending_activation.is_none() {
            return Ok(None);
        }
        let heard = self.pending_activation.filter(|heard| heard.activation == activation);
        let Some(heard) = heard else {
            let found = Revision(self.pending_activation.map_or(self.mesh.activation, |heard| heard.activation));
            return Err(Rejection::Conflict {
                what: "the pending root activation".into(),
                expected: Revision(activation),
                found,
            });
        };
        let root = self.require_root(Ca::Mesh, &heard.root)?;
        self.switch_active_root(change, Ca::Mesh, &root, activation);
        self.pending_activation = None;
        Ok(Some(root.made.id))
    }

    pub(super) fn announce_standing(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
        cluster: &Uuid,
        standing: &Standing,
    ) -> Result<Outcome, Rejection> {
        self.announcing_datacenter(name, cluster)?;
        check::at_most("roots in a datacenter's status report", standing.roots.len(), ROOTS_MAX)?;
        let forgotten_max = if self.supports(FORGOTTEN_ACTIVATIONS) { FORGOTTEN_ACTIVATIONS_MAX } else { 0 };
        if standing.activation > self.mesh.activation.saturating_add(forgotten_max) {
            let (told, last) = (standing.activation, self.mesh.activation);
            let reason = format!("the primary's latest root activation is number {last}");
            return Err(check::invalid(format!("root activation {told} reported by datacenter `{name}`"), reason));
        }
        let former = self.standings.get(name);
        // Reject a delayed report from a deposed leader. A previously reported activation that is unknown here cannot
        // be used to order the reports.
        let known = |former: &ReportedStanding| former.standing.activation.min(self.mesh.activation);
        if let Some(former) = former.filter(|former| known(former) > standing.activation) {
            let what = format!("the root activation reported by datacenter `{name}`");
            let (expected, found) = (Revision(standing.activation), Revision(former.standing.activation));
            return Err(Rejection::Conflict { what, expected, found });
        }
        self.note_root_arrival(change, &BundleHost::Datacenter(name.clone(), *cluster), |roots, root| {
            let has_root = |standing: &Standing| standing.for_root(&root.made.id).is_some();
            has_root(standing) && !roots.standing_of(name).is_some_and(|former| has_root(&former.standing))
        });
        let heard = ReportedStanding { standing: standing.clone(), heard_at: change.now };
        self.standings.insert(name.clone(), Arc::new(heard));
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    /// Returns the reasons why a root must stay in the trust bundle, with this datacenter's first. An empty list means
    /// that the root can be pruned.
    pub fn root_dependencies(&self, root: &Root, now: Timestamp) -> Vec<RootDependency> {
        let (id, now) = (root.made.id, self.clock().expiry_cutoff(now));
        if root.phase != RootPhase::Retired {
            return vec![RootDependency::NotRetired];
        }
        let mut depends = Vec::from_iter(self.consul_dependency(root, now));
        let own = self.root_standing(root, &[]);
        let until = own.last_not_after.plus(CLOCK_SKEW);
        let unexpired = own.unexpired - self.revoked_leaves_under(&id);
        if unexpired > 0 || (own.last_not_after > Timestamp::EPOCH && until >= now) {
            depends.push(RootDependency::Leaves { datacenter: None, unexpired, until });
        }
        depends.extend(self.datacenter_names().filter_map(|name| self.remote_root_dependency(name, &id, now)));
        depends
    }

    fn remote_root_dependency(&self, name: &Name, root: &KeyId, now: Timestamp) -> Option<RootDependency> {
        let heard = self.standings.get(name).filter(|heard| heard.standing.activation == self.mesh.activation);
        if let Some(heard) = heard {
            let left = heard.standing.for_root(root)?;
            // A leaf cannot outlive its issuer, so cap the reported expiry at that of the issuers.
            let issuers = self.remote_issuers().filter(|it| it.datacenter == *name && it.root == *root);
            let last = issuers.map(|issuer| issuer.not_after).max().unwrap_or(left.last_not_after);
            let until = left.last_not_after.min(last).plus(CLOCK_SKEW);
            let is_left = left.unexpired > 0 || left.last_not_after > Timestamp::EPOCH;
            let (datacenter, unexpired) = (Some(name.clone()), left.unexpired);
            return (is_left && until >= now).then_some(RootDependency::Leaves { datacenter, unexpired, until });
        }
        let issuers = self.remote_issuers().filter(|it| it.datacenter == *name && it.root == *root);
        // Under an imported or restored root, the datacenter may have issuers that this primary has no record of.
        let unrecorded = self.mesh.find(root).filter(|_| self.unlogged_roots.contains(root));
        let expiries = issuers.map(|issuer| issuer.not_after).chain(unrecorded.map(|root| root.made.not_after));
        let until = expiries.max()?.plus(CLOCK_SKEW);
        (until >= now).then(|| RootDependency::NoFence { datacenter: name.clone(), until })
    }

    pub(super) fn prune_root(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("the mesh CA's roots")?;
        let root = self.require_root(Ca::Mesh, id)?;
        check::unchanged(format!("root {id}"), expected, root.modified)?;
        if !self.root_dependencies(&root, change.now).is_empty() {
            let reason = "certificates or datacenters still depend on it; see `carrack ca status`".into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }
        self.drop_root(change, id);
        Ok(Outcome::Done)
    }

    /// Removes a root from the trust bundle, together with all records that belong only to that root.
    pub(super) fn drop_root(&mut self, change: &mut ApplyContext, id: &KeyId) {
        let was_trusted = self.trusted_roots();

        if let Some(root) = self.mesh().find(id).cloned() {
            let is_compromised = self.is_root_compromised(&root);
            if self.supports(EXPOSURE) {
                let has_revoked_issuer = self.revoked_issuers().all().any(|revoked| revoked.root == *id);
                self.record_departure(change, &root, is_compromised || has_revoked_issuer);
            }

            // A root whose rotation is rolled back before activation leaves the trust bundle without being tainted, so
            // ban its key here.
            if is_compromised {
                self.ban_root_key(change, id);
            }
        }

        self.record_if_revoked(change, id);
        self.store_pending(change);
        // A secondary can receive the root's tombstone before the roots.
        if self.was_root_revoked(id) {
            self.note_revoked_root(change);
        }

        self.remove_mesh_root(change, id);
        self.remove_issuers_under(change, id);
        self.remove_remote_issuers_under(change, id);
        self.announce_crl_withdrawal(change);
        self.remove_needless_revoked_issuers(change, id, &was_trusted);
    }

    pub(super) fn taint_root(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("the mesh CA's roots")?;
        check::text("the reason for tainting a root", reason, REASON_BYTES_MAX)?;
        let root = self.require_root(Ca::Mesh, id)?;
        let is_compromised = self.is_root_compromised(&root);
        if self.tainted(id).is_some_and(|tainted| tainted.is_compromised || !is_compromised) {
            return Ok(Outcome::Done);
        }
        if root.phase != RootPhase::Retired {
            let reason =
                "only a retired root can be tainted, because its certificates must be renewed under another root; \
                 run `carrack ca rotate` first"
                    .into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }
        self.check_not_needed_by_handback(&root)?;
        let tainted_at = change.now;
        self.put_tainted(change, TaintedRoot { root: *id, reason: reason.into(), tainted_at, is_compromised });
        Ok(Outcome::Done)
    }

    /// Marks a root as tainted and bans its key. Verifiers receive the taint with the trust bundle.
    pub(super) fn put_tainted(&mut self, change: &mut ApplyContext, tainted: TaintedRoot) {
        self.ban_root_key(change, &tainted.root);
        self.tainted.insert(tainted.root, tainted);
        change.touch(WatchKey::Roots(Ca::Mesh));
    }

    pub(super) fn untaint(&mut self, change: &mut ApplyContext, id: &KeyId) {
        if self.tainted.remove(id).is_some() {
            change.touch(WatchKey::Roots(Ca::Mesh));
        }
    }

    /// Removes a retired root from the trust bundle before its leaves expire, which makes them invalid. Leaves that are
    /// still in use block this unless `is_forced` is set, which also removes the retired roots that lead to this one.
    /// The leader drains the others.
    pub(super) fn revoke_root(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        reason: &str,
        is_forced: bool,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("the mesh CA's roots")?;
        check::text("the revocation reason", reason, REASON_BYTES_MAX)?;
        // A root that has been pruned may still be trusted through its signer.
        let is_pruned = self.supports(EXPOSURE) && self.mesh().find(id).is_none() && self.trusted_roots().contains(id);
        if !is_pruned {
            self.check_may_revoke(&*self.require_root(Ca::Mesh, id)?, is_forced)?;
        }
        let is_signer = |root: &&Arc<Root>| {
            let is_removable = self.supports(EXPOSURE) && self.check_may_revoke(root, true).is_ok();
            is_forced && is_removable && root.made.id != *id && self.trusted_through(&root.made.id).contains(id)
        };
        let signers = Vec::from_iter(self.mesh().roots.values().filter(is_signer).map(|root| root.made.id));
        for id in std::iter::once(id).chain(&signers) {
            self.ban_root_key(change, id);
            self.mark_root_revoked(change, id);
            self.report_incomplete_histories(change, self.mesh().find(id).map_or(change.now, |it| it.made.not_before));
            self.drop_root(change, id);
        }
        Ok(Outcome::Done)
    }

    fn check_may_revoke(&self, root: &Root, is_forced: bool) -> Result<(), Rejection> {
        if root.phase != RootPhase::Retired {
            let reason = match root.phase {
                RootPhase::Active => "the root still issues certificates; run `carrack ca rotate` first",
                _ => "a rotation to this root is in progress; `carrack ca status` shows how to roll the rotation back",
            };
            let (root, phase) = (root.made.id, root.phase.as_str().into());
            return Err(Rejection::WrongPhase { root, phase, reason: reason.into() });
        }
        self.check_not_needed_by_handback(root)?;
        if is_forced { Ok(()) } else { self.check_drained(root) }
    }

    /// Returns whether every datacenter reports that no leaf under a retired root is in use.
    pub fn is_drained(&self, root: &Root) -> bool {
        self.check_drained(root).is_ok()
    }

    /// Fails if leaves under the root are in use in this datacenter, or if another datacenter has not reported that it
    /// has none in use.
    fn check_drained(&self, root: &Root) -> Result<(), Rejection> {
        let id = root.made.id;
        let refused = |reason: String| {
            let reason = format!(
                "{reason}; once the root is revoked, its certificates are rejected until they are renewed; use \
                 `--force` to revoke it anyway"
            );
            Err(check::invalid(format!("the revocation of root {id}"), reason))
        };
        let is_compromised = self.tainted(&id).is_some_and(|tainted| tainted.is_compromised);
        if !is_compromised && self.consul_dependency(root, self.now()).is_some() {
            return refused("certificates that Consul issued under this root may be in use".into());
        }
        let own = self.root_standing(root, &[]);
        // The response to a compromise has already cut off the mesh proxies, and carrack cannot make them renew.
        let skips_proxies = is_compromised && self.supports(MESH_TRUST);
        if own.current > if skips_proxies { self.proxies_in_use(&id) } else { 0 } {
            return refused(format!(
                "the root has {} in use{}",
                counted(own.current, "certificate"),
                self.example_identities_under(&id)
            ));
        }
        for name in self.datacenter_names() {
            let heard = self.standing_of(name).filter(|heard| heard.standing.activation == self.mesh().activation);
            let proxies = self.proxy_report(name).filter(|_| skips_proxies).and_then(|it| it.for_root(&id));
            match heard.map(|heard| heard.standing.for_root(&id)) {
                Some(Some(left)) if left.current > proxies.map_or(0, |it| it.in_use) => {
                    return refused(format!(
                        "the root has {} in use in datacenter `{name}`",
                        counted(left.current, "certificate")
                    ));
                }
                Some(_) => {}
                None => {
                    return refused(format!(
                        "datacenter `{name}` has not confirmed that it no longer uses certificates under this root"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the leaves under a root that are in use in this datacenter.
    pub fn in_use_under(&self, root: KeyId) -> impl Iterator<Item = &IssuanceRecord> {
        let issuers = self.issuers.values().filter(move |issuer| issuer.root == root);
        let records = issuers.flat_map(|issuer| self.issuances.for_issuer(issuer.id));
        records.filter(|record| self.issuances.is_in_use(record))
    }

    /// Formats a few identities with leaves in use under a root, as a suffix for an error message.
    fn example_identities_under(&self, root: &KeyId) -> String {
        let named: Vec<String> =
            self.in_use_under(*root).take(EXAMPLE_IDENTITIES_MAX).map(|it| it.issuance.identity.to_string()).collect();
        if named.is_empty() { String::new() } else { format!(" (for example {})", named.join(", ")) }
    }

    pub(super) fn apply_pending_activation(
        &mut self,
        change: &mut ApplyContext,
        activation: u64,
    ) -> Result<Outcome, Rejection> {
        if let Some(root) = self.activate_pending_root(change, activation)? {
            self.release_issuers_under(change, &root);
        }
        Ok(Outcome::Done)
    }

    /// Returns the expiry in a root's fence, or the epoch if it has none.
    fn fenced_until(&self, root: &KeyId) -> Timestamp {
        self.fences.get(root).map_or(Timestamp::EPOCH, |fence| fence.last_not_after)
    }

    fn leaves_under(&self, root: &KeyId) -> RootUsage {
        let mut usage = RootUsage::default();

        for issuer in self.issuers.values().filter(|issuer| issuer.root == *root) {
            let counts = self.issuances.counts(&issuer.id);
            let revoked = if self.supports(ROTATIONS) { counts.revoked } else { 0 };
            usage.in_use += counts.current - revoked;
            usage.unexpired += counts.unexpired;

            if counts.unexpired_revoked < counts.unexpired || !self.supports(PRUNING_AFTER_REVOCATION) {
                usage.last_not_after = usage.last_not_after.max(counts.last_not_after);
            }
        }
        usage
    }

    /// Deletes a mesh CA root, with its fence, its taint and a provider that no other root uses.
    fn remove_mesh_root(&mut self, change: &mut ApplyContext, id: &KeyId) {
        self.mesh.roots.remove(id);
        change.touch(WatchKey::Roots(Ca::Mesh));

        self.unlogged_roots.remove(id);
        self.fences.remove(id);
        self.pending_activation.take_if(|pending| pending.root == *id);
        self.untaint(change, id);
        self.remove_unused_providers(change);
    }
}

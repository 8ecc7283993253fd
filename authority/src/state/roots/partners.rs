//! Records which servers and datacenters are polled by partners (federated trust domains), and since when all of them
//! have served a rotation's new root.

use std::{sync::Arc, time::Duration};

use sha2::{Digest as _, Sha256};

use super::RootsState;
use crate::{
    id::{Digest, NodeId},
    issuance::trust::BundleVersion,
    outcome::{Outcome, Rejection, WatchKey},
    roots::{
        partners::{BundleHost, PartnerPolling, REFRESH_HINT_MAX},
        root::{Ca, Root, RootPhase},
    },
    state::{ApplyContext, ClusterState, FederationState, IssuanceState, check, replay::TRUST},
};

impl RootsState {
    /// Returns the state that tracks how federated trust domains poll for the trust bundle. A rotation uses it to delay
    /// a new root's activation until they have had time to fetch that root.
    pub fn partner_polling(&self) -> &PartnerPolling {
        &self.partner_polling
    }

    /// Returns the longest SPIFFE bundle refresh hint (polling interval) among the servers and datacenters that
    /// federated trust domains poll, or `None` if none is polled.
    pub fn longest_refresh_hint(&self) -> Option<Duration> {
        self.partner_polling.refresh_hints.values().copied().max()
    }

    /// Returns the sequence number of this trust domain's bundle. It increases exactly when the set of roots or JWT
    /// keys changes.
    pub fn bundle_sequence(&self) -> u64 {
        self.bundle_version.map_or(1, |version| version.sequence)
    }

    pub(in crate::state) fn announce_refresh_hint(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        proposer: NodeId,
        host: &BundleHost,
        refresh_hint: Option<Duration>,
    ) -> Result<Outcome, Rejection> {
        let key = match host {
            BundleHost::Server(node) => {
                check::proposed_by_self(*node, proposer)?;
                cluster.require_member(*node)?;
                WatchKey::Members
            }
            BundleHost::Datacenter(name, cluster_id) => {
                federation.announcing_datacenter(cluster, name, cluster_id)?;
                WatchKey::Rotation
            }
        };
        if let Some(hint) = refresh_hint.filter(|hint| *hint > REFRESH_HINT_MAX) {
            let reason = format!("the maximum is {} seconds", REFRESH_HINT_MAX.as_secs());
            return Err(check::invalid(format!("a SPIFFE bundle refresh hint of {} seconds", hint.as_secs()), reason));
        }

        if self.partner_polling.refresh_hints.get(host).copied() != refresh_hint {
            let hints = &mut Arc::make_mut(&mut self.partner_polling).refresh_hints;
            match refresh_hint {
                Some(hint) => hints.insert(host.clone(), hint),
                None => hints.remove(host),
            };
            change.touch(key);
        }
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn remove_refresh_hint(&mut self, host: &BundleHost) {
        Arc::make_mut(&mut self.partner_polling).refresh_hints.remove(host);
    }

    /// Restarts the delay before a new root's activation if `host` has just received that root and federated trust
    /// domains poll it. They could not fetch the root from `host` earlier.
    pub(super) fn note_root_arrival(
        &mut self,
        change: &mut ApplyContext,
        host: &BundleHost,
        has_arrived: impl FnOnce(&Self, &Root) -> bool,
    ) {
        let is_polled = self.partner_polling.refresh_hints.contains_key(host);
        if is_polled && self.awaited_root().is_some_and(|root| has_arrived(self, root)) {
            self.restart_partner_wait(change);
        }
    }

    /// Restarts the delay that lets federated trust domains fetch the current rotation's new root before it is
    /// activated. Below feature level 3, no refresh hints are recorded, so this writes nothing.
    pub(in crate::state) fn restart_partner_wait(&mut self, change: &mut ApplyContext) {
        let is_waiting = self.awaited_root().is_some() && self.longest_refresh_hint().is_some();
        if let Some(id) = self.rotation.as_ref().filter(|_| is_waiting).map(|rotation| rotation.id) {
            Arc::make_mut(&mut self.partner_polling).restarted = Some((id, change.now));
            change.touch(WatchKey::Rotation);
        }
    }

    /// Returns the root that the current rotation has published but not yet activated.
    fn awaited_root(&self) -> Option<&Root> {
        let root = self.mesh.find(&self.rotation.as_ref()?.root?)?;
        (root.phase == RootPhase::Prepared).then_some(root)
    }

    pub(in crate::state) fn update_bundle_sequence(
        &mut self,
        change: &ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
    ) {
        let is_touched = change.has_touched(&WatchKey::Roots(Ca::Mesh)) || change.has_touched(&WatchKey::JwtKeys);
        if !is_touched || !cluster.supports(TRUST) {
            return;
        }

        let roots = self.mesh.roots.keys().map(|id| id.0);
        let keys = issuance.jwt_keys().map(|key| key.public_key.id.0);
        let hash = roots.chain([[0; 20]]).chain(keys).fold(Sha256::new(), |hash, id| hash.chain_update(id));
        let content = Digest(hash.finalize().into());
        let former = self.bundle_version;

        if former.is_none_or(|former| former.content != content) {
            let next = former.map_or(1, |former| former.sequence.saturating_add(1));
            self.bundle_version = Some(BundleVersion { content, sequence: next.max(cluster.now().0 / 1000) });
        }
    }
}

//! The parties that a change of trust has left behind. They block nothing, and `status` reports the harm to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{PartyKind, PartyList, Wait, WaitKind, Waits};
use crate::{
    id::KeyId,
    revocation::tombstone::Withdrawn,
    roots::{
        mesh::MeshKind,
        party::{KeyRemoval, PartyId, PartyRecord, REPORT_INTERVAL, REPORT_TIMEOUT, RemovedTrust},
        root::{Root, RootPhase},
    },
    spiffe::Name,
    time::Timestamp,
};

/// The time that a connected party gets to load a change before `status` reports it.
const REPORTED_AFTER: Duration = Duration::from_secs(30);

impl Waits<'_> {
    /// Returns every wait that can be in the state `Harmful`.
    pub fn of_outdated_parties(&self) -> Vec<Wait> {
        let mut waits = self.for_revoked_roots();
        waits.extend(self.for_missed_revocations());
        waits.extend(self.for_missing_roots());
        waits.extend(self.for_withdrawn_leaves());
        waits.extend(self.state.federation().datacenters().flat_map(|other| self.for_outdated_secondary(&other.name)));

        for root in self.state.roots().mesh().bundle().iter().filter(|root| root.phase == RootPhase::Prepared) {
            waits.extend(self.for_next_root(Some(root.material.id), &self.next_anchors(root), root.phase_since));
        }

        waits.extend(self.for_missing_crls());
        waits.extend(self.of_late_subscribers());
        waits.extend(self.for_outdated_meshes());
        waits.extend(self.for_jwt_keys());
        waits.extend(self.for_jwt_key_renewal());
        waits
    }

    fn for_revoked_roots(&self) -> Vec<Wait> {
        let revoked_behind = self.revoked_roots_by_anchor();
        let removed_at = |root: &KeyId| self.state.roots().parties().key_removal(root).at;

        let groups = self.verifiers_behind(|party| {
            party.trust.trusted_by_any.iter().any(|anchor| revoked_behind.contains_key(anchor))
        });

        let waits = groups.iter().filter_map(|group| {
            let anchors = group.iter().flat_map(|party| &party.trust.trusted_by_any);
            // A party cannot drop an anchor before it has left the trust bundle.
            let causes = anchors.filter_map(|anchor| {
                let revoked = revoked_behind.get(anchor)?;
                Some((removed_at(anchor).max(removed_at(revoked)), *revoked))
            });

            let (since, root) = causes.min()?;
            Some(self.for_harmed(WaitKind::RevokedRoot, Some(root), group, since))
        });
        waits.collect()
    }

    /// Maps each former root that some party still trusts to a revoked root that it leads to.
    fn revoked_roots_by_anchor(&self) -> BTreeMap<KeyId, KeyId> {
        let roots = self.state.roots();

        // A party can report any ID, so only the known ones are searched.
        let mut known: BTreeSet<_> = self.state.revoked_keys().map(|(id, _)| id).collect();
        known.extend(roots.cross_signatures().flat_map(|signature| [signature.root, signature.signed_by]));
        known.retain(|id| roots.mesh().find(id).is_none());

        let reported = roots.parties().all().flat_map(|party| &party.trust.trusted_by_any);
        let anchors: BTreeSet<_> = reported.filter(|anchor| known.contains(anchor)).collect();

        let first_revoked = |anchor: &KeyId| Some((*anchor, self.state.revoked_roots_behind(anchor).next()?));
        anchors.into_iter().filter_map(first_revoked).collect()
    }

    /// The servers cannot distinguish a stopped agent from a partitioned one, which still authorizes connections.
    fn for_missed_revocations(&self) -> Option<Wait> {
        let leaves = self.state.revocation().revoked_leaves().all().filter(|leaf| leaf.until >= self.now);
        let last_leaf = leaves.map(|leaf| KeyRemoval { revision: leaf.created, at: leaf.revoked_at }).max();

        let tombstones = self.state.revocation().tombstones().except_tokens();
        let jwt_keys = tombstones.filter_map(|tombstone| match &tombstone.subject {
            Withdrawn::JwtKey(id) if tombstone.until >= self.now => Some(self.state.roots().parties().key_removal(id)),
            _ => None,
        });
        let last_jwt_key = jwt_keys.max();

        let removals = &self.state.roots().parties().trust_removals;
        let last_issuer = removals.get(&RemovedTrust::Issuer).copied();
        let last_partner = removals.get(&RemovedTrust::Partner).copied();

        // Every agent serves keys and bundles, but only one that authorizes connections enforces revocations.
        let last_served = last_jwt_key.max(last_partner);
        let last_enforced = last_leaf.max(last_issuer);
        let unrecorded = self.unrecorded_withdrawal();

        let missed_at = |party: &PartyRecord| {
            let last = last_enforced.filter(|_| party.trust.authorizes).max(last_served);
            if let Some(removal) = last.filter(|removal| removal.revision > party.last_contact) {
                return Some(removal.at);
            }
            unrecorded.filter(|withdrawn_at| party.trust.authorizes && self.was_disconnected_at(party, *withdrawn_at))
        };
        let groups = self.verifiers_behind(|party| {
            matches!(party.id, PartyId::Agent(_)) && self.is_disconnected(party) && missed_at(party).is_some()
        });

        let agents = groups.first()?;
        let since = agents.iter().filter_map(|party| missed_at(party)).min()?;
        Some(self.for_harmed(WaitKind::MissedRevocation, None, agents, since))
    }

    /// Returns the time of the latest withdrawal, if it predates the feature level that records its revision.
    fn unrecorded_withdrawal(&self) -> Option<Timestamp> {
        if self.state.roots().parties().trust_removals.contains_key(&RemovedTrust::Issuer) {
            return None;
        }
        self.state.revocation().withdrawn_issuers().map(|(_, withdrawn_at)| withdrawn_at).max()
    }

    /// A server records a disconnection only at its first check after the party's report has timed out.
    fn was_disconnected_at(&self, party: &PartyRecord, time: Timestamp) -> bool {
        let detection_delay = REPORT_TIMEOUT + REPORT_INTERVAL;
        party.disconnected_for(self.now).is_some_and(|duration| duration + detection_delay >= self.now.since(time))
    }

    fn for_withdrawn_leaves(&self) -> Vec<Wait> {
        let withdrawn_at: BTreeMap<KeyId, Timestamp> =
            self.state.revocation().withdrawn_issuers().map(|(issuer, time)| (issuer.id, time)).collect();
        if withdrawn_at.is_empty() {
            return Vec::new();
        }

        let first_withdrawal = |party: &PartyRecord| {
            let presented = self.state.roots().parties().presented_issuers(&party.id);
            presented.filter_map(|issuer| Some((*withdrawn_at.get(issuer)?, *issuer))).min()
        };
        let groups = self.verifiers_behind(|party| first_withdrawal(party).is_some());

        let waits = groups.iter().filter_map(|group| {
            let (since, issuer) = group.iter().filter_map(|party| first_withdrawal(party)).min()?;
            Some(self.for_harmed(WaitKind::WithdrawnLeaf, Some(issuer), group, since))
        });
        waits.collect()
    }

    /// Lists each party once, under the first root in use that it cannot verify.
    fn for_missing_roots(&self) -> Vec<Wait> {
        let mut waits = Vec::new();
        let mut earlier: Vec<Vec<KeyId>> = Vec::new();

        for root in self.state.roots().mesh().bundle().iter().filter(|root| self.is_in_use(root)) {
            let anchors = self.state.roots().chain_anchors(root, self.now);
            let groups = self.verifiers_behind(|party| {
                self.rejects(party, &anchors) && !earlier.iter().any(|anchors| self.rejects(party, anchors))
            });

            for group in groups {
                waits.push(self.for_harmed(WaitKind::RootMissing, Some(root.material.id), &group, root.phase_since));
            }
            earlier.push(anchors);
        }
        waits
    }

    /// A program can still verify through a cross-signer that has left the trust bundle. That root is missing from
    /// `trusted_by_all`, because the party itself has dropped it.
    fn rejects(&self, party: &PartyRecord, anchors: &[KeyId]) -> bool {
        let mut removed = anchors.iter().filter(|anchor| self.state.roots().mesh().find(anchor).is_none());
        !party.trust.verifies(anchors) && !removed.any(|anchor| party.trust.trusted_by_any.contains(anchor))
    }

    /// Compares the roots in a secondary's last report with the primary's. It has no lease, because it keeps issuing.
    fn for_outdated_secondary(&self, name: &Name) -> Vec<Wait> {
        let roots = self.state.roots();
        let Some(report) = roots.progress_of(name) else { return Vec::new() };
        let trusted: Vec<_> = report.progress.roots.iter().map(|progress| progress.root).collect();

        let open = |kind, root: KeyId, since| {
            let is_lasting = self.is_overdue(since) || !self.is_reachable(name);
            self.open(kind, Some(root), self.list_datacenter(name), since).harmful_if(is_lasting)
        };

        let mut removed = trusted.iter().filter(|anchor| roots.mesh().find(anchor).is_none());
        let revoked = removed.find_map(|anchor| {
            let root = self.state.revoked_roots_behind(anchor).next()?;
            Some(open(WaitKind::RevokedRoot, root, roots.parties().key_removal(anchor).at))
        });

        // A secondary that has just joined has no roots, and no workloads.
        let missing = roots.mesh().active().filter(|active| {
            !trusted.is_empty() && !roots.chain_anchors(active, self.now).iter().any(|anchor| trusted.contains(anchor))
        });
        let missing = missing.map(|active| open(WaitKind::RootMissing, active.material.id, active.phase_since));

        revoked.into_iter().chain(missing).collect()
    }

    fn is_overdue(&self, since: Timestamp) -> bool {
        self.now.since(since) >= REPORTED_AFTER || self.predates_set_back(since)
    }

    fn is_in_use(&self, root: &Root) -> bool {
        let roots = self.state.roots();
        let id = root.material.id;

        let mut reports = self.state.federation().datacenters().filter_map(|other| roots.progress_of(&other.name));
        root.phase == RootPhase::Active
            || roots.pending_activation().is_some_and(|pending| pending.root == id)
            || self.state.issuance().has_renewable_leaves(self.state.cluster(), &id)
            || reports.any(|report| report.progress.for_root(&id).is_some_and(|progress| progress.current > 0))
    }

    /// Announces the parties that an activation will cut off. That is a problem only for a whole datacenter.
    pub(super) fn for_next_root(&self, key: Option<KeyId>, anchors: &[KeyId], since: Timestamp) -> Vec<Wait> {
        let groups =
            self.verifiers_behind(|party| party.disconnected_for(self.now).is_some() && !party.trust.verifies(anchors));

        let waits = groups.iter().map(|group| {
            let parties = self.summarize(group);
            let is_datacenter = parties.kind == PartyKind::Datacenter;
            self.open(WaitKind::NextRootMissing, key, parties, since).harmful_if(is_datacenter)
        });
        waits.collect()
    }

    /// Only the primary knows the trust of the meshes.
    fn for_outdated_meshes(&self) -> Vec<Wait> {
        let active = self.state.roots().mesh().active().filter(|_| self.state.cluster().primary().is_none());
        let Some(active) = active else { return Vec::new() };

        let cut_off = self.state.cut_off_meshes(self.now, self.now).into_iter();
        let mut waits: Vec<_> = cut_off.map(|mesh| self.for_mesh(WaitKind::RootMissing, active, mesh)).collect();

        let linkerd = self.state.revoked_linkerd_anchors(self.now).map(|_| MeshKind::Linkerd);
        let istio = (self.state.istio_proxies_with_revoked_root(self.now).count > 0).then_some(MeshKind::Istio);
        let meshes = PartyList::new(PartyKind::Mesh, linkerd.into_iter().chain(istio));
        if meshes.count > 0 {
            waits.push(self.open(WaitKind::RevokedRoot, None, meshes, active.phase_since));
        }

        waits.into_iter().map(|wait| wait.harmful_if(true)).collect()
    }

    fn for_harmed(&self, kind: WaitKind, key: Option<KeyId>, group: &[&PartyRecord], since: Timestamp) -> Wait {
        let is_lasting = self.is_overdue(since) || group.iter().any(|party| self.is_disconnected(party));

        self.open(kind, key, self.summarize(group), since).harmful_if(is_lasting)
    }
}

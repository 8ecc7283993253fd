//! The waits of a retired root: for the renewal of its certificates, and for its removal from the trust bundle.

use std::collections::BTreeSet;

use super::{Detail, PartyKind, PartyList, Urgency, Wait, WaitKind, WaitState, Waits};
use crate::{
    id::KeyId,
    issuance::{Grant, HolderId, Issuance, IssuanceRecord},
    roots::{
        party::PartyId,
        root::{Root, RootPhase},
    },
    state::RootDependency,
    time::Timestamp,
};

/// The scan of a retired root stops after this many awaited certificates, because the root is far from drained.
const AWAITED_SCAN_MAX: usize = 10_000;

/// Whether the holder of a certificate under a retired root replaces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// This connected agent or server is about to renew the certificate.
    Awaited(PartyId),
    Disconnected(PartyId),
    /// The holder has restarted, or has lost the token for the certificate.
    Abandoned,
    HolderRemoved,
    /// A client without an agent requested the certificate.
    Manual,
    /// A kubelet or a mesh proxy renews the certificate on its own schedule.
    Pod,
}

/// Classifies the certificates under one retired root.
struct Renewals<'a> {
    waits: Waits<'a>,
    root: KeyId,
}

impl Renewals<'_> {
    fn classify(&self, leaf: &Issuance) -> Renewal {
        let Waits { state, now, presence, .. } = self.waits;

        let holder = match &leaf.holder.id {
            _ if leaf.mesh().is_some() => return Renewal::Pod,
            HolderId::Pod(_) => return Renewal::Pod,
            HolderId::Login(_) => return Renewal::Manual,
            HolderId::Agent(name) => state.cluster().agent(name).map(|_| PartyId::Agent(name.clone())),
            HolderId::Server(node) => state.cluster().member(*node).map(|server| PartyId::Server(server.name.clone())),
        };
        let Some(holder) = holder else { return Renewal::HolderRemoved };

        let party = state.roots().parties().find(&holder);
        let is_absent = matches!(&leaf.holder.id, HolderId::Server(node) if presence.absent_servers.contains(node));
        if is_absent || party.is_some_and(|party| !Urgency::Routine.awaits(party, now)) {
            return Renewal::Disconnected(holder);
        }

        let is_renewed = match (&*leaf.grant, party.and_then(|party| party.trust.renewed.as_ref())) {
            // Until a holder's first report, it is expected to renew all of its certificates.
            (Grant::Agent(_), _) | (_, None) => true,
            (_, Some(roots)) => roots.contains(&self.root),
        };
        if is_renewed { Renewal::Awaited(holder) } else { Renewal::Abandoned }
    }
}

impl<'a> Waits<'a> {
    /// Returns the waits of all retired roots.
    pub fn of_retired_roots(&self) -> Vec<Wait> {
        let mut waits = Vec::new();

        for root in self.state.roots().mesh().bundle().iter().filter(|root| root.phase == RootPhase::Retired) {
            waits.extend(self.for_local_renewals(root));
            waits.extend(self.for_remote_renewals(root));
            waits.extend(self.of_early_removal(root));
            waits.extend(self.of_pruning(root));
        }
        waits
    }

    /// Classifies the certificates in use under a retired root. The list is incomplete while very many are awaited.
    pub fn renewals(&self, root: KeyId) -> impl Iterator<Item = (&'a Issuance, Renewal)> + use<'a> {
        let issuance = self.state.issuance();

        // A drained root can still have millions of superseded records.
        let in_use = issuance.has_renewable_leaves(self.state.cluster(), &root).then(|| issuance.in_use_under(root));
        self.classify(root, in_use.into_iter().flatten())
    }

    /// Classifies certificates under `root`, and stops once very many are awaited.
    pub(super) fn classify<I: Iterator<Item = &'a IssuanceRecord>>(
        &self,
        root: KeyId,
        records: I,
    ) -> impl Iterator<Item = (&'a Issuance, Renewal)> + use<'a, I> {
        let renewals = Renewals { waits: *self, root };
        let classified = records.map(move |record| (&record.issuance, renewals.classify(&record.issuance)));

        let mut awaited = 0;
        classified.take_while(move |(_, renewal)| {
            awaited += usize::from(matches!(renewal, Renewal::Awaited(_)));
            awaited <= AWAITED_SCAN_MAX
        })
    }

    /// Returns the waits before the primary prunes a retired root.
    pub fn of_pruning(&self, root: &Root) -> Vec<Wait> {
        let cluster = self.state.cluster();
        let Some(own) = cluster.identity().filter(|_| cluster.primary().is_none()) else { return Vec::new() };

        let waits = self.state.root_dependencies(root, self.now).into_iter().map(|dependency| {
            let (datacenter, deadline) = match &dependency {
                RootDependency::Leaves { datacenter, until, .. } => (datacenter.as_ref(), Some(*until)),
                RootDependency::NoFence { datacenter, until } => (Some(datacenter), Some(*until)),
                RootDependency::Consul { until } => (None, *until),
                RootDependency::NotRetired => (None, None),
            };

            let parties = self.list_datacenter(datacenter.unwrap_or(&own.datacenter));
            let wait = self.open(WaitKind::LeafExpiry, Some(root.material.id), parties, root.phase_since);
            Wait { deadline, detail: Detail::Dependency(dependency), ..wait }
        });
        waits.collect()
    }

    /// Returns the waits before the leader removes a drained root whose superseded leaves have not expired.
    pub fn of_early_removal(&self, root: &Root) -> Vec<Wait> {
        if !self.is_removed_early(root) {
            return Vec::new();
        }
        self.of_removal(root)
    }

    /// Returns the waits for the programs of all datacenters that still present a leaf under a drained root.
    pub fn of_removal(&self, root: &Root) -> Vec<Wait> {
        let mut waits = self.for_leaf_load(root);

        // A secondary applies the deadline itself, and then acknowledges the root.
        for secondary in self.state.federation().datacenters().filter(|other| self.is_reachable(&other.name)) {
            let Some(report) = self.state.roots().progress_of(&secondary.name) else { continue };

            if report.progress.for_root(&root.material.id).is_some_and(|progress| !progress.is_acknowledged) {
                let parties = self.list_datacenter(&secondary.name);
                waits.push(self.open(WaitKind::LeafLoad, Some(root.material.id), parties, report.received_at));
            }
        }
        waits
    }

    /// Returns whether a retired root is compromised or leads to a revoked root.
    pub fn is_removed_early(&self, root: &Root) -> bool {
        let roots = self.state.roots();

        roots.tainted(&root.material.id).is_some_and(|tainted| tainted.is_compromised)
            || roots.revoked_root_behind(self.state.cluster(), &root.material.id).is_some()
    }

    pub(super) fn for_leaf_load(&self, root: &Root) -> Vec<Wait> {
        let id = root.material.id;
        let groups = self.verifiers_behind(|party| party.trust.presented.contains(&id) && !self.is_disconnected(party));
        if groups.is_empty() || self.state.issuance().has_renewable_leaves(self.state.cluster(), &id) {
            return Vec::new();
        }

        let issuers = self.state.issuance().issuers().filter(|issuer| issuer.root == id).map(|issuer| issuer.id);
        let since = root.phase_since.max(self.last_renewal(issuers).unwrap_or_default());
        groups.iter().map(|group| self.open(WaitKind::LeafLoad, Some(id), self.summarize(group), since)).collect()
    }

    /// Returns the time of the latest renewal of a leaf that one of these issuers has signed.
    pub(super) fn last_renewal(&self, issuers: impl IntoIterator<Item = KeyId>) -> Option<Timestamp> {
        let log = self.state.issuance().log();

        let leaves = issuers.into_iter().flat_map(|issuer| log.for_issuer(issuer));
        let last_successor = leaves.filter_map(IssuanceRecord::successor).max()?;
        log.before(last_successor + 1).next().map(|record| record.recorded_at)
    }

    fn for_local_renewals(&self, root: &Root) -> Vec<Wait> {
        let mut holders = BTreeSet::new();
        let mut deadline = None;

        for (leaf, renewal) in self.renewals(root.material.id) {
            if let Renewal::Awaited(holder) = renewal {
                holders.insert(holder);
                deadline = deadline.max(Some(leaf.not_after));
            }
        }

        let open = |parties| Wait {
            deadline,
            ..self.open(WaitKind::Renewal, Some(root.material.id), parties, root.phase_since)
        };
        self.list_holders(&holders).into_iter().map(open).collect()
    }

    /// Returns one list for the agents among `holders` and one for the servers, unless it would be empty.
    pub(super) fn list_holders(&self, holders: &BTreeSet<PartyId>) -> Vec<PartyList> {
        let lists = [PartyKind::Agent, PartyKind::Server].map(|kind| {
            self.list_parties(kind, holders.iter().filter(|holder| PartyKind::from(*holder) == kind).cloned())
        });

        lists.into_iter().filter(|parties| parties.count > 0).collect()
    }

    /// Lists the unreachable secondaries with certificates in use. A reachable one lists its own holders.
    fn for_remote_renewals(&self, root: &Root) -> Vec<Wait> {
        let unreachable = self.state.federation().datacenters().filter(|other| !self.is_reachable(&other.name));

        let waits = unreachable.filter_map(|secondary| {
            let report = self.state.roots().progress_of(&secondary.name)?;
            let progress = report.progress.for_root(&root.material.id).filter(|progress| progress.current > 0)?;

            let parties = self.list_datacenter(&secondary.name);
            let wait = self.open(WaitKind::Renewal, Some(progress.root), parties, root.phase_since);
            Some(Wait { state: WaitState::NotBlocking, ..wait })
        });
        waits.collect()
    }
}

//! The waits of a rotation, from the publication of its root until every datacenter has activated it.

use std::{collections::BTreeSet, fmt, sync::Arc};

use super::{Detail, PartyKind, PartyList, Urgency, Wait, WaitKind, Waits, urgency::is_valid};
use crate::{
    cluster::member::Member,
    id::KeyId,
    plan::{acknowledge::awaits_every_agent, partner_wait::wait_ends_at},
    roots::{
        mesh::OutdatedMesh,
        party::PartyId,
        root::{Root, RootPhase},
        rotation::{Rotation, RotationProgress, UNREACHABLE_AFTER},
    },
    spiffe::Name,
    time::Timestamp,
};

/// A rotation prerequisite that another datacenter is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemotePrerequisite {
    /// The datacenter has not reported that the new root is in its trust bundle.
    Root,
    /// The datacenter waits for its agents, programs or ClusterTrustBundles.
    Agents,
    /// Some of the datacenter's servers have no issuer under the new root.
    Issuers,
    /// The datacenter does not issue under the new root yet.
    Activation,
}

impl fmt::Display for RemotePrerequisite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Root => "does not have the new root",
            Self::Agents => "has not confirmed that its agents, programs and ClusterTrustBundles have the new root",
            Self::Issuers => "has servers without an issuer under the new root",
            Self::Activation => "does not yet issue certificates under the new root",
        })
    }
}

impl<'a> Waits<'a> {
    /// Returns the waits for the rotation's next step in this datacenter.
    pub fn of_rotation(&self) -> Vec<Wait> {
        let roots = self.state.roots();
        if self.state.cluster().primary().is_some() {
            return self.in_secondary();
        }

        let Some(rotation) = roots.rotation() else { return Vec::new() };
        match rotation.root.and_then(|id| roots.mesh().find(&id)) {
            Some(root) if root.phase == RootPhase::Active => self.after_activation(rotation, root),
            Some(root) => self.before_activation(rotation, root),
            None => Vec::new(),
        }
    }

    /// Returns the waits for the verifiers in a rotation that has not started. `anchors` holds the roots that would
    /// verify the new chains.
    pub fn of_planned_rotation(&self, anchors: &[KeyId]) -> Vec<Wait> {
        let mut waits = self.for_root_load(None, anchors, self.now);
        waits.extend(self.for_all_subscribers());
        waits.extend(self.for_next_root(None, anchors, self.now));
        waits
    }

    /// Returns this datacenter's report for the primary, in which a root is acknowledged unless a local wait blocks
    /// the root's activation or removal.
    pub fn progress_report(&self) -> RotationProgress {
        let mut report = self.state.own_progress(|node| self.presence.absent_servers.contains(&node));

        for (progress, root) in report.roots.iter_mut().zip(self.state.roots().mesh().bundle()) {
            let waits = match root.phase {
                RootPhase::Prepared => self.for_local_verifiers(&root),
                // The primary can remove a root before this datacenter has learned of its compromise.
                RootPhase::Retired => self.for_leaf_load(&root),
                RootPhase::Active => continue,
            };
            progress.is_acknowledged = !waits.iter().any(Wait::is_blocking);
        }
        report
    }

    fn in_secondary(&self) -> Vec<Wait> {
        let roots = self.state.roots();

        // The primary has already waited for the programs, unless an operator has forced the activation.
        if let Some(root) = roots.pending_activation().and_then(|pending| roots.mesh().find(&pending.root)) {
            return self.for_root_receipt(root).into_iter().chain(self.for_server_issuers(root)).collect();
        }

        let mut waits = Vec::new();
        for root in roots.mesh().bundle().iter().filter(|root| root.phase == RootPhase::Prepared) {
            waits.extend(self.for_local_verifiers(root));
            waits.extend(self.for_server_issuers(root));
        }
        waits
    }

    fn before_activation(&self, rotation: &Rotation, root: &Root) -> Vec<Wait> {
        let key = Some(root.material.id);
        let is_waived = rotation.is_forced;
        let mut waits = if is_waived { Vec::new() } else { self.for_local_verifiers(root) };

        // An operator cannot waive the local issuers, because this datacenter could not issue without them.
        waits.extend(self.for_server_issuers(root));

        if !is_waived {
            let secondaries = self.state.federation().datacenters();
            waits.extend(secondaries.filter_map(|secondary| self.for_secondary(&secondary.name, rotation, root)));
            waits.extend(self.for_partners(rotation, root));
        }

        if !self.state.overrides_meshes(rotation) {
            let meshes = self.state.meshes_behind_rotation(rotation, self.now);
            waits.extend(meshes.into_iter().map(|mesh| self.for_mesh(WaitKind::Mesh, root, mesh)));
            waits.extend(self.for_rotation_crls(root));
        }

        if rotation.is_paused {
            let operator = PartyList::new(PartyKind::Operator, ["operator"]);
            waits.push(self.open(WaitKind::Pause, key, operator, root.phase_since));
        }
        waits
    }

    /// A datacenter that is unreachable or exceeds `ack_timeout` switches roots after the rotation has finished.
    fn after_activation(&self, rotation: &Rotation, root: &Root) -> Vec<Wait> {
        let secondaries = self.state.federation().datacenters().filter(|_| !rotation.is_forced);

        let waits = secondaries.filter_map(|secondary| {
            let report = self.state.roots().progress_of(&secondary.name)?;
            if !self.is_reachable(&secondary.name) || report.progress.activation >= root.activation {
                return None;
            }

            let parties = self.list_datacenter(&secondary.name);
            let wait = self.open(WaitKind::SecondaryActivation, Some(root.material.id), parties, root.phase_since);
            Some(wait.with_detail(Detail::Datacenter {
                name: secondary.name.clone(),
                last_report: Some(report.received_at),
                missing: RemotePrerequisite::Activation,
                has_active: true,
            }))
        });
        waits.collect()
    }

    /// Returns the waits that each datacenter applies to its own verifiers before `root` becomes active.
    fn for_local_verifiers(&self, root: &Root) -> Vec<Wait> {
        let mut waits = Vec::from_iter(self.for_root_receipt(root));

        let methods = self.state.access().pod_bundles_without(self.state.roots(), root);
        if !methods.is_empty() {
            let parties = PartyList::new(PartyKind::AuthMethod, methods);
            waits.push(self.for_receipts().open(
                WaitKind::PodBundle,
                Some(root.material.id),
                parties,
                root.phase_since,
            ));
        }

        let anchors = self.next_anchors(root);
        waits.extend(self.for_root_load(Some(root.material.id), &anchors, self.reload_start(root)));
        waits.extend(self.for_urgent_rotation_crls(root));
        waits
    }

    fn for_root_receipt(&self, root: &Root) -> Option<Wait> {
        let roots = self.state.roots();
        let id = root.material.id;

        let servers: Vec<_> =
            self.present_servers().filter(|server| !roots.has_acknowledged(server.node, root)).collect();

        // The other servers may have acknowledged the root before the removal, so no report covers the removed one's
        // agents.
        let has_lost_server =
            self.state.cluster().removed_members().any(|server| server.removed_at >= root.phase_since);
        if servers.is_empty() && !has_lost_server {
            return None;
        }

        let waits = self.for_receipts();
        let agents = if waits.urgency == Urgency::Emergency || servers.is_empty() {
            // A server's acknowledgement also waits for the agents that have recently disconnected.
            let behind = self.verifiers_behind(|party| {
                matches!(party.id, PartyId::Agent(_)) && self.awaits(party) && !party.trust.trusted_by_any.contains(&id)
            });
            (!behind.is_empty()).then(|| self.summarize(&behind.concat()))?
        } else {
            self.lagging_agents(&servers)
        };

        let wait = match self.outage_start() {
            Some(since) => waits.open(WaitKind::RootReceiptInOutage, Some(id), agents, since),
            None => waits.open(WaitKind::RootReceipt, Some(id), agents, root.phase_since),
        };
        Some(wait.with_detail(Detail::Servers(servers.iter().map(|server| server.name.clone()).collect())))
    }

    fn lagging_agents(&self, servers: &[&Arc<Member>]) -> PartyList {
        let reports: Vec<_> = servers.iter().map(|server| self.state.lagging_agents(server.node)).collect();
        let names: BTreeSet<_> = reports.iter().flat_map(|report| &report.named).collect();

        // While every agent is awaited, all servers report the same missing agents.
        let counts = reports.iter().map(|report| report.count);
        let count = if awaits_every_agent(self.state) { counts.max().unwrap_or_default() } else { counts.sum() };

        PartyList { count, ..self.list_parties(PartyKind::Agent, names.into_iter().cloned().map(PartyId::Agent)) }
    }

    /// After a lost key, the last agent may receive the root long after its publication, and reloads only then.
    fn reload_start(&self, root: &Root) -> Timestamp {
        let reports = self.present_servers().filter_map(|server| self.state.roots().acknowledgement(server.node));
        let receipts = reports.filter(|report| self.is_key_lost() && report.bundle >= root.created);

        receipts.map(|report| report.reported_at).fold(root.phase_since, Timestamp::max)
    }

    /// A party that cannot verify the active root is already cut off, so it blocks nothing.
    fn for_root_load(&self, key: Option<KeyId>, anchors: &[KeyId], since: Timestamp) -> Vec<Wait> {
        let Some(active) = self.valid_active_root() else { return Vec::new() };
        let active_anchors = self.state.roots().chain_anchors(active, self.now);

        let groups = self.verifiers_behind(|party| {
            !party.trust.verifies(anchors) && party.trust.verifies(&active_anchors) && self.awaits(party)
        });
        groups.iter().map(|group| self.open(WaitKind::RootLoad, key, self.summarize(group), since)).collect()
    }

    fn for_server_issuers(&self, root: &Root) -> Option<Wait> {
        let without_issuer = self.present_servers().filter(|server| !self.has_issuer(server, root));
        let names: Vec<Name> = without_issuer.map(|server| server.name.clone()).collect();
        if names.is_empty() {
            return None;
        }

        let parties = self.list_parties(PartyKind::Server, names.iter().cloned().map(PartyId::Server));
        let wait = self.open(WaitKind::ServerIssuers, Some(root.material.id), parties, root.phase_since);
        Some(wait.with_detail(Detail::Servers(names)))
    }

    fn for_secondary(&self, name: &Name, rotation: &Rotation, root: &Root) -> Option<Wait> {
        // A datacenter that is ahead of this restored primary accepts no new root before its activation.
        if self.state.roots().forgotten_activation(name).is_some() {
            return None;
        }

        let report = self.state.roots().progress_of(name);
        let progress = |root: &KeyId| report.and_then(|report| report.progress.for_root(root));
        let missing = match progress(&root.material.id) {
            None => RemotePrerequisite::Root,
            Some(progress) if !progress.is_acknowledged => RemotePrerequisite::Agents,
            Some(progress) if !progress.has_issuers => RemotePrerequisite::Issuers,
            Some(_) => return None,
        };

        let (kind, since) = match self.outage_start() {
            Some(since) if missing == RemotePrerequisite::Agents => (WaitKind::RootReceiptInOutage, since),
            _ => (WaitKind::SecondaryReady, root.phase_since),
        };
        let wait = self.open(kind, Some(root.material.id), self.list_datacenter(name), since);

        Some(wait.with_detail(Detail::Datacenter {
            name: name.clone(),
            last_report: report.map(|report| report.received_at),
            missing,
            has_active: progress(&rotation.former).is_some_and(|progress| progress.is_acknowledged),
        }))
    }

    fn for_partners(&self, rotation: &Rotation, root: &Root) -> Option<Wait> {
        let deadline = wait_ends_at(self.state, rotation, root, self.presence.refresh_hint)?;
        let parties = PartyList::new(PartyKind::Partner, ["federated trust domains"]);

        let wait = self.open(WaitKind::Partners, Some(root.material.id), parties, root.phase_since);
        (self.now < deadline).then_some(Wait { deadline: Some(deadline), ..wait })
    }

    pub(super) fn for_mesh(&self, kind: WaitKind, root: &Root, mesh: OutdatedMesh) -> Wait {
        let mut parties = PartyList::new(PartyKind::Mesh, [mesh.kind()]);
        if let OutdatedMesh::Istio(proxies) = mesh {
            parties.lease = Some(proxies.until);
        }

        self.open(kind, Some(root.material.id), parties, root.phase_since).with_detail(Detail::Mesh(mesh))
    }

    /// Returns the roots that will verify a chain under a prepared root, once it has been cross-signed as requested.
    pub(super) fn next_anchors(&self, root: &Root) -> Vec<KeyId> {
        let mut anchors = self.state.roots().chain_anchors(root, self.now);

        let rotation =
            self.state.roots().rotation().filter(|rotation| rotation.is_cross_signed && root.cross_cert.is_none());
        anchors.extend(rotation.map(|rotation| rotation.former));
        anchors
    }

    /// A rotation away from a lost key is never cross-signed, so even an emergency does not shorten its receipts.
    fn for_receipts(&self) -> Self {
        if self.is_key_lost() { self.with_urgency(Urgency::Routine) } else { *self }
    }

    /// Returns the start of a rotation away from a lost key, if no local server can issue until it is done.
    fn outage_start(&self) -> Option<Timestamp> {
        let active = self.state.roots().mesh().active()?;
        let rotation = self.state.roots().rotation()?;

        let can_issue = self.state.cluster().members().any(|server| self.has_issuer(server, active));
        (!can_issue && awaits_every_agent(self.state)).then_some(rotation.started_at)
    }

    pub(super) fn is_key_lost(&self) -> bool {
        self.state.roots().mesh().active().is_some_and(|active| active.material.is_key_lost())
    }

    pub(super) fn valid_active_root(&self) -> Option<&'a Arc<Root>> {
        self.state.roots().mesh().active().filter(|active| is_valid(self.state, active, self.now))
    }

    pub(super) fn is_reachable(&self, datacenter: &Name) -> bool {
        let report = self.state.roots().progress_of(datacenter);
        report.is_some_and(|report| report.received_at.plus(UNREACHABLE_AFTER) > self.now)
    }

    fn present_servers(&self) -> impl Iterator<Item = &'a Arc<Member>> {
        self.state.cluster().members().filter(|server| !self.presence.absent_servers.contains(&server.node))
    }

    fn has_issuer(&self, server: &Member, root: &Root) -> bool {
        self.state.issuance().has_issuer(self.state.cluster(), server.node, &root.material.id)
    }
}

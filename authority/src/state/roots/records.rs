//! Converts this part's tables to and from snapshot records, and compares them for the audit log.

use std::sync::Arc;

use imbl::ordmap::DiffItem;

use super::RootsState;
use crate::{
    cluster::agent::Acknowledgement,
    revocation::exposure::CrossSignature,
    roots::{
        partners::PartnerPolling,
        root::{Ca, Root, RootPhase},
        rotation::{PendingActivation, ReportedProgress},
    },
    spiffe::Name,
    state::{
        ClusterState, FederationState, InvalidSnapshot, StateHead, StateRecord,
        differences::{Differences, Subject},
        records::{
            contradiction, ensure_unique,
            sections::{Section, Sections, unless_default},
        },
    },
};

impl RootsState {
    pub(in crate::state) fn list_records<'a>(&'a self, sections: &mut Sections<'a>) {
        let Self {
            mesh,
            server,
            former_server_roots,
            succession_key,
            written_config,
            external_providers,
            credential_history,
            credential_holders,
            requested_root,
            rotation,
            last_rotation,
            last_rolled_back,
            rotation_period,
            leaf_lifetimes,
            pending_activation,
            acknowledgements,
            parties,
            progress_reports,
            proxy_reports,
            mesh_trust,
            partner_polling,
            bundle_version,
            fences,
            unlogged_roots,
            tainted,
            banned_root_keys,
            cross_signatures,
            root_warnings,
            // The header has this.
            config: _,
        } = self;

        sections.add(Section::MeshRoots, mesh.roots.values().map(|root| StateRecord::Root(Ca::Mesh, root.clone())));
        sections
            .add(Section::ServerRoots, server.roots.values().map(|root| StateRecord::Root(Ca::Server, root.clone())));
        sections.add(Section::Acknowledgements, acknowledgements.values().cloned().map(StateRecord::Acknowledgement));
        sections.add(Section::Rotation, rotation.iter().cloned().map(StateRecord::Rotation));
        sections.add(Section::LastRotation, last_rotation.iter().cloned().map(StateRecord::LastRotation));
        sections.add(Section::Fences, fences.values().copied().map(StateRecord::Fence));
        sections.add(Section::TaintedRoots, tainted.values().cloned().map(StateRecord::TaintedRoot));
        sections.add(
            Section::RotationProgress,
            progress_reports.iter().map(|(name, record)| StateRecord::RotationProgress(name.clone(), record.clone())),
        );
        sections.add(Section::PendingActivation, pending_activation.map(StateRecord::PendingActivation));
        sections.add(Section::RotationPeriod, rotation_period.map(StateRecord::RotationPeriod));
        sections.add(Section::LeafLifetimes, unless_default(leaf_lifetimes).map(StateRecord::LeafLifetimes));
        sections.add(Section::WrittenConfig, written_config.iter().cloned().map(StateRecord::WrittenCaConfig));
        sections.add(Section::RolledBack, last_rolled_back.iter().cloned().map(StateRecord::RolledBack));
        sections
            .add(Section::ExternalProviders, external_providers.values().cloned().map(StateRecord::ExternalProvider));
        sections
            .add(Section::CredentialHistory, unless_default(credential_history).map(StateRecord::CredentialHistory));
        sections
            .add(Section::CredentialHolders, unless_default(credential_holders).map(StateRecord::CredentialHolders));
        sections.add(Section::RequestedRoot, requested_root.iter().cloned().map(StateRecord::RequestedRoot));
        sections.add(Section::BundleVersion, bundle_version.map(StateRecord::BundleVersion));
        sections.add(Section::PartnerPolling, unless_default(partner_polling).map(StateRecord::PartnerPolling));
        sections.add(Section::BannedRootKeys, banned_root_keys.iter().copied().map(StateRecord::BannedRootKey));
        sections
            .add(Section::FormerServerRoots, former_server_roots.iter().copied().map(StateRecord::FormerServerRoot));
        sections.add(Section::SuccessionKey, succession_key.iter().cloned().map(StateRecord::SuccessionKey));
        sections.add(Section::UnloggedRoots, unlogged_roots.iter().copied().map(StateRecord::UnloggedRoot));
        sections.add(Section::CrossSignatures, cross_signatures.values().cloned().map(StateRecord::CrossSignature));
        sections.add(
            Section::RootWarnings,
            root_warnings.iter().map(|(root, warning)| StateRecord::RootWarning(*root, *warning)),
        );
        sections.add(Section::MeshTrust, unless_default(mesh_trust).map(StateRecord::MeshTrust));
        sections.add(
            Section::ProxyReports,
            proxy_reports.iter().map(|(name, record)| StateRecord::ProxyReport(name.clone(), record.clone())),
        );
        sections.add(Section::Parties, parties.by_id.values().cloned().map(StateRecord::Party));
        sections.add(
            Section::KeyRemovals,
            parties.key_removals.iter().map(|(key, removal)| StateRecord::KeyRemoval(*key, *removal)),
        );
        sections.add(
            Section::PartyDetails,
            parties.details.iter().map(|(id, details)| StateRecord::PartyDetails(id.clone(), details.clone())),
        );
        sections.add(
            Section::TrustRemovals,
            parties.trust_removals.iter().map(|(kind, removal)| StateRecord::TrustRemoval(*kind, *removal)),
        );
    }

    pub(in crate::state) fn load_head(&mut self, head: &StateHead) {
        self.config = head.config;
        self.mesh.activation = head.mesh_activation;
        self.server.activation = head.server_activation;
    }

    pub(in crate::state) fn load_record(
        &mut self,
        cluster: &ClusterState,
        federation: &FederationState,
        record: StateRecord,
    ) -> Result<(), InvalidSnapshot> {
        match record {
            StateRecord::Root(ca, root) => self.put_root_record(ca, root),
            StateRecord::Acknowledgement(report) => self.put_acknowledgement_record(cluster, report),
            StateRecord::Rotation(rotation) => {
                ensure_unique("the rotation in progress", self.rotation.replace(rotation))
            }
            StateRecord::LastRotation(last) => ensure_unique("the previous rotation", self.last_rotation.replace(last)),
            StateRecord::RolledBack(last) => {
                ensure_unique("the rolled back rotation", self.last_rolled_back.replace(last))
            }
            StateRecord::Fence(fence) => ensure_unique(
                "the record of when issuance stopped under a retired root",
                self.fences.insert(fence.root, fence),
            ),
            StateRecord::TaintedRoot(tainted) => {
                ensure_unique("a tainted root", self.tainted.insert(tainted.root, tainted))
            }
            StateRecord::RotationProgress(name, report) => self.put_progress_record(federation, name, report),
            StateRecord::PendingActivation(pending) => self.put_pending_activation_record(pending),
            StateRecord::RotationPeriod(period) => {
                ensure_unique("the RotationPeriod", self.rotation_period.replace(period))
            }
            StateRecord::LeafLifetimes(lifetimes) => {
                let former = std::mem::replace(&mut self.leaf_lifetimes, lifetimes);
                ensure_unique("the leaf lifetimes", unless_default(&former))
            }
            StateRecord::WrittenCaConfig(written) => {
                ensure_unique("the submitted text of the CA configuration", self.written_config.replace(written))
            }
            StateRecord::CredentialHistory(history) => {
                let former = std::mem::replace(&mut self.credential_history, history);
                ensure_unique("the history of provider credentials", unless_default(&former))
            }
            StateRecord::CredentialHolders(holders) => {
                let former = std::mem::replace(&mut self.credential_holders, holders);
                ensure_unique("the holders of provider credentials", unless_default(&former))
            }
            StateRecord::ExternalProvider(provider) => {
                let former = Arc::make_mut(&mut self.external_providers).insert(provider.id.clone(), provider);
                ensure_unique("a CA provider", former)
            }
            StateRecord::RequestedRoot(requested) => {
                ensure_unique("the pending root CSR", self.requested_root.replace(requested))
            }
            StateRecord::BundleVersion(version) => {
                ensure_unique("the trust bundle's sequence number", self.bundle_version.replace(version))
            }
            StateRecord::BannedRootKey(key) => ensure_unique("a banned root key", self.banned_root_keys.insert(key)),
            StateRecord::FormerServerRoot(key) => {
                ensure_unique("a former server CA root", self.former_server_roots.insert(key))
            }
            StateRecord::SuccessionKey(key) => ensure_unique("the succession key", self.succession_key.replace(key)),
            StateRecord::UnloggedRoot(root) => ensure_unique("an imported root", self.unlogged_roots.insert(root)),
            StateRecord::PartnerPolling(polling) => {
                let former = std::mem::replace(&mut self.partner_polling, polling);
                ensure_unique(
                    "the record of how long a rotation waits for federated trust domains",
                    Some(former).filter(|former| **former != PartnerPolling::default()),
                )
            }
            StateRecord::CrossSignature(signature) => {
                let signatures = Arc::make_mut(&mut self.cross_signatures);
                ensure_unique("a cross-signature", signatures.insert((signature.root, signature.signed_by), signature))
            }
            StateRecord::RootWarning(root, warning) => {
                ensure_unique("a warning", Arc::make_mut(&mut self.root_warnings).replace((root, warning)))
            }
            StateRecord::MeshTrust(trust) => {
                let former = std::mem::replace(&mut self.mesh_trust, trust);
                ensure_unique("the trust of the meshes", (former != Arc::default()).then_some(()))
            }
            StateRecord::ProxyReport(name, _) if federation.datacenter(&name).is_none() => {
                Err(contradiction(format!("the proxy report of datacenter {name}"), "the datacenter does not exist"))
            }
            StateRecord::ProxyReport(name, report) => {
                ensure_unique("the proxy report of a datacenter", self.proxy_reports.insert(name, report))
            }
            StateRecord::Party(party) => ensure_unique("a party", self.parties.put(party)),
            StateRecord::KeyRemoval(key, removal) => {
                ensure_unique("the removal of a key", self.parties.key_removals.insert(key, removal))
            }
            StateRecord::PartyDetails(id, _) if self.parties.find(&id).is_none() => {
                Err(contradiction(format!("the details of {id}"), "the party does not exist"))
            }
            StateRecord::PartyDetails(id, details) => {
                ensure_unique("the details of a party", self.parties.details.insert(id, details))
            }
            StateRecord::TrustRemoval(kind, removal) => {
                ensure_unique("the latest removal of trust", self.parties.trust_removals.insert(kind, removal))
            }
            _ => unreachable!("`State::put_record` passes each record to its owner"),
        }
    }

    fn put_root_record(&mut self, ca: Ca, root: Arc<Root>) -> Result<(), InvalidSnapshot> {
        let set = self.for_ca_mut(ca);
        let id = root.material.id;
        let phase = root.phase;

        // Only the active phase must be unique. A secondary that missed a rotation can have two prepared roots once the
        // next one starts.
        if phase == RootPhase::Active && set.active().is_some() {
            return Err(contradiction(
                format!("root {id}"),
                format!("another root is also in the {} phase", phase.as_str()),
            ));
        }
        if root.activation > set.activation {
            let reason = format!(
                "the root's activation number {} is higher than the latest activation number {}",
                root.activation, set.activation
            );
            return Err(contradiction(format!("root {id}"), reason));
        }

        ensure_unique("a root", set.roots.insert(id, root))
    }

    fn put_acknowledgement_record(
        &mut self,
        cluster: &ClusterState,
        report: Acknowledgement,
    ) -> Result<(), InvalidSnapshot> {
        if cluster.member(report.node).is_none() {
            return Err(contradiction(
                format!("the trust bundle acknowledgement of server {}", report.node),
                "the server is not a cluster member",
            ));
        }
        ensure_unique("a server's trust bundle acknowledgement", self.acknowledgements.insert(report.node, report))
    }

    fn put_progress_record(
        &mut self,
        federation: &FederationState,
        name: Name,
        report: Arc<ReportedProgress>,
    ) -> Result<(), InvalidSnapshot> {
        if federation.datacenter(&name).is_none() {
            return Err(contradiction(
                format!("the rotation status of datacenter {name}"),
                "the datacenter does not exist",
            ));
        }
        ensure_unique("the rotation status of a datacenter", self.progress_reports.insert(name, report))
    }

    fn put_pending_activation_record(&mut self, pending: PendingActivation) -> Result<(), InvalidSnapshot> {
        if pending.activation <= self.mesh.activation || self.mesh.find(&pending.root).is_none() {
            let reason = format!(
                "the activation number is not higher than the last applied one ({}), or the root to activate is \
                 missing",
                self.mesh.activation
            );
            return Err(contradiction(format!("the pending root activation {}", pending.activation), reason));
        }

        ensure_unique("the pending root activation", self.pending_activation.replace(pending))
    }

    pub(in crate::state) fn compare(&self, after: &Self, differences: &mut Differences) {
        let both = [self, after];

        differences.value(Subject::RotationPeriod, both.map(|part| part.rotation_period), StateRecord::RotationPeriod);
        differences.value(Subject::Rotation, both.map(|part| part.rotation.clone()), StateRecord::Rotation);

        if self.mesh_trust.linkerd != after.mesh_trust.linkerd || self.mesh_trust.istio != after.mesh_trust.istio {
            differences.value(
                Subject::MeshTrust,
                both.map(|part| Some(part.mesh_trust.clone())),
                StateRecord::MeshTrust,
            );
        }

        differences
            .table(Subject::MeshRoots, both.map(|part| &part.mesh.roots), |root| StateRecord::Root(Ca::Mesh, root));
        differences.table(Subject::ServerRoots, both.map(|part| &part.server.roots), |root| {
            StateRecord::Root(Ca::Server, root)
        });
        differences.table(Subject::TaintedRoots, both.map(|part| &part.tainted), StateRecord::TaintedRoot);
        differences.value(
            Subject::RequestedRoot,
            both.map(|part| part.requested_root.clone()),
            StateRecord::RequestedRoot,
        );
        differences.value(
            Subject::SuccessionKey,
            both.map(|part| part.succession_key.clone()),
            StateRecord::SuccessionKey,
        );

        // A dismissal is the only change to a party that an operator makes.
        for change in self.parties.by_id.diff(&after.parties.by_id) {
            if let DiffItem::Update { old: (_, old), new: (_, new) } = change
                && new.is_dismissed
                && !old.is_dismissed
            {
                differences.value(Subject::Parties, [Some(old.clone()), Some(new.clone())], StateRecord::Party);
            }
        }

        for change in self.parties.details.diff(&after.parties.details) {
            if let DiffItem::Add(id, details) | DiffItem::Update { new: (id, details), .. } = change
                && details.is_gone
                && !self.parties.is_gone(id)
            {
                let record = |details| StateRecord::PartyDetails(id.clone(), details);
                differences.value(Subject::Parties, [None, Some(details.clone())], record);
            }
        }

        let lifetimes = both.map(|part| unless_default(&part.leaf_lifetimes));
        differences.value(Subject::LeafLifetimes, lifetimes, StateRecord::LeafLifetimes);

        let histories = both.map(|part| unless_default(&part.credential_history));
        differences.value(Subject::CredentialHistory, histories, StateRecord::CredentialHistory);

        let holders = both.map(|part| unless_default(&part.credential_holders));
        differences.value(Subject::CredentialHolders, holders, StateRecord::CredentialHolders);

        for (id, provider) in after.external_providers.iter() {
            let versions = [self.external_providers.get(id).cloned(), Some(provider.clone())];
            differences.value(Subject::ExternalProviders, versions, StateRecord::ExternalProvider);
        }

        for warning in self.root_warnings.symmetric_difference(&after.root_warnings) {
            let versions = both.map(|part| part.root_warnings.get(warning).copied());
            differences
                .value(Subject::RootWarnings, versions, |(root, warning)| StateRecord::RootWarning(root, warning));
        }

        let is_revoked = |signature: &&CrossSignature| signature.is_revoked;

        for signature in after.cross_signatures().filter(is_revoked) {
            if self.cross_signatures.get(&(signature.root, signature.signed_by)).filter(is_revoked).is_none() {
                differences.value(
                    Subject::CrossSignatures,
                    [None, Some(signature.clone())],
                    StateRecord::CrossSignature,
                );
            }
        }

        for provider in self.external_providers.values() {
            if !after.external_providers.contains_key(&provider.id) {
                differences.value(
                    Subject::DeletedProviders,
                    [Some(provider.clone()), None],
                    StateRecord::ExternalProvider,
                );
            }
        }
    }
}

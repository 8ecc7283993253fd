//! Records since when the servers could read the credentials of each external CA provider, and who else may have them.

use std::{collections::BTreeSet, sync::Arc};

use super::RootsState;
use crate::{
    id::{NodeId, Revision},
    outcome::{Outcome, Rejection, WatchKey},
    roots::external_ca::{CredentialHolder, CredentialHolders, CredentialVersion, ExternalProvider, ProviderWrite},
    state::{ApplyContext, ClusterState},
};

impl RootsState {
    /// Returns the credentials that `provider` used just before `revision`.
    pub(in crate::state) fn credentials_before(
        &self,
        provider: &ExternalProvider,
        revision: Revision,
    ) -> CredentialVersion {
        let versions = self.credential_history.versions.get(&provider.id);
        let recorded = versions.and_then(|versions| versions.range(..revision).next_back());

        // Replacements below feature level 5 left no record.
        let original = CredentialVersion { known_since: provider.created, is_exposed_by_former_primary: false };
        recorded.map_or(original, |(_, version)| *version)
    }

    pub(in crate::state) fn current_credentials(&self, provider: &ExternalProvider) -> CredentialVersion {
        self.credentials_before(provider, Revision(u64::MAX))
    }

    pub(in crate::state) fn servers_with_dismissed_credentials(&self) -> &BTreeSet<NodeId> {
        &self.credential_history.dismissed_servers
    }

    pub(in crate::state) fn credential_holders(&self) -> &CredentialHolders {
        &self.credential_holders
    }

    /// Returns the `known_since` of the provider's current credentials, and of those at the publication of its roots.
    pub(in crate::state) fn credentials_in_use(&self, provider: &ExternalProvider) -> BTreeSet<Revision> {
        let roots = self.mesh.roots.values().filter(|root| root.material.provider == provider.id);
        let revisions = roots.map(|root| root.created).chain([Revision(u64::MAX)]);

        revisions.map(|revision| self.credentials_before(provider, revision).known_since).collect()
    }

    pub(in crate::state) fn write_provider(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        write: &ProviderWrite,
    ) -> Result<Outcome, Rejection> {
        let mut version = CredentialVersion { known_since: change.revision(), is_exposed_by_former_primary: false };
        for other in write.shares_credentials_with.iter().filter_map(|id| self.external_providers.get(id)) {
            let shared = self.current_credentials(other);
            version.known_since = version.known_since.min(shared.known_since);
            version.is_exposed_by_former_primary |= shared.is_exposed_by_former_primary;
        }

        let id = &write.provider.id;
        let former = self.external_providers.get(id).cloned();
        self.put_external_provider(change, cluster, write.expected, &write.provider)?;

        // A repeated command must not count as another replacement.
        if self.external_providers.get(id) == former.as_ref() {
            return Ok(Outcome::Done);
        }

        // A new provider's credentials also apply to an older root whose key it restores.
        let used_from = if former.is_some() { change.revision() } else { Revision(0) };
        Arc::make_mut(&mut self.credential_history).versions.entry(id.clone()).or_default().insert(used_from, version);
        self.prune_credential_history();
        Ok(Outcome::Done)
    }

    /// Keeps each provider's current credentials, and those at the publication of each root.
    fn prune_credential_history(&mut self) {
        let history = Arc::make_mut(&mut self.credential_history);
        history.versions.retain(|id, _| self.external_providers.contains_key(id));

        for versions in history.versions.values_mut() {
            let revisions = self.mesh.roots.values().map(|root| root.created).chain([Revision(u64::MAX)]);
            let needed = revisions.filter_map(|revision| versions.range(..revision).next_back());
            *versions = needed.map(|(used_from, version)| (*used_from, *version)).collect();
        }
    }

    /// Records that a revoked server of a former primary may have every credential that the provider has used so far.
    pub(in crate::state) fn inherit_exposed_credentials(&mut self, id: &str) {
        let Some(provider) = self.external_providers.get(id) else { return };
        let original = self.credentials_before(provider, Revision(0));

        let versions = Arc::make_mut(&mut self.credential_history).versions.entry(id.to_owned()).or_default();
        versions.entry(Revision(0)).or_insert(original);
        versions.values_mut().for_each(|version| version.is_exposed_by_former_primary = true);
    }

    pub(in crate::state) fn dismiss_credentials(&mut self, change: &mut ApplyContext, revoked: BTreeSet<NodeId>) {
        let history = Arc::make_mut(&mut self.credential_history);
        history.dismissed_servers = revoked;

        for version in history.versions.values_mut().flat_map(|versions| versions.values_mut()) {
            version.is_exposed_by_former_primary = false;
        }
        change.touch(WatchKey::Rotation);
    }

    /// Records that a former primary may have had these credentials.
    pub(in crate::state) fn add_inherited_credentials(&mut self, change: &mut ApplyContext, added: BTreeSet<Revision>) {
        Arc::make_mut(&mut self.credential_holders).inherited.extend(added);
        change.touch(WatchKey::Rotation);
    }

    pub(in crate::state) fn dismiss_holders(&mut self, change: &mut ApplyContext, holders: BTreeSet<CredentialHolder>) {
        Arc::make_mut(&mut self.credential_holders).dismissed = holders;
        change.touch(WatchKey::Rotation);
    }

    pub(in crate::state) fn record_lost_server(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        node: NodeId,
    ) {
        let lost_servers = &mut Arc::make_mut(&mut self.credential_holders).lost_servers;
        if !lost_servers.insert(node) {
            return;
        }

        // The limit on removed servers also bounds this set.
        lost_servers.retain(|lost| cluster.member(*lost).is_some() || cluster.removed_member(*lost).is_some());
        change.touch(WatchKey::Rotation);
    }

    pub(in crate::state) fn forget_lost_servers(&mut self, change: &mut ApplyContext) {
        if !self.credential_holders.lost_servers.is_empty() {
            Arc::make_mut(&mut self.credential_holders).lost_servers.clear();
            change.touch(WatchKey::Rotation);
        }
    }
}

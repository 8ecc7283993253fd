//! Finds the roots under which a revoked server's credentials for an external CA provider could sign.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    id::NodeId,
    revocation::compromise::ExposedProvider,
    roots::external_ca::{CredentialVersion, ExternalProvider},
    state::State,
    time::Timestamp,
};

impl State {
    /// Returns the providers whose credentials a revoked server had while they held a root that is still trusted. Such
    /// a root stays exposed after the credentials are replaced, because an attacker may have used them already.
    pub fn exposed_providers(&self) -> Vec<ExposedProvider> {
        self.roots.external_providers().filter_map(|provider| self.provider_exposure(provider)).collect()
    }

    pub(in crate::state) fn own_revoked_servers(&self) -> BTreeSet<NodeId> {
        self.cluster.identity().map(|own| self.revoked_servers_of(&own.datacenter)).unwrap_or_default()
    }

    fn provider_exposure(&self, provider: &Arc<ExternalProvider>) -> Option<ExposedProvider> {
        let is_exposed = |version: CredentialVersion| {
            version.is_exposed_by_former_primary || !self.revoked_readers_of(version).is_empty()
        };
        let current = self.roots.current_credentials(provider);

        let mut roots = Vec::new();
        let mut servers = self.revoked_readers_of(current);
        for root in self.roots.mesh().bundle().into_iter().filter(|root| root.material.provider == provider.id) {
            let original = self.roots.credentials_before(provider, root.created);

            // The leader removes a compromised root without an operator.
            let is_leaving = self.roots.tainted(&root.material.id).is_some_and(|taint| taint.is_compromised);
            if !is_leaving && (is_exposed(original) || is_exposed(current)) {
                servers.extend(self.revoked_readers_of(original));
                roots.push(root);
            }
        }

        let has_new_credentials = !is_exposed(current);
        (!roots.is_empty()).then(|| ExposedProvider { provider: provider.clone(), roots, servers, has_new_credentials })
    }

    fn revoked_readers_of(&self, version: CredentialVersion) -> BTreeSet<NodeId> {
        let mut revoked = &self.own_revoked_servers() - self.roots.servers_with_dismissed_credentials();

        // A removal without a recorded revision precedes feature level 2, which introduced external providers.
        revoked.retain(|node| self.cluster.was_member_since(*node, version.known_since, Timestamp(u64::MAX)));
        revoked
    }
}

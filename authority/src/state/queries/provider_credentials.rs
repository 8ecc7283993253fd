//! Finds the roots under which the credentials of a revoked or lost server for an external CA provider could sign.
//!
//! Credentials are inherited if they were stored to restore a root's key after a switchover or a promotion. They may
//! have passed through any number of primaries, and no record names all of those. Every datacenter therefore counts as
//! a possible holder of inherited credentials, including this one at an earlier time.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    id::{NodeId, Revision},
    recovery::{switchover::SwitchoverPhase, takeover::LostServers},
    revocation::{compromise::ExposedProvider, exposure::RemovalDecision},
    roots::{
        external_ca::{CredentialHolder, CredentialVersion, ExternalProvider},
        root::BUILTIN,
    },
    state::State,
    time::Timestamp,
};

/// The revoked and lost servers that may have one set of credentials.
struct Exposure {
    servers: BTreeSet<NodeId>,
    holders: BTreeSet<CredentialHolder>,
    by_former_primary: bool,
}

impl Exposure {
    fn is_empty(&self) -> bool {
        self.servers.is_empty() && self.holders.is_empty() && !self.by_former_primary
    }

    fn extend(&mut self, other: Self) {
        self.servers.extend(other.servers);
        self.holders.extend(other.holders);
        self.by_former_primary |= other.by_former_primary;
    }
}

impl State {
    /// Returns the providers whose credentials a revoked or lost server had while they held a root that is still
    /// trusted. Such a root stays exposed after the credentials are replaced, because an attacker may have used them
    /// already.
    pub fn exposed_providers(&self) -> Vec<ExposedProvider> {
        self.roots.external_providers().filter_map(|provider| self.provider_exposure(provider)).collect()
    }

    /// Returns the lost servers of this secondary that had a provider's credentials while it was the primary. The
    /// current primary does not know that they are lost, and this datacenter does not know whether the credentials were
    /// replaced.
    pub fn lost_servers_of_former_primary(&self) -> BTreeSet<NodeId> {
        let has_external_root = self.roots.mesh().roots.values().any(|root| root.material.provider != BUILTIN);
        if self.cluster.primary().is_none() || !has_external_root {
            return BTreeSet::new();
        }

        let holders = self.roots.credential_holders();
        let mut lost = holders.lost_servers.clone();

        // A recovery removes the servers of the backup in the revision of its takeover.
        for takeover in self.recovery.takeovers() {
            if matches!(takeover.lost, LostServers::Own(_)) && !takeover.is_dismissed {
                lost.extend(self.cluster.servers_removed_at(takeover.revision));
            }
        }

        lost.retain(|node| *node < holders.next_node_as_primary);
        lost
    }

    /// Returns whether a takeover or a sole survivor has recorded lost servers.
    pub fn has_lost_servers(&self) -> bool {
        self.recovery.takeovers().next().is_some() || !self.roots.credential_holders().lost_servers.is_empty()
    }

    pub(in crate::state) fn own_revoked_servers(&self) -> BTreeSet<NodeId> {
        self.cluster.identity().map(|own| self.revoked_servers_of(&own.datacenter)).unwrap_or_default()
    }

    fn provider_exposure(&self, provider: &Arc<ExternalProvider>) -> Option<ExposedProvider> {
        let mut exposure = self.exposure_of(self.roots.current_credentials(provider));
        let has_new_credentials = exposure.is_empty();

        let mut roots = Vec::new();
        for root in self.roots.mesh().bundle().into_iter().filter(|root| root.material.provider == provider.id) {
            let original = self.exposure_of(self.roots.credentials_before(provider, root.created));

            // The leader removes a compromised root without an operator.
            let is_leaving = self.roots.tainted(&root.material.id).is_some_and(|taint| taint.is_compromised);
            if is_leaving || (has_new_credentials && original.is_empty()) {
                continue;
            }

            exposure.extend(original);
            roots.push(root);
        }
        if roots.is_empty() {
            return None;
        }

        Some(ExposedProvider {
            provider: provider.clone(),
            roots,
            servers: exposure.servers,
            holders: exposure.holders,
            is_exposed_by_former_primary: exposure.by_former_primary,
            has_new_credentials,
        })
    }

    fn exposure_of(&self, version: CredentialVersion) -> Exposure {
        let is_inherited = self.is_inherited(version);

        // A removal without a recorded revision precedes feature level 2, which introduced external providers.
        let had_credentials = |node: NodeId| {
            is_inherited || self.cluster.was_member_since(node, version.known_since, Timestamp(u64::MAX))
        };

        let mut servers = &self.own_revoked_servers() - self.roots.servers_with_dismissed_credentials();
        servers.retain(|node| had_credentials(*node));

        let mut holders = self.undismissed_credential_holders();
        holders.retain(|holder| match holder {
            CredentialHolder::LostServer(node) => had_credentials(*node),
            CredentialHolder::LostGeneration(recovered) => is_inherited || version.known_since <= *recovered,
            CredentialHolder::RevokedServer(..)
            | CredentialHolder::RevokedDatacenter(..)
            | CredentialHolder::RemovedDatacenter(..)
            | CredentialHolder::LostPrimary(..) => is_inherited,
        });

        Exposure { servers, holders, by_former_primary: version.is_exposed_by_former_primary }
    }

    fn is_inherited(&self, version: CredentialVersion) -> bool {
        self.roots.credential_holders().inherited.contains(&version.known_since)
    }

    /// Returns the credentials that count as inherited below feature level 6, which does not record them: the first
    /// ones of each provider, if this datacenter has replaced a primary.
    pub(in crate::state) fn derive_inherited_credentials(&self) -> BTreeSet<Revision> {
        let mut inherited = BTreeSet::new();

        if self.has_replaced_a_primary() {
            for provider in self.roots.external_providers() {
                inherited.extend(self.roots.credentials_in_use(provider).range(..=provider.created));
            }
        }
        inherited
    }

    /// Returns whether a record shows that this primary got its role from another datacenter. The takeover is forgotten
    /// once the former primary has rejoined.
    fn has_replaced_a_primary(&self) -> bool {
        let was_promoted = self.recovery.takeovers().any(|takeover| matches!(takeover.lost, LostServers::Primary(..)));
        let was_target = self.recovery.switchover().is_some_and(|switchover| {
            self.cluster.is_own_datacenter(&switchover.id.to) && switchover.phase >= SwitchoverPhase::Promoted
        });

        // Only a restored root is older than the record of its provider.
        let has_restored_root = self.roots.mesh().roots.values().any(|root| {
            let provider = self.roots.external_provider(&root.material.provider);
            provider.is_some_and(|provider| root.created < provider.created)
        });

        was_promoted || was_target || has_restored_root
    }

    fn undismissed_credential_holders(&self) -> BTreeSet<CredentialHolder> {
        let mut holders = self.possible_credential_holders();
        holders.retain(|holder| !self.roots.credential_holders().dismissed.contains(holder));
        holders
    }

    /// Returns whether `holder` is a server that was revoked before this datacenter became the primary. Below feature
    /// level 6, only `is_exposed_by_former_primary` reports such a server, because a dismissal can clear that flag.
    pub(in crate::state) fn was_revoked_before_takeover(&self, holder: &CredentialHolder) -> bool {
        let CredentialHolder::RevokedServer(cluster, _) = holder else { return false };

        // A lost primary is not a member, so its servers cannot be revoked anymore.
        let is_member = self.federation.datacenters().any(|member| member.cluster == *cluster);
        let is_lost = |lost: &LostServers| matches!(lost, LostServers::Primary(_, id) if id == cluster);
        if !is_member && self.recovery.takeovers().any(|takeover| is_lost(&takeover.lost)) {
            return true;
        }

        // A revocation starts a response, which replaces the active root.
        let has_rotated =
            self.roots.mesh().active().is_some_and(|active| {
                self.roots.external_providers().any(|provider| provider.created < active.created)
            });
        !has_rotated && self.revocation.compromised_servers().next().is_none()
    }

    /// Returns the holders that are revoked, or whose disks no operator has confirmed to be destroyed.
    pub(in crate::state) fn possible_credential_holders(&self) -> BTreeSet<CredentialHolder> {
        let lost_servers = self.roots.credential_holders().lost_servers.iter().copied();
        let mut holders = BTreeSet::from_iter(lost_servers.map(CredentialHolder::LostServer));

        let own_cluster = self.cluster.identity().map(|own| own.id);
        for server in self.revocation.revoked_servers().iter().filter(|server| Some(server.cluster) != own_cluster) {
            holders.insert(CredentialHolder::RevokedServer(server.cluster, server.node));
        }

        // Unlike a removed datacenter's issuers, its credentials do not expire.
        for removed in self.revocation.all_removals() {
            let name = removed.name.clone();
            holders.insert(match removed.decision {
                RemovalDecision::Revoked(_) => CredentialHolder::RevokedDatacenter(name, removed.created),
                RemovalDecision::Pending => CredentialHolder::RemovedDatacenter(name, removed.created),
                RemovalDecision::Dismissed => continue,
            });
        }

        // A finished takeover counts too. It ends with the last inherited root, whose successor may be in the same
        // provider.
        for takeover in self.recovery.takeovers() {
            if takeover.is_dismissed || self.federation.has_rejoined(&takeover.lost) {
                continue;
            }
            holders.insert(match &takeover.lost {
                LostServers::Own(_) => CredentialHolder::LostGeneration(takeover.revision),
                LostServers::Primary(name, _) => CredentialHolder::LostPrimary(name.clone(), takeover.revision),
            });
        }

        holders
    }
}

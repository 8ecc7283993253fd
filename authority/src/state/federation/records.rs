//! Converts this part's tables to and from snapshot records, and compares them for the audit log.

use std::sync::Arc;

use super::FederationState;
use crate::{
    federation::{Datacenter, KnownServers},
    issuance::trust::FederatedBundle,
    spiffe::Name,
    state::{
        InvalidSnapshot, StateRecord,
        differences::{Differences, Subject},
        records::{
            contradiction, ensure_unique, push,
            sections::{Section, Sections},
        },
    },
};

impl FederationState {
    pub(in crate::state) fn list_records<'a>(&'a self, sections: &mut Sections<'a>) {
        let Self {
            datacenters,
            servers_of,
            federation_tokens,
            replication_progress,
            federated_bundles,
            forbidden_promotions,
            replaced_server_cas,
        } = self;

        sections.add(Section::Datacenters, datacenters.values().cloned().map(StateRecord::Datacenter));
        sections.add(
            Section::ServersOf,
            servers_of.iter().map(|(name, servers)| StateRecord::ServersOf(name.clone(), servers.clone())),
        );
        sections.add(Section::FederationTokens, federation_tokens.values().cloned().map(StateRecord::FederationToken));
        sections.add(
            Section::ReplicationProgress,
            replication_progress.iter().map(|(table, progress)| StateRecord::ReplicationProgress(*table, *progress)),
        );
        sections.add(Section::FederatedBundles, federated_bundles.values().cloned().map(StateRecord::FederatedBundle));
        sections.add(
            Section::ForbiddenPromotions,
            forbidden_promotions.iter().cloned().map(StateRecord::ForbiddenPromotion),
        );
        sections
            .add(Section::ReplacedServerCas, replaced_server_cas.iter().copied().map(StateRecord::ReplacedServerCa));
    }

    pub(in crate::state) fn load_record(&mut self, record: StateRecord) -> Result<(), InvalidSnapshot> {
        match record {
            StateRecord::Datacenter(other) => self.put_datacenter_record(other),
            StateRecord::FederationToken(token) => {
                ensure_unique("a federation token", self.federation_tokens.insert(token.secret, token))
            }
            StateRecord::ReplicationProgress(table, progress) => {
                ensure_unique("a table's replication progress", self.replication_progress.insert(table, progress))
            }
            StateRecord::ServersOf(name, servers) => self.put_servers_record(name, servers),
            StateRecord::FederatedBundle(bundle) => {
                let key = FederatedBundle::key_of(&bundle.trust_domain);
                ensure_unique("the bundle of another trust domain", self.federated_bundles.insert(key, bundle))
            }
            StateRecord::ForbiddenPromotion(name) => {
                ensure_unique("a forbidden promotion", Arc::make_mut(&mut self.forbidden_promotions).replace(name))
            }
            StateRecord::ReplacedServerCa(server) => push(&mut self.replaced_server_cas, server),
            _ => unreachable!("`State::put_record` passes each record to its owner"),
        }
    }

    fn put_datacenter_record(&mut self, other: Arc<Datacenter>) -> Result<(), InvalidSnapshot> {
        if self.datacenters.values().any(|known| known.cluster == other.cluster) {
            return Err(InvalidSnapshot::Duplicate { what: format!("the cluster ID of datacenter {}", other.name) });
        }
        ensure_unique("a datacenter", self.datacenters.insert(other.name.clone(), other))
    }

    fn put_servers_record(&mut self, name: Name, servers: KnownServers) -> Result<(), InvalidSnapshot> {
        if !self.datacenters.contains_key(&name) {
            return Err(contradiction(
                format!("the server list of datacenter {name}"),
                "the datacenter does not exist",
            ));
        }
        ensure_unique("the server list of a datacenter", self.servers_of.insert(name, servers))
    }

    pub(in crate::state) fn compare(&self, after: &Self, differences: &mut Differences) {
        let both = [self, after];

        differences.table(Subject::Datacenters, both.map(|part| &part.datacenters), StateRecord::Datacenter);
        differences.table(
            Subject::FederationTokens,
            both.map(|part| &part.federation_tokens),
            StateRecord::FederationToken,
        );
        differences.table(
            Subject::FederatedBundles,
            both.map(|part| &part.federated_bundles),
            StateRecord::FederatedBundle,
        );

        for name in self.forbidden_promotions.symmetric_difference(&after.forbidden_promotions) {
            let versions = both.map(|part| part.forbidden_promotions.get(name).cloned());
            differences.value(Subject::ForbiddenPromotions, versions, StateRecord::ForbiddenPromotion);
        }
    }
}

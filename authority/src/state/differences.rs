//! Compares two versions of the state, for the audit log.

use imbl::{OrdMap, ordmap::DiffItem};

use super::{State, StateRecord};
use crate::{
    acme::AcmeRecord,
    crl::CrlStateRecord,
    exposure::{CrossSignature, RemovedDatacenter},
    root::Ca,
};

/// A record before and after a command. A missing side means that the record was created or deleted.
pub type RecordChange = (Option<StateRecord>, Option<StateRecord>);

#[derive(Default)]
struct Differences(Vec<RecordChange>);

impl Differences {
    /// Skips the subtrees that both maps share, so the cost depends on the size of the change.
    fn table<K: Ord, V: Clone + PartialEq>(&mut self, [old, new]: [&OrdMap<K, V>; 2], wrap: fn(V) -> StateRecord) {
        let record = |value: &V| Some(wrap(value.clone()));
        self.0.extend(old.diff(new).map(|item| match item {
            DiffItem::Add(_, new) => (None, record(new)),
            DiffItem::Update { old: (_, old), new: (_, new) } => (record(old), record(new)),
            DiffItem::Remove(_, old) => (record(old), None),
        }));
    }

    fn acme(&mut self, both: [&State; 2]) {
        let both = both.map(|it| it.access.acme());
        self.value(both.map(|it| it.key.clone()), |it| StateRecord::Acme(AcmeRecord::Key(it)));
        self.table(both.map(|it| &it.credentials), |it| StateRecord::Acme(AcmeRecord::Credential(it)));
        // The record of a deleted credential stands for its accounts, of which there can be thousands.
        if both[0].credentials.len() <= both[1].credentials.len() {
            self.table(both.map(|it| &it.accounts), |it| StateRecord::Acme(AcmeRecord::Account(it)));
        }
    }

    /// Adds the new and changed records of removed datacenters, and returns the deleted ones.
    ///
    /// The records have no unique key: two removals of one name have the same revision if a secondary replicates them
    /// in one entry. Unchanged records are therefore set aside first, and each other record is paired at most once.
    fn removed_datacenters<'a>(&mut self, both: [&'a State; 2]) -> Vec<&'a RemovedDatacenter> {
        let [old, new] = both.map(|state| &state.revocation.removed_datacenters);
        let mut unpaired: Vec<_> = old.iter().filter(|removal| !new.contains(removal)).collect();

        for removal in new.iter().filter(|removal| !old.contains(removal)) {
            let position =
                unpaired.iter().position(|former| former.name == removal.name && former.created == removal.created);
            let former = position.map(|position| Box::new(unpaired.remove(position).clone()));
            self.value([former, Some(Box::new(removal.clone()))], StateRecord::RemovedDatacenter);
        }

        unpaired
    }

    fn value<V: PartialEq>(&mut self, [old, new]: [Option<V>; 2], wrap: fn(V) -> StateRecord) {
        if old != new {
            self.0.push((old.map(wrap), new.map(wrap)));
        }
    }
}

impl State {
    /// Returns the administrative records that differ in `after`. Certificates, traffic and replication progress are
    /// not compared. The header stands for the CA configuration.
    pub fn differences(&self, after: &Self) -> Vec<RecordChange> {
        let (both, mut found) = ([self, after], Differences::default());
        found.value(both.map(|it| it.cluster.identity.clone()), StateRecord::Cluster);
        found.value(both.map(|it| it.cluster.primary.clone()), StateRecord::Primary);
        found.value(both.map(|it| it.cluster.superseded_by.clone()), StateRecord::SupersededBy);
        found.value(both.map(|it| Some(it.cluster.is_primary_halted)), StateRecord::PrimaryHalted);
        if self.roots.config != after.roots.config {
            found.0.push((Some(self.head_record()), Some(after.head_record())));
        }
        found.value(both.map(|it| it.roots.rotation_period), StateRecord::RotationPeriod);
        found.value(both.map(|it| it.roots.rotation.clone()), StateRecord::Rotation);
        if self.roots.mesh_trust.linkerd != after.roots.mesh_trust.linkerd
            || self.roots.mesh_trust.istio != after.roots.mesh_trust.istio
        {
            found.value(both.map(|it| Some(it.roots.mesh_trust.clone())), StateRecord::MeshTrust);
        }
        found.table(both.map(|it| &it.revocation.compromised), StateRecord::CompromisedServer);
        found.table(both.map(|it| &it.roots.mesh.roots), |root| StateRecord::Root(Ca::Mesh, root));
        found.table(both.map(|it| &it.roots.server.roots), |root| StateRecord::Root(Ca::Server, root));
        found.table(both.map(|it| &it.roots.tainted), StateRecord::TaintedRoot);
        found.value(both.map(|it| it.roots.requested_root.clone()), StateRecord::RequestedRoot);
        found.value(both.map(|it| it.roots.succession_key.clone()), StateRecord::SuccessionKey);
        found.value(both.map(|it| it.recovery.takeover.clone()), StateRecord::Takeover);
        for (id, provider) in after.roots.outside_providers.iter() {
            let versions = [self.roots.outside_providers.get(id).cloned(), Some(provider.clone())];
            found.value(versions, StateRecord::ExternalProvider);
        }
        found.value(both.map(|it| it.access.migration.clone()), StateRecord::Migration);
        found.table(both.map(|it| &it.cluster.members), StateRecord::Member);
        found.table(both.map(|it| &it.federation.datacenters), StateRecord::Datacenter);
        let deleted_removals = found.removed_datacenters(both);
        for warning in self.roots.root_warnings.symmetric_difference(&after.roots.root_warnings) {
            let versions = both.map(|it| it.roots.root_warnings.get(warning).copied());
            found.value(versions, |(root, warning)| StateRecord::RootWarning(root, warning));
        }
        let is_revoked = |it: &&CrossSignature| it.is_revoked;
        for signature in after.roots.cross_signatures().filter(is_revoked) {
            if self.roots.cross_signatures.get(&(signature.root, signature.signed_by)).filter(is_revoked).is_none() {
                found.0.push((None, Some(StateRecord::CrossSignature(signature.clone()))));
            }
        }
        found.table(both.map(|it| &it.cluster.agents), StateRecord::Agent);
        found.table(both.map(|it| &it.revocation.crls.subscribers.by_id), |it| {
            StateRecord::Crl(CrlStateRecord::Subscriber(it))
        });
        found.table(both.map(|it| &it.revocation.revoked_issuers.0), StateRecord::RevokedIssuer);
        found.table(both.map(|it| &it.issuance.issuers), StateRecord::Issuer);
        found.table(both.map(|it| &it.issuance.remote_issuers), StateRecord::RemoteIssuer);
        found.table(both.map(|it| &it.revocation.revocations.by_serial), StateRecord::Revocation);
        found.value(both.map(|it| Some(it.cluster.join_secrets.clone())), StateRecord::JoinSecrets);
        found.table(both.map(|it| &it.cluster.join_tokens), StateRecord::JoinToken);
        found.table(both.map(|it| &it.federation.federation_tokens), StateRecord::FederationToken);
        found.table(both.map(|it| &it.cluster.agent_tokens), StateRecord::AgentToken);
        found.table(both.map(|it| &it.access.logins.methods), StateRecord::AuthMethod);
        found.table(both.map(|it| &it.access.logins.rules), StateRecord::BindingRule);
        found.table(both.map(|it| &it.access.acl.roles), StateRecord::Role);
        found.table(both.map(|it| &it.access.acl.policies), StateRecord::Policy);
        found.table(both.map(|it| &it.access.intentions.by_key), StateRecord::Intention);
        found.table(both.map(|it| &it.issuance.named_services.by_key), StateRecord::for_assigned_names);
        found.table(both.map(|it| &it.federation.federated_bundles), StateRecord::FederatedBundle);
        found.table(both.map(|it| &it.issuance.jwt_keys), StateRecord::JwtKey);
        found.value(both.map(|it| it.access.acl.secret_key.clone()), StateRecord::TokenSecretKey);
        found.table(both.map(|it| &it.access.acl.tokens), StateRecord::Token);
        found.acme(both);

        // These deletions are side effects. They come last, because an audit record's default target is its first
        // change.
        for provider in self.roots.outside_providers.values() {
            if !after.roots.outside_providers.contains_key(&provider.id) {
                found.value([Some(provider.clone()), None], StateRecord::ExternalProvider);
            }
        }
        for removal in deleted_removals {
            found.value([Some(Box::new(removal.clone())), None], StateRecord::RemovedDatacenter);
        }

        found.0
    }
}

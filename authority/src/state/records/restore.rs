//! Inserts the records of a snapshot into a state, and rejects records that contradict each other.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::{InvalidSnapshot, StateRecord, contradiction, ensure_unique, no_history};
use crate::{
    acme::AcmeRecord,
    agent::{Acknowledgement, Agent},
    clock::ClusterClock,
    federation::{Datacenter, KnownServers, Table},
    id::{FeatureLevel, NodeId, Revision},
    issuance::Holder,
    levels::readers::Reader,
    member::{Member, RemovedMember},
    partners::PartnerPolling,
    revocation::Revocation,
    root::{Ca, Root, RootPhase},
    rotation::{PendingActivation, ReportedStanding},
    spiffe::Name,
    state::State,
    trust::{FederatedBundle, JwtKey},
    x509::leaf_name::leaf_names,
};

impl State {
    pub(super) fn put_record(
        &mut self,
        record: StateRecord,
        holders: &mut BTreeSet<Arc<Holder>>,
    ) -> Result<(), InvalidSnapshot> {
        match record {
            StateRecord::Head(_) => Err(InvalidSnapshot::SecondHead),
            StateRecord::Cluster(cluster) => {
                ensure_unique("the datacenter record", self.cluster.identity.replace(cluster))
            }
            StateRecord::Member(member) => self.put_member(member),
            StateRecord::RemovedMember(removed) => self.put_removed_member(removed),
            StateRecord::JoinToken(token) => {
                ensure_unique("a join token", self.cluster.join_tokens.insert(token.secret, token))
            }
            StateRecord::Root(ca, root) => self.put_root_record(ca, root),
            StateRecord::Issuer(issuer) => ensure_unique("an issuer", self.issuance.issuers.insert(issuer.id, issuer)),
            StateRecord::IssuerRequest(request) => {
                ensure_unique("an issuer request", self.issuance.issuer_requests.insert(request.node, request))
            }
            StateRecord::Issuance(record) => Ok(self.issuance.issuances.restore(record, holders)?),
            StateRecord::Token(token) => self.put_token_record(token),
            StateRecord::LoginSubject(accessor, subject) => self.put_login_subject_record(accessor, subject),
            StateRecord::Annotations(id, _) if self.access.acl_object_revision(&id).is_none() => {
                Err(contradiction("an annotation", "its ACL object does not exist"))
            }
            StateRecord::Annotations(id, annotations) => {
                ensure_unique("an annotation", self.access.acl.annotations.insert(id, annotations))
            }
            StateRecord::TokenSecretKey(key) => {
                ensure_unique("the key for token secrets", self.access.acl.secret_key.replace(key))
            }
            StateRecord::Migration(migration) => {
                ensure_unique("the migration", self.access.migration.replace(migration))
            }
            StateRecord::PodBundle(method, roots) => {
                ensure_unique("a ClusterTrustBundle", self.access.logins.pod_bundles.insert(method, roots))
            }
            StateRecord::ProvenNode(key, node) => {
                ensure_unique("an agent's node", self.cluster.proven_nodes.insert(key, node))
            }
            StateRecord::Imported(key, status) => {
                ensure_unique("an imported object", self.access.imported.insert(key, status))
            }
            StateRecord::Policy(policy) => self.put_policy_record(policy),
            StateRecord::Modified(key, revision) => {
                ensure_unique("a table's revision", self.revisions.modified.insert(key, revision))
            }
            StateRecord::Primary(primary) => {
                ensure_unique("the name of the primary datacenter", self.cluster.primary.replace(primary))
            }
            StateRecord::Datacenter(other) => self.put_datacenter_record(other),
            StateRecord::FederationToken(token) => {
                ensure_unique("a federation token", self.federation.federation_tokens.insert(token.secret, token))
            }
            StateRecord::RemoteIssuer(issuer) => {
                ensure_unique("an issuer of another datacenter", self.issuance.remote_issuers.insert(issuer.id, issuer))
            }
            StateRecord::ReplicationProgress(table, progress) => {
                ensure_unique("a table's replication progress", self.federation.followed.insert(table, progress))
            }
            StateRecord::Changed(table, revision, key) => self.put_changed_record(table, revision, key),
            StateRecord::Forgotten(table, revision) => self.put_forgotten_record(table, revision),
            StateRecord::HiddenToken(token) => self.put_shadowed_token_record(token),
            StateRecord::ServersOf(name, servers) => self.put_servers_record(name, servers),
            StateRecord::Agent(agent) => self.put_agent_record(agent),
            StateRecord::Revocation(revocation) => self.put_revocation_record(revocation),
            StateRecord::AgentToken(token) => {
                ensure_unique("an agent token", self.cluster.agent_tokens.insert(token.secret, token))
            }
            StateRecord::Intention(intention) => self.put_intention_record(intention),
            StateRecord::Acknowledgement(told) => self.put_acknowledgement_record(told),
            StateRecord::RevokedIssuer(revoked) => {
                ensure_unique("a revoked issuer", self.revocation.revoked_issuers.put(revoked))
            }
            StateRecord::Rotation(rotation) => {
                ensure_unique("the rotation in progress", self.roots.rotation.replace(rotation))
            }
            StateRecord::LastRotation(last) => {
                ensure_unique("the previous rotation", self.roots.last_rotation.replace(last))
            }
            StateRecord::RolledBack(taken) => {
                ensure_unique("the rolled back rotation", self.roots.taken_back.replace(taken))
            }
            StateRecord::CompromisedServer(server) => {
                let key = (server.datacenter.clone(), server.node);
                ensure_unique("a compromised server", self.revocation.compromised.insert(key, server))
            }
            StateRecord::JoinTokenBy(secret, maker) => {
                ensure_unique("the creator of a join token", self.cluster.join_token_makers.insert(secret, maker))
            }
            StateRecord::AdmittedBy(node, maker) => {
                ensure_unique("the creator of a server's join token", self.cluster.admitted_by.insert(node, maker))
            }
            StateRecord::RemovedBy(node, entry) => {
                ensure_unique("the removal of a server", self.cluster.removed_by.insert(node, entry))
            }
            StateRecord::Fence(fence) => ensure_unique(
                "the record of when issuance stopped under a retired root",
                self.roots.fences.insert(fence.root, fence),
            ),
            StateRecord::TaintedRoot(tainted) => {
                ensure_unique("a tainted root", self.roots.tainted.insert(tainted.root, tainted))
            }
            StateRecord::Standing(name, heard) => self.put_standing_record(name, heard),
            StateRecord::PendingActivation(heard) => self.put_pending_activation_record(heard),
            StateRecord::RotationPeriod(period) => {
                ensure_unique("the RotationPeriod", self.roots.rotation_period.replace(period))
            }
            StateRecord::Reader(reader, reads) => self.put_reader_record(reader, reads),
            StateRecord::Clock(clock) => {
                let former = std::mem::replace(&mut self.cluster.clock, clock);
                ensure_unique(
                    "the cluster time record",
                    Some(former).filter(|former| **former != ClusterClock::default()),
                )
            }
            StateRecord::Role(role) => self.put_role_record(role),
            StateRecord::AuthMethod(method) => {
                ensure_unique("an auth method", self.access.logins.methods.insert(method.name.clone(), method))
            }
            StateRecord::BindingRule(rule) => {
                ensure_unique("a binding rule", self.access.logins.rules.insert(rule.id, rule))
            }
            StateRecord::SourceOrder(destination, sources) => ensure_unique(
                "the order of the intention sources for a destination",
                self.access.source_orders.insert(destination, sources),
            ),
            StateRecord::WrittenCaConfig(written) => {
                ensure_unique("the submitted text of the CA configuration", self.roots.written_config.replace(written))
            }
            StateRecord::NamesOfIssuance(sequence, names) => {
                self.put_record(StateRecord::LeafNames(sequence, leaf_names(&names)), holders)
            }
            StateRecord::LeafNames(sequence, names) => {
                let former = self.issuance.issuances.restore_names(sequence, names);
                ensure_unique("the DNS name list of an issuance record", former.then_some(()))
            }
            StateRecord::ServiceNames(record) => {
                self.put_record(StateRecord::AssignedNames(Arc::new((&*record).into())), holders)
            }
            StateRecord::AssignedNames(record) => {
                let former = self.issuance.named_services.find_by_key(record.key()).cloned();
                self.issuance.named_services.put(record);
                ensure_unique("the DNS name list of a service", former)
            }
            StateRecord::ExternalProvider(provider) => {
                let former = Arc::make_mut(&mut self.roots.outside_providers).insert(provider.id.clone(), provider);
                ensure_unique("a CA provider", former)
            }
            StateRecord::RequestedRoot(requested) => {
                ensure_unique("the pending root CSR", self.roots.requested_root.replace(requested))
            }
            StateRecord::JwtKey(key) => ensure_unique(
                "a JWT-SVID signing key",
                self.issuance.jwt_keys.insert(JwtKey::key_of(&key.public_key.id), key),
            ),
            StateRecord::FederatedBundle(bundle) => {
                let key = FederatedBundle::key_of(&bundle.trust_domain);
                ensure_unique(
                    "the bundle of another trust domain",
                    self.federation.federated_bundles.insert(key, bundle),
                )
            }
            StateRecord::BundleVersion(version) => {
                ensure_unique("the trust bundle's sequence number", self.roots.bundle_version.replace(version))
            }
            StateRecord::Flow(flow) => {
                ensure_unique("a traffic record", self.access.flows.put(Arc::unwrap_or_clone(flow)))
            }
            StateRecord::BannedRootKey(key) => {
                ensure_unique("a banned root key", self.roots.banned_root_keys.insert(key))
            }
            StateRecord::FormerServerRoot(key) => {
                ensure_unique("a former server CA root", self.roots.former_server_roots.insert(key))
            }
            StateRecord::StagedChunk(staged) => {
                ensure_unique("a chunk of a restore", self.recovery.staged_restore.insert(staged.chunk.number, staged))
            }
            StateRecord::SuccessionKey(key) => {
                ensure_unique("the succession key", self.roots.succession_key.replace(key))
            }
            StateRecord::Takeover(takeover) => ensure_unique("the takeover", self.recovery.takeover.replace(takeover)),
            StateRecord::AwaitedHandback(name) => {
                ensure_unique("an awaited handback", self.recovery.awaited_handbacks.insert(name))
            }
            StateRecord::FormerPosition(position) => ensure_unique(
                "the position in the former primary's log",
                self.recovery.former_position.replace(position),
            ),
            StateRecord::SupersededBy(name) => {
                ensure_unique("the promoted primary", self.cluster.superseded_by.replace(name))
            }
            StateRecord::UnloggedRoot(root) => {
                ensure_unique("an imported root", self.roots.unlogged_roots.insert(root))
            }
            StateRecord::JoinSecrets(secrets) => {
                let former = std::mem::replace(&mut self.cluster.join_secrets, secrets);
                ensure_unique("the record of join secrets", Some(former).filter(|former| *former != Arc::default()))
            }
            StateRecord::PartnerPolling(polling) => {
                let former = std::mem::replace(&mut self.roots.partner_polling, polling);
                ensure_unique(
                    "the record of how long a rotation waits for federated trust domains",
                    Some(former).filter(|former| **former != PartnerPolling::default()),
                )
            }
            StateRecord::CrossSignature(it) => {
                let all = Arc::make_mut(&mut self.roots.cross_signatures);
                ensure_unique("a cross-signature", all.insert((it.root, it.signed_by), it))
            }
            StateRecord::RootWarning(root, warning) => {
                ensure_unique("a warning", Arc::make_mut(&mut self.roots.root_warnings).replace((root, warning)))
            }
            StateRecord::RemovedDatacenter(removed) => push(&mut self.revocation.removed_datacenters, *removed),
            StateRecord::RevokedServer(server) => push(&mut self.revocation.revoked_servers, server),
            StateRecord::ReplicatedIssuer(id, certificate) => {
                push(&mut self.revocation.replicated_issuers, (id, certificate))
            }
            StateRecord::UnforwardedRevocation(serial) => ensure_unique(
                "an unforwarded revocation",
                Arc::make_mut(&mut self.revocation.unforwarded_revocations).replace(serial),
            ),
            StateRecord::Login(accessor, _) | StateRecord::DueLogin(accessor)
                if !self.access.acl.tokens.contains_key(&accessor) =>
            {
                Err(contradiction("a login", "its token does not exist"))
            }
            StateRecord::Login(accessor, login) => {
                ensure_unique("a login", self.access.acl.recorded_logins.insert(accessor, login))
            }
            StateRecord::DueLogin(accessor) => {
                ensure_unique("a due login", self.access.acl.due_logins.insert(accessor))
            }
            StateRecord::Tombstone(it) => {
                ensure_unique("a tombstone", (!self.revocation.tombstones.insert(it)).then_some(()))
            }
            StateRecord::FormerTakeover(takeover) => push(&mut self.recovery.former_takeovers, takeover),
            StateRecord::HandbackHold => ensure_unique(
                "the handback hold",
                std::mem::replace(&mut self.recovery.has_handback_hold, true).then_some(()),
            ),
            StateRecord::MeshTrust(trust) => {
                let former = std::mem::replace(&mut self.roots.mesh_trust, trust);
                ensure_unique("the trust of the meshes", (former != Arc::default()).then_some(()))
            }
            StateRecord::ProxyReport(name, _) if !self.federation.datacenters.contains_key(&name) => {
                Err(contradiction(format!("the proxy report of datacenter {name}"), "the datacenter does not exist"))
            }
            StateRecord::ProxyReport(name, report) => {
                ensure_unique("the proxy report of a datacenter", self.roots.proxy_reports.insert(name, report))
            }
            StateRecord::Acme(AcmeRecord::Credential(it)) if !self.access.acl.tokens.contains_key(&it.id) => {
                Err(contradiction("an ACME credential", "its token does not exist"))
            }
            StateRecord::Acme(record) => (self.access.acl.acme.restore(record).then_some(()))
                .ok_or_else(|| contradiction("an ACME record", "it appears twice, or its owner does not exist")),
            StateRecord::Crl(record) => {
                ensure_unique("a CRL record", self.revocation.crls.restore(record).then_some(()))
            }
            StateRecord::PrimaryHalted(is_halted) => {
                self.cluster.is_primary_halted = is_halted;
                Ok(())
            }
        }
    }

    fn put_member(&mut self, member: Arc<Member>) -> Result<(), InvalidSnapshot> {
        self.check_node_id_assigned(member.node)?;
        if self.cluster.members.values().any(|other| other.name == member.name || other.store == member.store) {
            return Err(InvalidSnapshot::Duplicate {
                what: format!("the name or Raft store ID of server {}", member.node),
            });
        }
        ensure_unique("a server", self.cluster.members.insert(member.node, member))
    }

    fn put_removed_member(&mut self, removed: RemovedMember) -> Result<(), InvalidSnapshot> {
        self.check_node_id_assigned(removed.node)?;
        if self.cluster.members.contains_key(&removed.node) {
            return Err(contradiction(
                format!("the removed server {}", removed.node),
                "the server is also listed as a current member",
            ));
        }
        ensure_unique("a removed server", self.cluster.removed.insert(removed.node, removed))
    }

    /// Checks that a node ID is below the next ID to assign. IDs are assigned in ascending order, so a higher one would
    /// later be assigned twice.
    fn check_node_id_assigned(&self, node: NodeId) -> Result<(), InvalidSnapshot> {
        if (1..self.cluster.next_node).contains(&node.0) {
            return Ok(());
        }
        Err(contradiction(
            format!("server {node}"),
            format!("the server ID is out of range, because the next ID to assign is {}", self.cluster.next_node),
        ))
    }

    fn put_root_record(&mut self, ca: Ca, root: Arc<Root>) -> Result<(), InvalidSnapshot> {
        let set = self.roots.for_ca_mut(ca);
        let (id, phase) = (root.made.id, root.phase);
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

    fn put_datacenter_record(&mut self, other: Arc<Datacenter>) -> Result<(), InvalidSnapshot> {
        if self.federation.datacenters.values().any(|known| known.cluster == other.cluster) {
            return Err(InvalidSnapshot::Duplicate { what: format!("the cluster ID of datacenter {}", other.name) });
        }
        ensure_unique("a datacenter", self.federation.datacenters.insert(other.name.clone(), other))
    }

    fn put_servers_record(&mut self, name: Name, servers: KnownServers) -> Result<(), InvalidSnapshot> {
        if !self.federation.datacenters.contains_key(&name) {
            return Err(contradiction(
                format!("the server list of datacenter {name}"),
                "the datacenter does not exist",
            ));
        }
        ensure_unique("the server list of a datacenter", self.federation.servers_of.insert(name, servers))
    }

    fn put_revocation_record(&mut self, revocation: Arc<Revocation>) -> Result<(), InvalidSnapshot> {
        if self.revocation.revocations.find_by_key(revocation.key()).is_some() {
            return Err(InvalidSnapshot::Duplicate { what: format!("the revocation of {}", revocation.serial) });
        }
        self.issuance.issuances.note_revoked(&revocation.serial);
        self.revocation.revocations.put(revocation);
        Ok(())
    }

    fn put_agent_record(&mut self, agent: Arc<Agent>) -> Result<(), InvalidSnapshot> {
        ensure_unique("the key of an agent", self.cluster.agent_keys.insert(agent.public_key, agent.node.clone()))?;
        ensure_unique("an agent", self.cluster.agents.insert(agent.node.clone(), agent))
    }

    fn put_acknowledgement_record(&mut self, told: Acknowledgement) -> Result<(), InvalidSnapshot> {
        if !self.cluster.members.contains_key(&told.node) {
            return Err(contradiction(
                format!("the trust bundle acknowledgement of server {}", told.node),
                "the server is not a cluster member",
            ));
        }
        ensure_unique("a server's trust bundle acknowledgement", self.roots.acknowledgements.insert(told.node, told))
    }

    fn put_standing_record(&mut self, name: Name, heard: Arc<ReportedStanding>) -> Result<(), InvalidSnapshot> {
        if !self.federation.datacenters.contains_key(&name) {
            return Err(contradiction(
                format!("the rotation status of datacenter {name}"),
                "the datacenter does not exist",
            ));
        }
        ensure_unique("the rotation status of a datacenter", self.roots.standings.insert(name, heard))
    }

    fn put_reader_record(&mut self, reader: Reader, reads: FeatureLevel) -> Result<(), InvalidSnapshot> {
        if !self.cluster.is_known_reader(&self.federation, &reader) {
            return Err(contradiction(
                format!("the feature level of {reader:?}"),
                "the datacenter or agent is not registered",
            ));
        }
        ensure_unique("the feature level of a datacenter or agent", self.cluster.readers.insert(reader, reads))
    }

    fn put_pending_activation_record(&mut self, heard: PendingActivation) -> Result<(), InvalidSnapshot> {
        if heard.activation <= self.roots.mesh.activation || self.roots.mesh.find(&heard.root).is_none() {
            let reason = format!(
                "the activation number is not higher than the last applied one ({}), or the root to activate is \
                 missing",
                self.roots.mesh.activation
            );
            return Err(contradiction(format!("the pending root activation {}", heard.activation), reason));
        }
        ensure_unique("the pending root activation", self.roots.pending_activation.replace(heard))
    }

    fn put_changed_record(&mut self, table: Table, revision: Revision, key: Uuid) -> Result<(), InvalidSnapshot> {
        let index = self.index;
        let Some(history) = self.revisions.histories.for_table_mut(table) else { return Err(no_history(table)) };
        if history.contains(key) {
            return Err(InvalidSnapshot::Duplicate { what: format!("the last change to {key} in table {table}") });
        }
        if revision < history.forgotten() || revision.0 > index {
            let reason = format!(
                "the revision is not between the start of the retained history ({}) and the last Raft index ({index})",
                history.forgotten()
            );
            return Err(contradiction(format!("the change at revision {revision} in table {table}"), reason));
        }
        history.record(revision, key);
        Ok(())
    }

    fn put_forgotten_record(&mut self, table: Table, revision: Revision) -> Result<(), InvalidSnapshot> {
        let Some(history) = self.revisions.histories.for_table_mut(table) else { return Err(no_history(table)) };
        if history.forgotten() > Revision(0) || history.entries().next().is_some() {
            return Err(InvalidSnapshot::Duplicate {
                what: format!("the start of the retained history of table {table}"),
            });
        }
        history.set_forgotten(revision);
        Ok(())
    }
}

/// Appends a record to a table that keeps the order of its records.
fn push<T: Clone>(table: &mut Arc<Vec<T>>, record: T) -> Result<(), InvalidSnapshot> {
    Arc::make_mut(table).push(record);
    Ok(())
}

//! Turns the state in a backup into the state of a recovered datacenter, and stores the succession key with which that
//! datacenter authenticates itself to its agents and to other datacenters.

use std::sync::Arc;

use super::{
    ApplyContext, State, check,
    federation::check_server_roots_bytes,
    members::check_server,
    roots::{check_root, check_root_form},
};
use crate::{
    Entry,
    exposure::RootWarning,
    federation::Table,
    id::{Digest, Revision},
    key::Der,
    levels::{TAKEOVER, TAKEOVER_REPAIRS, readers::Reader},
    member::{FIRST_NODE_MAX, Member},
    outcome::{Outcome, Rejection, WatchKey},
    root::{Ca, NewRoot, ROOTS_MAX, Root, RootPhase},
    takeover::{LostServers, Recovery, ReplicaPosition},
    tombstone::{NEVER, Tombstone, Withdrawn},
};

impl State {
    /// Returns the succession key: a server CA root whose private key is sealed only to the recovery recipients.
    pub const fn succession_key(&self) -> Option<&Arc<NewRoot>> {
        self.succession_key.as_ref()
    }

    /// Returns the certificates with which clients, agents and other datacenters authenticate this datacenter's
    /// servers: the server CA's roots, followed by the succession key.
    pub fn server_trust_anchors(&self) -> Vec<Der> {
        let roots = self.server.bundle().into_iter().map(|root| root.made.certificate.clone());
        roots.chain(self.succession_key.iter().map(|key| key.certificate.clone())).collect()
    }

    pub(super) fn set_succession_key(
        &mut self,
        change: &mut ApplyContext,
        key: Option<&NewRoot>,
    ) -> Result<Outcome, Rejection> {
        let Some(key) = key else {
            self.discard_succession_key(change);
            return Ok(Outcome::Done);
        };
        check_root(change, key)?;
        let roots = self.server.roots.values().map(|root| &root.made.certificate);
        check_server_roots_bytes(roots.chain([&key.certificate]))?;
        let recovery = self.cluster().and_then(|cluster| cluster.recovery.as_ref());
        let sealed = key.sealed_key.as_ref().filter(|sealed| sealed.slots.is_empty());
        if recovery.is_none() || sealed.and_then(|sealed| sealed.recovery.as_ref()) != recovery {
            return Err(Rejection::WrongRecipients);
        }
        self.succession_key = Some(Arc::new(key.clone()));
        change.touch(WatchKey::Roots(Ca::Server));
        Ok(Outcome::Done)
    }

    /// Withdraws the succession key from all peers. The leader then generates a new one.
    pub(super) fn discard_succession_key(&mut self, change: &mut ApplyContext) {
        if self.succession_key.take().is_some() {
            change.touch(WatchKey::Roots(Ca::Server));
        }
    }

    /// Converts the state in a backup into that of a datacenter with one new server. The caller must then reseal every
    /// secret to that server.
    pub fn recover(mut self, recovery: &Recovery) -> Result<Self, Rejection> {
        let Recovery { index, now, member, server_root, certificate, later_roots } = recovery;
        if *index <= self.index || !(self.next_node..=FIRST_NODE_MAX).contains(&member.node.0) {
            return Err(check::invalid("the recovery", "its Raft index or server ID is out of range"));
        }
        check_server(&member.addresses, &member.sealing_recipient)?;
        let position =
            ReplicaPosition { ca: self.table_revision(Table::Ca), tokens: self.table_revision(Table::Tokens) };
        let (after, before) = (Revision(self.index), Revision(*index));
        self.apply(*index, &Entry { stamp: *now, proposals: Vec::new() });
        let change = &mut ApplyContext::new(*index, self.now, self.clock.expiry_cutoff(self.now));
        let addresses = self.members().map(|lost| lost.addresses.grpc.clone()).collect();
        self.replace_servers(change, member, server_root)?;
        self.raise_feature_level(change, self.feature_level(), member.supports)?;
        self.require(TAKEOVER)?;
        self.discard_transient_records();
        for root in later_roots {
            self.require_primary("the mesh CA's roots")?;
            // The caller knows this root, but not its cross-signed certificate.
            self.mesh.bundle().iter().for_each(|earlier| self.warn(earlier.made.id, RootWarning::IncompleteHistory));
            self.add_retired_root(change, &root.without_key())?;
        }
        if self.primary.is_none() {
            let can_hand_back =
                |name: &_, cluster| self.level_of(&Reader::Datacenter(Clone::clone(name), cluster)) >= TAKEOVER;
            let awaited = self.datacenters().filter(|other| can_hand_back(&other.name, other.cluster));
            // A backup from just after a promotion already awaits secondaries whose level it does not know.
            self.awaited_handbacks.extend(Vec::from_iter(awaited.map(|other| other.name.clone())));
        }
        self.begin_takeover(change, LostServers::Own(certificate.clone()), addresses, position);
        if let Some(cluster) = self.cluster.as_ref().filter(|_| self.primary.is_none()).map(|own| own.id) {
            let subject = Withdrawn::Revisions { cluster, after, before };
            change.add_tombstone(Tombstone { subject, until: NEVER });
        }
        self.has_handback_hold = self.supports(TAKEOVER_REPAIRS);
        self.release_hold_if_synced(change);
        self.store_pending(change);
        self.advance_all_revisions(change);
        Ok(self)
    }

    /// Removes all servers and server CA roots, and adds the recovered server with its new root.
    fn replace_servers(&mut self, change: &mut ApplyContext, member: &Member, root: &NewRoot) -> Result<(), Rejection> {
        check_root(change, root)?;
        for lost in self.members.clone().values() {
            self.drop_member(change, lost);
        }
        let (created, modified) = (change.revision(), change.revision());
        let member = Member { created, modified, admitted_at: change.now, ..member.clone() };
        self.next_node = member.node.0 + 1;
        self.members.insert(member.node, Arc::new(member));
        self.former_server_roots.extend(std::mem::take(&mut self.server.roots).keys().copied());
        self.server.activation += 1;
        let root = Root { activation: self.server.activation, ..change.new_root(root, RootPhase::Active) };
        self.put_root(change, Ca::Server, root);
        Ok(())
    }

    /// Discards the one-time tokens, which may have been used since the backup, and the outdated progress reports.
    fn discard_transient_records(&mut self) {
        self.join_tokens.clear();
        self.join_token_makers.clear();
        self.agent_tokens.clear();
        self.proven_nodes =
            self.proven_nodes.clone().into_iter().filter(|(key, _)| self.agent_keys.contains_key(key)).collect();
        self.federation_tokens.clear();
        self.standings.clear();
        self.proxy_reports.clear();
        self.staged_restore.clear();
    }

    /// Adds a root that the lost servers published to the trust bundle, unless it is already there.
    pub(super) fn add_retired_root(&mut self, change: &mut ApplyContext, root: &NewRoot) -> Result<(), Rejection> {
        if self.mesh().find(&root.id).is_none() {
            self.put_retired_root(change, root)?;
            self.inherit_root(&root.id);
        }
        Ok(())
    }

    /// Marks every table as changed, because clients may have seen later revisions than the backup has.
    fn advance_all_revisions(&mut self, change: &mut ApplyContext) {
        let tables = self.modified.keys().filter(|key| !matches!(key, WatchKey::FeatureLevel(_)));
        change.touched.extend(tables);
        change.touch(WatchKey::Roots(Ca::Mesh));
        self.bundle_version.iter_mut().for_each(|version| version.content = Digest([0; 32]));
        self.update_bundle_sequence(change);
        self.modified.extend(change.touched.iter().map(|key| (*key, Revision(change.index))));
    }

    fn put_retired_root(&mut self, change: &mut ApplyContext, root: &NewRoot) -> Result<(), Rejection> {
        check_root_form(root)?;
        self.check_not_banned(root)?;
        check::has_capacity("roots", self.mesh.roots.len(), ROOTS_MAX)?;

        self.put_root(change, Ca::Mesh, change.new_root(root, RootPhase::Retired));
        Ok(())
    }
}

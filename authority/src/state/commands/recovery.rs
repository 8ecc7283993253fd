//! Turns the state in a backup into the state of a recovered datacenter.

use std::sync::Arc;

use crate::{
    Entry,
    exposure::RootWarning,
    federation::Table,
    id::{Digest, Revision},
    levels::{TAKEOVER, TAKEOVER_REPAIRS, readers::Reader},
    member::{FIRST_NODE_MAX, Member},
    outcome::{Rejection, WatchKey},
    root::{Ca, NewRoot, Root, RootPhase},
    state::{ApplyContext, State, check, cluster::members::check_server, roots::root_sets::check_root},
    takeover::{LostServers, Recovery, ReplicaPosition},
    tombstone::{NEVER, Tombstone, Withdrawn},
};

impl State {
    /// Converts the state in a backup into that of a datacenter with one new server. The caller must then reseal every
    /// secret to that server.
    pub fn recover(mut self, recovery: &Recovery) -> Result<Self, Rejection> {
        let Recovery { index, now, member, server_root, certificate, later_roots } = recovery;
        if *index <= self.index || !(self.cluster.next_node..=FIRST_NODE_MAX).contains(&member.node.0) {
            return Err(check::invalid("the recovery", "its Raft index or server ID is out of range"));
        }
        check_server(&member.addresses, &member.sealing_recipient)?;
        let position = ReplicaPosition {
            ca: self.revisions.table_revision(Table::Ca),
            tokens: self.revisions.table_revision(Table::Tokens),
        };
        let (after, before) = (Revision(self.index), Revision(*index));
        self.apply(*index, &Entry { stamp: *now, proposals: Vec::new() });
        let change =
            &mut ApplyContext::new(*index, self.cluster.now, self.cluster.clock.expiry_cutoff(self.cluster.now));
        let addresses = self.cluster.members().map(|lost| lost.addresses.grpc.clone()).collect();
        self.replace_servers(change, member, server_root)?;
        self.raise_feature_level(change, self.cluster.feature_level(), member.supports)?;
        self.cluster.require(TAKEOVER)?;
        self.discard_transient_records();
        for root in later_roots {
            self.cluster.require_primary("the mesh CA's roots")?;
            // The caller knows this root, but not its cross-signed certificate.
            self.roots
                .mesh
                .bundle()
                .iter()
                .for_each(|earlier| self.roots.warn(&self.cluster, earlier.made.id, RootWarning::IncompleteHistory));
            self.add_retired_root(change, &root.without_key())?;
        }
        if self.cluster.primary.is_none() {
            let can_hand_back =
                |name: &_, cluster| self.cluster.level_of(&Reader::Datacenter(Clone::clone(name), cluster)) >= TAKEOVER;
            let awaited = self.federation.datacenters().filter(|other| can_hand_back(&other.name, other.cluster));
            // A backup from just after a promotion already awaits secondaries whose level it does not know.
            self.recovery.awaited_handbacks.extend(Vec::from_iter(awaited.map(|other| other.name.clone())));
        }
        self.begin_takeover(change, LostServers::Own(certificate.clone()), addresses, position);
        if let Some(cluster) =
            self.cluster.identity.as_ref().filter(|_| self.cluster.primary.is_none()).map(|own| own.id)
        {
            let subject = Withdrawn::Revisions { cluster, after, before };
            change.add_tombstone(Tombstone { subject, until: NEVER });
        }
        self.recovery.has_handback_hold = self.cluster.supports(TAKEOVER_REPAIRS);
        self.recovery.release_hold_if_synced(change, &self.cluster, &self.federation);
        self.store_pending(change);
        self.advance_all_revisions(change);
        Ok(self)
    }

    /// Removes all servers and server CA roots, and adds the recovered server with its new root.
    fn replace_servers(&mut self, change: &mut ApplyContext, member: &Member, root: &NewRoot) -> Result<(), Rejection> {
        check_root(change, root)?;
        for lost in self.cluster.members.clone().values() {
            self.drop_member(change, lost);
        }
        let (created, modified) = (change.revision(), change.revision());
        let member = Member { created, modified, admitted_at: change.now, ..member.clone() };
        self.cluster.next_node = member.node.0 + 1;
        self.cluster.members.insert(member.node, Arc::new(member));
        self.roots.former_server_roots.extend(std::mem::take(&mut self.roots.server.roots).keys().copied());
        self.roots.server.activation += 1;
        let root = Root { activation: self.roots.server.activation, ..change.new_root(root, RootPhase::Active) };
        self.roots.put_root(change, &self.cluster, Ca::Server, root);
        Ok(())
    }

    /// Discards the one-time tokens, which may have been used since the backup, and the outdated progress reports.
    fn discard_transient_records(&mut self) {
        self.cluster.join_tokens.clear();
        self.cluster.join_token_makers.clear();
        self.cluster.agent_tokens.clear();
        self.cluster.proven_nodes = self
            .cluster
            .proven_nodes
            .clone()
            .into_iter()
            .filter(|(key, _)| self.cluster.agent_keys.contains_key(key))
            .collect();
        self.federation.federation_tokens.clear();
        self.roots.standings.clear();
        self.roots.proxy_reports.clear();
        self.recovery.staged_restore.clear();
    }

    /// Marks every table as changed, because clients may have seen later revisions than the backup has.
    fn advance_all_revisions(&mut self, change: &mut ApplyContext) {
        let tables = self.revisions.modified.keys().filter(|key| !matches!(key, WatchKey::FeatureLevel(_)));
        change.touched.extend(tables);
        change.touch(WatchKey::Roots(Ca::Mesh));
        self.roots.bundle_version.iter_mut().for_each(|version| version.content = Digest([0; 32]));
        self.roots.update_bundle_sequence(change, &self.cluster, &self.issuance);
        self.revisions.modified.extend(change.touched.iter().map(|key| (*key, Revision(change.index))));
    }
}

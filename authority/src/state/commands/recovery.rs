//! Turns the state in a backup into the state of a recovered datacenter.

use crate::{
    Entry,
    cluster::member::{FIRST_NODE_MAX, Member},
    federation::Table,
    id::Revision,
    outcome::{Rejection, WatchKey},
    recovery::takeover::{LostServers, Recovery, ReplicaPosition},
    revocation::{
        exposure::RootWarning,
        tombstone::{NEVER, Tombstone, Withdrawn},
    },
    roots::root::{Ca, NewRoot},
    state::{
        ApplyContext, State, check,
        cluster::members::check_server,
        replay::{PRIMARY_HISTORY, TAKEOVER},
        roots::root_sets::check_root,
    },
};

impl State {
    /// Converts the state in a backup into that of a datacenter with one new server. The caller must then reseal every
    /// secret to that server.
    pub fn recover(mut self, recovery: &Recovery) -> Result<Self, Rejection> {
        let Recovery { index, now, member, server_root, certificate, later_roots } = recovery;
        if *index <= self.index || !(self.cluster.own_servers().next.0..=FIRST_NODE_MAX).contains(&member.node.0) {
            return Err(check::invalid("the recovery", "its Raft index or server ID is out of range"));
        }
        check_server(&member.addresses, &member.sealing_recipient)?;

        let position = ReplicaPosition {
            ca: self.revisions.table_revision(Table::Ca),
            tokens: self.revisions.table_revision(Table::Tokens),
        };
        let backup_revision = Revision(self.index);
        let log_position = self.own_log_position(backup_revision);
        self.apply(*index, &Entry { stamp: *now, proposals: Vec::new() });

        let change = &mut ApplyContext::new(*index, self.now(), self.cluster.expiry_cutoff());
        check_root(change, server_root)?;

        let lost_servers = Vec::from_iter(self.cluster.members().cloned());
        for lost in &lost_servers {
            self.drop_member(change, lost);
        }

        self.raise_feature_level(change, self.cluster.feature_level(), member.supports)?;
        if self.cluster.supports(PRIMARY_HISTORY) {
            // The indexes of a recovered datacenter grow, so its secondaries make complete handbacks.
            self.recovery.put_rollback(change, log_position, []);
            self.mark_restored_copy_unverified();
        }
        self.recover_parts(change, member, server_root);
        self.cluster.require(TAKEOVER)?;

        for root in later_roots {
            self.add_later_root(change, root)?;
        }

        let addresses = lost_servers.iter().map(|lost| lost.addresses.grpc.clone()).collect();
        self.begin_takeover(change, LostServers::Own(certificate.clone()), addresses, position);
        if let Some(own) = self.cluster.identity().filter(|_| self.cluster.primary().is_none()) {
            let subject = Withdrawn::Revisions { cluster: own.id, after: backup_revision, before: change.revision() };
            change.add_tombstone(Tombstone { subject, until: NEVER });
        }
        self.recovery.release_hold_if_synced(change, &self.cluster, &self.federation);

        change.touch(WatchKey::Roots(Ca::Mesh));
        self.roots.update_bundle_sequence(change, &self.cluster, &self.issuance);
        self.store_pending(change);
        self.revisions.advance_all(change);
        Ok(self)
    }

    fn recover_parts(&mut self, change: &mut ApplyContext, member: &Member, server_root: &NewRoot) {
        let Self {
            cluster,
            federation,
            roots,
            issuance,
            access,
            revocation,
            recovery,
            catalog,
            revisions: _,
            index: _,
        } = self;

        cluster.on_recover(change, member);
        federation.on_recover();
        roots.on_recover(change, cluster, server_root);
        issuance.on_recover();
        access.on_recover();
        revocation.on_recover();
        recovery.on_recover(cluster, federation);
        catalog.on_recover();
    }

    /// Adds a root that the lost servers published after the backup.
    fn add_later_root(&mut self, change: &mut ApplyContext, root: &NewRoot) -> Result<(), Rejection> {
        self.cluster.require_primary("the mesh CA's roots")?;

        // The caller knows this root, but not its cross-signed certificate.
        for earlier in self.roots.mesh().bundle() {
            self.roots.warn(&self.cluster, earlier.material.id, RootWarning::IncompleteHistory);
        }

        self.add_retired_root(change, &root.without_key())
    }
}

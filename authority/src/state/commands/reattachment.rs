//! Attaches an existing datacenter to a primary that was promoted, recovered or rebuilt. The datacenter keeps its
//! servers, agents, issuers and local records.

use std::sync::Arc;

use crate::{
    federation::{Cursor, Datacenter, ReplicationProgress, Table},
    mesh::MeshTrust,
    outcome::{Outcome, Rejection, WatchKey},
    root::{Ca, Root},
    state::{ApplyContext, State, check, federation::datacenters::check_primary},
    takeover::{LostServers, ReplicaPosition, Takeover},
    time::Timestamp,
};

impl State {
    /// Rejects a reattachment of a primary, unless it was promoted or superseded.
    pub fn check_may_reattach(&self) -> Result<(), Rejection> {
        let was_promoted = self.recovery.takeovers().any(|it| matches!(it.lost, LostServers::Primary(..)));
        if self.cluster.primary().is_some() || was_promoted || self.cluster.superseded_by().is_some() {
            return Ok(());
        }
        Err(check::invalid("the reattachment", "this datacenter is a primary that was neither promoted nor superseded"))
    }

    /// Switches this datacenter to another primary. `is_successor` is true if that primary continues the former one's
    /// history, so that root activations and revisions are comparable.
    pub(super) fn reattach(
        &mut self,
        change: &mut ApplyContext,
        primary: &Datacenter,
        is_successor: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_may_reattach()?;
        self.cluster.identity.iter().try_for_each(|own| check_primary(primary, &own.datacenter, &own.id))?;
        let is_successor = is_successor && self.cluster.primary.is_some();
        self.recovery.former_position = Some(if is_successor {
            self.recovery.replica_position(&self.federation)
        } else {
            ReplicaPosition::default()
        });
        match self.cluster.primary.as_ref().and_then(|name| self.federation.datacenters.get(name)) {
            None if self.cluster.primary.is_none() => self.discard_primary_records(change)?,
            // This datacenter must fence its former primary if it is promoted later.
            Some(former) if is_successor && former.cluster != primary.cluster => {
                self.recovery.remember_lost_servers(
                    &self.cluster,
                    Arc::new(Takeover {
                        lost: LostServers::Primary(former.name.clone(), former.cluster),
                        addresses: former.wan_addresses.clone(),
                        at: change.now,
                        revision: change.revision(),
                        roots: Default::default(),
                        position: ReplicaPosition::default(),
                        is_dismissed: false,
                    }),
                );
            }
            _ => {}
        }
        if !is_successor {
            // Activation zero makes this datacenter adopt the new primary's roots immediately, like a new secondary.
            (self.roots.mesh.activation, self.roots.pending_activation) = (0, None);
            for root in self.roots.mesh.bundle() {
                let mut root = Root { activation: 0, ..Root::clone(&root) };
                root.made.sealed_key = None;
                self.roots.put_root(change, &self.cluster, Ca::Mesh, root);
            }
        }
        self.federation.datacenters.clear();
        self.federation.servers_of.clear();
        self.cluster.primary = Some(primary.name.clone());
        self.federation.add_primary(change, primary);
        let restarted = |(table, progress): (&Table, &ReplicationProgress)| {
            // The staleness limits keep counting from the last contact with the former primary.
            let heard_at = if *table == Table::Datacenters { Timestamp::EPOCH } else { progress.heard_at };
            (*table, ReplicationProgress { cursor: Cursor::default(), heard_at })
        };
        self.federation.followed = self.federation.followed.iter().map(restarted).collect();
        // Agents receive the primary's name with the roots.
        for key in [WatchKey::Cluster, WatchKey::Replication, WatchKey::Roots(Ca::Mesh)] {
            change.touch(key);
        }
        Ok(Outcome::Done)
    }

    fn discard_primary_records(&mut self, change: &mut ApplyContext) -> Result<(), Rejection> {
        for name in self.federation.datacenters.clone().keys() {
            self.remove_datacenter(change, name)?;
        }
        self.roots.cancel_rotation(change, &self.cluster, &self.issuance);
        self.recovery.retire_takeover(&self.cluster);
        (self.roots.last_rotation, self.roots.taken_back) = (None, None);
        (self.roots.requested_root, self.roots.rotation_period, self.roots.written_config) = (None, None, None);
        self.roots.outside_providers = Default::default();
        self.federation.federation_tokens.clear();
        self.issuance.remote_issuers.clear();
        self.revocation.compromised.clear();
        self.roots.mesh_trust =
            Arc::new(MeshTrust { root_revoked_at: self.roots.mesh_trust.root_revoked_at, ..Default::default() });
        change.touch(WatchKey::Rotation);
        Ok(())
    }
}

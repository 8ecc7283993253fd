//! The identity of this datacenter, which the bootstrap creates.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::ClusterState;
use crate::{
    cluster::member::Member,
    command::Bootstrap,
    federation::Datacenter,
    id::FeatureLevel,
    outcome::WatchKey,
    spiffe::{Name, TrustDomain},
    state::{ApplyContext, replay::CLOCKS},
    time::Timestamp,
};

/// The fixed identity of a datacenter, and its cluster-wide flags.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The ID of this Raft cluster.
    pub id: Uuid,
    pub datacenter: Name,
    /// The SPIFFE trust domain of all identities.
    pub trust_domain: TrustDomain,
    /// The operator's age recipients for recovery, in the format of [`crate::roots::root::recovery_recipients`].
    pub recovery: Option<String>,
    /// The feature level, which limits what the state and the stored data may contain.
    pub feature_level: FeatureLevel,
    /// Whether issuance is halted.
    pub is_halted: bool,
}

impl ClusterState {
    /// Returns the datacenter's identity, or `None` before it is bootstrapped.
    pub const fn identity(&self) -> Option<&Arc<Cluster>> {
        self.identity.as_ref()
    }

    /// Returns the current feature level, or the lowest level before the datacenter is bootstrapped.
    pub fn feature_level(&self) -> FeatureLevel {
        self.identity.as_ref().map_or(FeatureLevel(1), |cluster| cluster.feature_level)
    }

    pub(super) fn change_cluster(&mut self, change: &mut ApplyContext, edit: impl FnOnce(&mut Cluster)) {
        if let Some(cluster) = &mut self.identity {
            edit(Arc::make_mut(cluster));
            change.touch(WatchKey::Cluster);
        }
    }

    pub fn is_own_datacenter(&self, datacenter: &Name) -> bool {
        self.identity.as_ref().is_some_and(|cluster| cluster.datacenter == *datacenter)
    }

    /// Creates the datacenter with its first server. `primary` is set if the datacenter is a secondary.
    pub(in crate::state) fn create_identity(
        &mut self,
        change: &mut ApplyContext,
        bootstrap: &Bootstrap,
        primary: Option<&Datacenter>,
    ) {
        self.identity = Some(Arc::new(Cluster {
            id: bootstrap.cluster,
            datacenter: bootstrap.datacenter.clone(),
            trust_domain: bootstrap.trust_domain.clone(),
            recovery: bootstrap.recovery.clone(),
            feature_level: bootstrap.feature_level,
            is_halted: false,
        }));
        self.primary = primary.map(|primary| primary.name.clone());
        change.touch(WatchKey::Cluster);

        let revision = change.revision();
        let member = Member {
            created: revision,
            modified: revision,
            admitted_at: change.now,
            is_leaving: false,
            ..bootstrap.member.clone()
        };
        self.next_node = member.node.0 + 1;
        self.members.insert(member.node, Arc::new(member));
        change.touch(WatchKey::Members);

        if self.supports(CLOCKS) {
            Arc::make_mut(&mut self.clock).record_jump(Timestamp::EPOCH, change.now);
        }
    }
}

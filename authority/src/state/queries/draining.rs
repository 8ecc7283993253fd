//! Determines what still depends on a retired root, from the issuance log and the status that each datacenter reports.

use crate::{
    id::NodeId,
    outcome::Rejection,
    roots::{
        root::{Root, RootPhase},
        rotation::{CLOCK_SKEW, RootProgress, RotationProgress},
    },
    spiffe::Name,
    state::{State, check, replay::MESH_TRUST},
    text::error_text::counted,
    time::Timestamp,
};

/// A reason why a root cannot be removed from the trust bundle yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RootDependency {
    /// Leaves under the root are unexpired, or expired within the clock skew allowance.
    Leaves {
        /// The datacenter that issued the leaves, or `None` for this datacenter.
        datacenter: Option<Name>,
        /// The number of unexpired leaves.
        unexpired: u64,
        /// The expiry of the last leaf, plus the clock skew allowance.
        until: Timestamp,
    },
    /// A datacenter still has valid issuers under the root and has not reported that it stopped using them.
    NoFence {
        datacenter: Name,
        /// The expiry of the last of these issuers, plus the clock skew allowance.
        until: Timestamp,
    },
    /// The root is active or prepared, so leaves are or will be issued under it.
    NotRetired,
    /// The root was imported from Consul, whose certificates may be in use.
    Consul {
        /// The expiry of Consul's last certificate, or `None` until an operator confirms that Consul has stopped.
        until: Option<Timestamp>,
    },
}

impl State {
    /// Returns whether every datacenter reports that no leaf under a retired root is in use.
    pub fn is_drained(&self, root: &Root) -> bool {
        self.check_drained(root).is_ok()
    }

    /// Returns this datacenter's rotation status, as it is reported to the primary. `is_absent` identifies the servers
    /// that have not responded to the leader for a while.
    pub fn own_progress(&self, is_absent: impl Fn(NodeId) -> bool) -> RotationProgress {
        let servers: Vec<NodeId> = self.cluster.members().map(|member| member.node).collect();
        let (absent, present): (Vec<NodeId>, Vec<NodeId>) = servers.into_iter().partition(|node| is_absent(*node));
        let lagging = present.iter().map(|node| self.lagging_agents(*node).count);

        RotationProgress {
            activation: self.roots.mesh().activation,
            is_halted: self.cluster.is_halted(),
            roots: self.roots.mesh().bundle().iter().map(|root| self.root_progress(root, &present)).collect(),
            absent: absent.len() as u64,
            lagging: lagging.sum(),
        }
    }

    fn root_progress(&self, root: &Root, servers: &[NodeId]) -> RootProgress {
        let id = root.material.id;
        let leaves = self.issuance.leaves_under(&self.cluster, &id);

        RootProgress {
            root: id,
            is_acknowledged: servers.iter().all(|node| self.roots.has_acknowledged(*node, root))
                && self.access.pod_bundles_without(&self.roots, root).is_empty(),
            has_issuers: servers.iter().all(|node| self.issuance.has_issuer(&self.cluster, *node, &id)),
            current: leaves.in_use,
            unexpired: leaves.unexpired,
            last_not_after: leaves.last_not_after.max(self.roots.fenced_until(&id)),
        }
    }

    /// Returns the reasons why a root must stay in the trust bundle, with this datacenter's first. An empty list means
    /// that the root can be pruned.
    pub fn root_dependencies(&self, root: &Root, now: Timestamp) -> Vec<RootDependency> {
        let id = root.material.id;
        let now = self.cluster.clock().expiry_cutoff(now);
        if root.phase != RootPhase::Retired {
            return vec![RootDependency::NotRetired];
        }

        let mut dependencies = Vec::from_iter(self.access.consul_dependency(root, now));
        let own = self.root_progress(root, &[]);
        let until = own.last_not_after.plus(CLOCK_SKEW);
        let unexpired = own.unexpired - self.issuance.revoked_leaves_under(&self.cluster, &id);
        if unexpired > 0 || (own.last_not_after > Timestamp::EPOCH && until >= now) {
            dependencies.push(RootDependency::Leaves { datacenter: None, unexpired, until });
        }

        dependencies.extend(
            self.federation
                .datacenter_names()
                .filter_map(|name| self.roots.remote_root_dependency(&self.issuance, name, &id, now)),
        );
        dependencies
    }

    /// Fails if the root may still be in use.
    pub(in crate::state) fn check_drained(&self, root: &Root) -> Result<(), Rejection> {
        let Some(usage) = self.usage_of_root(root) else { return Ok(()) };

        let reason = format!(
            "{usage}; `carrack ca status` shows what holds them. `--force` revokes the root anyway, and its \
             certificates are then rejected until they are renewed"
        );
        Err(check::invalid(format!("the revocation of root {}", root.material.id), reason))
    }

    /// Describes the leaves under the root that are in use in this datacenter, or a datacenter that has not reported
    /// that it has none in use. Returns `None` if the root is drained.
    pub fn usage_of_root(&self, root: &Root) -> Option<String> {
        let id = root.material.id;

        let is_compromised = self.roots.tainted(&id).is_some_and(|tainted| tainted.is_compromised);
        if !is_compromised && self.access.consul_dependency(root, self.now()).is_some() {
            return Some("certificates that Consul issued under this root may be in use".into());
        }

        let own = self.root_progress(root, &[]);
        // The response to a compromise has already cut off the mesh proxies, and carrack cannot make them renew.
        let skips_proxies = is_compromised && self.cluster.supports(MESH_TRUST);
        let exempt = if skips_proxies { self.issuance.proxies_in_use(&id) } else { 0 };
        if own.current > exempt {
            return Some(format!(
                "the root has {} in use{}",
                counted(own.current, "certificate"),
                self.issuance.example_identities_under(&id)
            ));
        }

        for name in self.federation.datacenter_names() {
            let activation = self.roots.mesh().activation;
            let Some(report) = self.roots.progress_of(name).filter(|report| report.progress.activation == activation)
            else {
                return Some(format!(
                    "datacenter `{name}` has not confirmed that it no longer uses certificates under this root"
                ));
            };

            let proxy_report = self.roots.proxy_report(name).filter(|_| skips_proxies);
            let exempt = proxy_report.and_then(|report| report.for_root(&id)).map_or(0, |proxies| proxies.in_use);
            if let Some(usage) = report.progress.for_root(&id)
                && usage.current > exempt
            {
                return Some(format!(
                    "the root has {} in use in datacenter `{name}`",
                    counted(usage.current, "certificate")
                ));
            }
        }
        None
    }
}

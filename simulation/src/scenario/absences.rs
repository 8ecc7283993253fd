//! The scenario in which trust changes while programs reload late, and some agents and datacenters never return.

use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::{FederationScenario, MeshScenario, ROOT_TTL, Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{random::Seed, world::PRIMARY};

const DAY: Duration = Duration::from_secs(86_400);

/// The change of trust that the operator makes in a run with absent parties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustChange {
    /// Revokes a leaf, rotates the root, and revokes the old root.
    RevokeRoot,
    /// Revokes the issuer of one of three servers, and then replaces its root.
    RevokeIssuer,
    /// Rotates the root while some certificates have lost their holders.
    RotateWithAbandonedLeaves,
    /// Lets the JWT signing keys rotate for weeks while a secondary is down.
    RotateJwtKeys,
    /// Promotes a secondary without the root key, while the programs of the old primary keep running.
    PromoteWithoutKey,
    /// Rotates the root without cross-signing.
    RotateWithoutCrossSigning,
    /// Reports a server of the primary as compromised.
    RevokePrimaryServer,
    /// Reports a server of a secondary as compromised.
    RevokeSecondaryServer,
    /// Withdraws an issuer without force, while some programs have slow reload hooks.
    WithdrawIssuer,
    /// Responds to a compromise, and removes the compromised roots without force.
    RemoveRoots(Compromise),
}

/// The credential whose theft makes the operator remove roots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compromise {
    Issuer,
    PrimaryServer,
    SecondaryServer,
}

impl TrustChange {
    /// Every second hundred of seeds has the changes that must succeed without force.
    const fn from_seed(seed: u64) -> Self {
        if seed / 100 % 2 == 1 {
            return match seed % 5 {
                0 | 1 => Self::WithdrawIssuer,
                2 => Self::RemoveRoots(Compromise::Issuer),
                3 => Self::RemoveRoots(Compromise::PrimaryServer),
                _ => Self::RemoveRoots(Compromise::SecondaryServer),
            };
        }

        match seed % 8 {
            0 => Self::RevokeRoot,
            1 => Self::RevokeIssuer,
            2 => Self::RotateWithAbandonedLeaves,
            3 => Self::RotateJwtKeys,
            4 => Self::PromoteWithoutKey,
            5 => Self::RotateWithoutCrossSigning,
            6 => Self::RevokePrimaryServer,
            _ => Self::RevokeSecondaryServer,
        }
    }
}

/// Returns whether a seed has absent parties. Every eighth block of 1,000,000 seeds does, starting at seed 3,000,000.
pub(super) const fn is_absence_seed(seed: u64) -> bool {
    seed / SEEDS_PER_BLOCK % 8 == 3
}

impl Scenario {
    /// The fault plan stays empty, because the invariants check deadlines. The operator's script injects the faults.
    pub(super) fn with_absences(mut self) -> Self {
        let random = &mut Seed(self.seed).stream("absence scenario");
        let change = TrustChange::from_seed(self.seed);
        self.trust_change = Some(change);

        let needs_three_servers = matches!(
            change,
            TrustChange::RevokeIssuer
                | TrustChange::RevokePrimaryServer
                | TrustChange::RemoveRoots(Compromise::Issuer | Compromise::PrimaryServer)
        );
        self.servers = if needs_three_servers || random.random_ratio(1, 4) { 3 } else { 1 };

        let secondaries = match change {
            TrustChange::RotateJwtKeys => vec![1; random.random_range(1..=2)],
            TrustChange::PromoteWithoutKey => vec![1],
            TrustChange::RevokeSecondaryServer | TrustChange::RemoveRoots(Compromise::SecondaryServer) => vec![3],
            _ => vec![1; random.random_range(0..=1)],
        };
        let wan_latency = Duration::from_millis(random.random_range(5..=120));
        self.federation = FederationScenario { secondaries, wan_latency, ..FederationScenario::default() };

        let agents = vec![PRIMARY, random.random_range(0..self.datacenters()), self.datacenters() - 1];
        self.mesh = MeshScenario { agents, allows_by_default: true };
        self.clients = 0;
        self.identities = 1;
        self.has_crl_subscribers = false;

        self.ca.leaf_ttl = DAY * 3;
        self.ca.intermediate_ttl = DAY * 365;
        self.ca.root_ttl = ROOT_TTL;
        self.ca.csr_max_per_second = 0;

        // These runs mostly wait, so long steps and rare heartbeats make them much cheaper.
        self.tick *= 3;
        self.raft.heartbeat_interval = Duration::from_millis(500);
        self.raft.election_timeout_min = Duration::from_millis(1500);
        self.raft.election_timeout_max = Duration::from_millis(3000);

        self
    }
}

//! Removes a retired root, and its sealed key, from the trust bundle once nothing in any datacenter depends on it. A
//! root through which verifiers accept a revoked root is tainted first, and removed as soon as it is drained.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::KeyId,
    plan::{
        renew::RECHECK_INTERVAL,
        rotate::{PrunableRoot, drained_compromised_roots, prune, untainted_cross_signers},
    },
    roots::{root::Ca, rotation::RotationCause},
};
use carrack_base::log;
use carrack_integrations::provider::Providers;
use carrack_ports::error_chain::format_chain;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose};

/// Minimum interval between checks. Certificates expire on whole seconds.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The leader task that removes retired roots from the trust bundle.
pub struct PruneTask {
    pub replica: Replica,
    pub providers: Providers,
}

impl PruneTask {
    /// Releases the provider's resources for a root. A provider failure does not prevent the root's removal from the
    /// trust bundle.
    async fn release_root(&self, state: &State, id: &KeyId) {
        let Some(root) = state.roots().mesh().find(id).filter(|root| !root.material.is_key_lost()) else { return };

        let result = match self.providers.for_root(state, root) {
            Ok(provider) => provider.release_root(root).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            let error = format_chain(&error);
            log::warn!(root = %id, error, "the CA provider could not clean up a root that is being removed from the trust \
                bundle; delete the root in the provider manually");
        }
    }
}

impl Task for PruneTask {
    fn name(&self) -> &'static str {
        "prune retired roots"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Mesh), WatchKey::Rotation, WatchKey::Datacenters, WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let now = observed.state.now();
            let (prunes, next_check) = prune(&observed.state, now);
            let mut failures = ItemFailures::default();

            for PrunableRoot { root, expected } in &prunes {
                self.release_root(&observed.state, root).await;
                let result = propose(&self.replica, Command::PruneRoot { root: *root, expected: *expected }).await;
                if failures.check(format_args!("root {root}"), result).is_some() {
                    log::info!(%root, "removed the retired root from the trust bundle, because nothing depends on it any longer");
                }
            }

            for (root, revoked) in untainted_cross_signers(&observed.state) {
                if prunes.iter().any(|pruned| pruned.root == root) {
                    continue;
                }
                let reason = format!("verifiers accept the revoked root {revoked} through this root");
                let result = propose(&self.replica, Command::TaintRoot { root, reason }).await;
                if failures.check(format_args!("root {root}"), result).is_some() {
                    log::warn!(%root, %revoked, "tainted a root that has cross-signed a revoked root");
                }
            }

            let (drained, is_draining) = drained_compromised_roots(&observed.state, self.replica.cluster_time());
            for root in &drained {
                let root = *root;
                let reason = RotationCause::Compromise.as_str().to_owned();
                let result = propose(&self.replica, Command::RevokeRoot { root, reason, is_forced: false }).await;
                if failures.check(format_args!("root {root}"), result).is_some() {
                    log::warn!(%root, "removed a compromised root, or one that leads to a revoked root, from the trust bundle, \
                        because no leaf in use depends on it any longer");
                }
            }

            if is_draining {
                // Poll, because no watch fires when a leaf is reissued.
                return failures.into_result(Step::Idle(CHECK_INTERVAL_MIN));
            }
            let idle_time = next_check.map_or(RECHECK_INTERVAL, |time| time.since(now).clamp(CHECK_INTERVAL_MIN, RECHECK_INTERVAL));
            failures.into_result(if prunes.is_empty() && drained.is_empty() { Step::Idle(idle_time) } else { Step::Acted })
        }
        .boxed()
    }
}

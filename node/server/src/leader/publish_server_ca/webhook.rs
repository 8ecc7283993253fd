//! Keeps the server CA's roots in the `caBundle` of the admission webhook.
//!
//! A rotation does not wait for this task. Until it has published a new root, the API server verifies the servers
//! through that root's cross-signed certificate.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{State, WatchKey, key::Der, roots::root::Ca, spiffe::Name, x509::pem};
use carrack_base::config::InjectConfig;
use carrack_integrations::auth::kubernetes::{KUBERNETES, Kubernetes, settings::Settings};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::reconciler::{Step, StepError, Task, TaskScope};

/// Interval at which unchanged roots are published again. A recreated webhook refuses pods until then.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(10);
/// How long a root stays published after it was last seen in the trust bundle. The leader removes a root once every
/// server's next certificate is committed, but a follower may not have loaded its certificate yet.
const REMOVED_ROOT_GRACE: Duration = Duration::from_secs(30);

/// The name of this task in `status`.
pub const NAME: &str = "publish the server CA in the admission webhook";

/// The time at which each recent root was last seen in the trust bundle.
#[derive(Default)]
struct RecentRoots(Mutex<BTreeMap<Der, Instant>>);

impl RecentRoots {
    /// Records the current roots, and returns them with the recently removed ones, in a stable order.
    fn update(&self, current: Vec<Der>, now: Instant) -> Vec<Der> {
        let mut roots = self.0.lock();

        roots.extend(current.into_iter().map(|root| (root, now)));
        roots.retain(|_, seen_at| now.duration_since(*seen_at) < REMOVED_ROOT_GRACE);
        roots.keys().cloned().collect()
    }
}

/// The leader task that maintains the `caBundle` of `inject.webhook` and `inject.label_webhook`.
pub struct PublishWebhookCaTask {
    kubernetes: Arc<Kubernetes>,
    auth_method: Name,
    configurations: Vec<String>,
    roots: RecentRoots,
}

impl PublishWebhookCaTask {
    /// Returns `None` if neither is set.
    pub fn new(kubernetes: Arc<Kubernetes>, inject: &InjectConfig) -> Option<Self> {
        let configurations = inject.webhooks();
        if configurations.is_empty() {
            return None;
        }
        Some(Self {
            kubernetes,
            auth_method: inject.auth_method.clone(),
            configurations,
            roots: RecentRoots::default(),
        })
    }

    async fn publish(&self, state: &State, configuration: &str) -> Result<(), StepError> {
        let name = &self.auth_method;
        let method = state.access().logins().method(name).filter(|method| method.kind == KUBERNETES);
        let method = method.ok_or_else(|| {
            format!("there is no Kubernetes auth method `{name}`; create it, or change inject.auth_method")
        })?;
        let settings = Settings::from_stored(&method.config)?;

        let roots = self.roots.update(state.roots().server_trust_anchors(), Instant::now());
        let roots = pem::encode_certificates(&roots);
        Ok(self.kubernetes.publish_webhook_ca(name, &settings, configuration, &roots).await?)
    }
}

impl Task for PublishWebhookCaTask {
    fn name(&self) -> &'static str {
        NAME
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Server), WatchKey::Roots(Ca::Mesh)]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            // A new datacenter has its initial auth methods only once it has a CA.
            if observed.state.roots().mesh().bundle().is_empty() {
                return Ok(Step::Idle(REPUBLISH_INTERVAL));
            }

            // A failure must not keep a new root from the other webhook.
            let mut result = Ok(Step::Idle(REPUBLISH_INTERVAL));
            for name in &self.configurations {
                if let Err(error) = self.publish(&observed.state, name).await {
                    let text = format!("cannot set the caBundle of the MutatingWebhookConfiguration {name}: {error}");
                    result = Err(text.into());
                }
            }
            result
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_root_stays_published_for_the_grace_period() {
        let old = Der::from(vec![1]);
        let new = Der::from(vec![2]);
        let start = Instant::now();

        let roots = RecentRoots::default();
        roots.update(vec![old.clone()], start);

        assert_eq!(roots.update(vec![new.clone()], start + REPUBLISH_INTERVAL), [old, new.clone()]);
        assert_eq!(roots.update(vec![new.clone()], start + REMOVED_ROOT_GRACE), [new]);
    }
}

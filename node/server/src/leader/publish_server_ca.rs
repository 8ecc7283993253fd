//! Publishes the server CA's roots to the Kubernetes clusters whose auth methods request it. The roots are published
//! again when they change, and periodically in case the ConfigMap was modified. The enrolled
//! namespaces get the ConfigMap too, so that adding one needs no change to the auth method.

pub mod webhook;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{WatchKey, access::login::AuthMethod, roots::root::Ca, spiffe::Name, x509::pem};
use carrack_integrations::auth::kubernetes::{KUBERNETES, settings::Settings};
use carrack_raft::AppliedState;
use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt, join_all},
    stream,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    context::ServerContext,
    reconciler::{ItemFailures, Step, StepError, Task, TaskScope},
};

/// Interval at which unchanged roots are published again.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(600);
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The same with `inject.enroll_by_label`. The pods of a newly labeled namespace wait for the ConfigMap.
const LABEL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of concurrent requests to one cluster. Logins share the same connections, so this is well below their
/// concurrency limit.
const CONCURRENT_REQUESTS_MAX: usize = 16;

/// The name of this task in `status`.
pub const NAME: &str = "publish the server CA in Kubernetes";

/// The server CA roots that were last published to one Kubernetes namespace, and when they were published.
struct PublishedRoots {
    roots: String,
    published_at: Instant,
}

/// A Kubernetes namespace that gets the ConfigMap.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    method: Name,
    namespace: String,
    /// The UID of a labeled namespace. A recreated namespace needs the ConfigMap again.
    uid: Option<String>,
}

/// The leader task that keeps the server CA ConfigMaps up to date.
pub struct PublishServerCaTask {
    context: Arc<ServerContext>,
    published: Mutex<BTreeMap<Target, PublishedRoots>>,
}

impl PublishServerCaTask {
    pub fn new(context: Arc<ServerContext>) -> Self {
        Self { context, published: Mutex::default() }
    }

    /// Returns the Kubernetes namespaces that get the ConfigMap through an auth method.
    fn targets(&self, method: &Name, settings: &Settings) -> Vec<Target> {
        let inject = &self.context.settings.inject;
        let mut namespaces: BTreeSet<_> = settings.server_ca_namespaces.iter().cloned().collect();

        let mut labeled = BTreeMap::new();
        if *method == inject.auth_method && inject.ca_file.is_none() {
            labeled = self.context.agent_feed.pod_watch.labeled_namespaces();
            namespaces.extend(inject.namespaces.iter().chain(labeled.keys()).cloned());
        }

        let to_target = |namespace| Target { method: method.clone(), uid: labeled.remove(&namespace), namespace };
        namespaces.into_iter().map(to_target).collect()
    }

    fn is_due(&self, target: &Target, roots: &str) -> bool {
        let published = self.published.lock();
        published
            .get(target)
            .is_none_or(|published| published.roots != roots || published.published_at.elapsed() >= REPUBLISH_INTERVAL)
    }

    /// Publishes the roots to each of the auth method's namespaces that is due. Returns the items that failed, each
    /// with its error.
    async fn publish_all(&self, method: &AuthMethod, roots: &str) -> Vec<(String, String)> {
        let name = &method.name;
        let settings = match Settings::from_stored(&method.config) {
            Ok(settings) => settings,
            Err(error) => return vec![(format!("auth method `{name}`"), error.to_string())],
        };

        let due = self.targets(name, &settings).into_iter().filter(|target| self.is_due(target, roots));
        let requests: Vec<_> = due.map(|target| self.publish(target, &settings, roots).boxed()).collect();

        let failures: Vec<_> = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect().await;
        let mut failures: Vec<_> = failures.into_iter().flatten().collect();
        failures.sort();
        failures
    }

    async fn publish(&self, target: Target, settings: &Settings, roots: &str) -> Option<(String, String)> {
        let Target { method, namespace, .. } = &target;
        if let Err(error) = self.context.login.kubernetes.publish_server_ca(method, settings, namespace, roots).await {
            return Some((format!("namespace {namespace}"), format!("auth method `{method}`: {error}")));
        }

        let published = PublishedRoots { roots: roots.into(), published_at: Instant::now() };
        self.published.lock().insert(target, published);
        None
    }
}

impl Task for PublishServerCaTask {
    fn name(&self) -> &'static str {
        NAME
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Server), WatchKey::Policies]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let roots = pem::encode_certificates(&state.roots().server_trust_anchors());

            self.published.lock().retain(|_, published| published.published_at.elapsed() < REPUBLISH_INTERVAL);

            let methods = state.access().logins().methods().filter(|method| method.kind == KUBERNETES);
            let requests: Vec<_> = methods.map(|method| self.publish_all(method, &roots)).collect();
            let mut failures = ItemFailures::default();
            for (item, error) in join_all(requests).await.into_iter().flatten() {
                failures.add(item, error);
            }

            let enrolls_by_label = self.context.settings.inject.enrolls_by_label;
            let interval = if enrolls_by_label { LABEL_CHECK_INTERVAL } else { CHECK_INTERVAL };
            let Some(summary) = failures.summary() else { return Ok(Step::Idle(interval)) };
            Err(format!("the server CA bundle published in Kubernetes may be out of date: {summary}").into())
        }
        .boxed()
    }
}

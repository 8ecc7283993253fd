//! Publishes the server CA's roots to the Kubernetes clusters whose auth methods request it. The roots are published
//! again when they change, and periodically in case the ConfigMap was modified. The namespaces in
//! `inject.namespaces` get the ConfigMap too, so that adding one needs no change to the auth method.

pub mod webhook;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{WatchKey, access::login::AuthMethod, roots::root::Ca, spiffe::Name, x509::pem};
use carrack_base::config::InjectConfig;
use carrack_integrations::auth::kubernetes::{KUBERNETES, Kubernetes, settings::Settings};
use carrack_raft::AppliedState;
use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt, join_all},
    stream,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::reconciler::{ItemFailures, Step, StepError, Task, TaskScope};

/// Interval at which unchanged roots are published again.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(600);
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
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

/// The leader task that keeps the server CA ConfigMaps up to date.
pub struct PublishServerCaTask {
    kubernetes: Arc<Kubernetes>,
    inject: InjectConfig,
    published: Mutex<BTreeMap<(Name, String), PublishedRoots>>,
}

impl PublishServerCaTask {
    pub fn new(kubernetes: Arc<Kubernetes>, inject: InjectConfig) -> Self {
        Self { kubernetes, inject, published: Mutex::default() }
    }

    /// Returns the Kubernetes namespaces that get the ConfigMap through an auth method.
    fn namespaces(&self, method: &Name, settings: &Settings) -> BTreeSet<String> {
        let mut namespaces: BTreeSet<_> = settings.server_ca_namespaces.iter().cloned().collect();

        if *method == self.inject.auth_method && self.inject.ca_file.is_none() {
            namespaces.extend(self.inject.namespaces.iter().cloned());
        }
        namespaces
    }

    fn is_due(&self, target: &(Name, String), roots: &str) -> bool {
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

        let targets = self.namespaces(name, &settings).into_iter().map(|namespace| (name.clone(), namespace));
        let due = targets.filter(|target| self.is_due(target, roots));
        let requests: Vec<_> = due.map(|target| self.publish(target, &settings, roots).boxed()).collect();

        let failures: Vec<_> = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect().await;
        let mut failures: Vec<_> = failures.into_iter().flatten().collect();
        failures.sort();
        failures
    }

    async fn publish(&self, target: (Name, String), settings: &Settings, roots: &str) -> Option<(String, String)> {
        let (method, namespace) = &target;
        if let Err(error) = self.kubernetes.publish_server_ca(method, settings, namespace, roots).await {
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

            let Some(summary) = failures.summary() else { return Ok(Step::Idle(CHECK_INTERVAL)) };
            Err(format!("the server CA bundle published in Kubernetes may be out of date: {summary}").into())
        }
        .boxed()
    }
}

//! Finds the pods of one node. Kubernetes cannot select a pod by its UID, so a cached list of the node's pods supplies the
//! name. Every decision then uses a fresh read of that pod. The pod of a pod agent is read without a list.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{cluster::agent::ProvenPod, spiffe::Name, time::Timestamp};
use parking_lot::Mutex;
use reqwest::StatusCode;
use serde::{Deserialize, de::IgnoredAny};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    BoundPod, Kubernetes, KubernetesError, ReviewedIdentity, Reviewer,
    account::{Account, is_namespace, is_object_name},
    bodies::ServiceAccount,
    settings::Settings,
};

/// How long a login waits for a new pod to appear in the API server's cache.
const UNKNOWN_POD_WAIT: Duration = Duration::from_secs(3);
/// Minimum interval between the lists for one node's logins.
const LIST_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum size of the list of one node's pods.
const LIST_BYTES_MAX: usize = 32 << 20;
/// Maximum number of nodes whose lists are cached.
const CACHED_LISTS_MAX: usize = 1024;

/// The cached lists, by auth method and node. Concurrent logins on a node share one request through the inner lock.
pub(super) type PodLists = Mutex<BTreeMap<(Name, String), Arc<tokio::sync::Mutex<CachedList>>>>;

#[derive(Default)]
pub(super) struct CachedList {
    listed_at: Option<Instant>,
    by_uid: BTreeMap<String, PodKey>,
}

/// The name and UID of a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct PodKey {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

#[derive(Deserialize)]
struct PodList {
    items: Vec<PodObject>,
}

#[derive(Deserialize)]
struct PodObject {
    metadata: PodMetadata,
    spec: PodSpec,
    #[serde(default)]
    status: PodStatus,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodMetadata {
    namespace: String,
    name: String,
    uid: String,
    /// The end of a deleted pod's grace period.
    deletion_timestamp: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    node_name: String,
    service_account_name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodStatus {
    phase: String,
}

impl PodObject {
    fn key(&self) -> PodKey {
        let PodMetadata { namespace, name, uid, .. } = &self.metadata;
        PodKey { namespace: namespace.clone(), name: name.clone(), uid: uid.clone() }
    }

    fn is_running(&self, node: &str, now: Timestamp) -> bool {
        self.spec.node_name == node && !self.has_terminated(now)
    }

    /// A finalizer or an unreachable node can keep a deleted pod's object after its grace period.
    fn has_terminated(&self, now: Timestamp) -> bool {
        // Both are RFC 3339 times in UTC with whole seconds, so they sort as text.
        let now = now.floor_to_second().to_string();
        matches!(&*self.status.phase, "Succeeded" | "Failed")
            || self.metadata.deletion_timestamp.as_ref().is_some_and(|end| *end <= now)
    }
}

impl Kubernetes {
    /// Returns the identity of the pod with this UID, if it runs on this node.
    pub async fn identify_pod(
        &self,
        method: &Name,
        settings: &Settings,
        (node, uid): (&str, &str),
        now: Timestamp,
    ) -> Result<ReviewedIdentity, KubernetesError> {
        let reviewer = self.reviewer(method, settings).await?;
        let refused = KubernetesError::TokenRejected;
        let not_running = || refused(format!("no pod with this UID is running on the agent's node {node}"));

        let key = reviewer.find_pod(&self.cached_list(method, node), node, uid).await?.ok_or_else(not_running)?;
        let _permit = reviewer.server.acquire_permit(reviewer.deadline).await?;
        let pod = reviewer.running_pod(&key, node, now).await?.ok_or_else(not_running)?;

        let name = pod.spec.service_account_name;
        let service_account = if is_object_name(&name) {
            reviewer.get::<ServiceAccount>("serviceaccounts", &key.namespace, &name).await?
        } else {
            None
        };

        let identity = service_account.and_then(|service_account| {
            let account = Account::new(&key.namespace, &name, &service_account.metadata.uid)?;
            let bound_pod = BoundPod { pod: key.name.clone(), pod_uid: key.uid.clone(), node: node.into() };
            Some(ReviewedIdentity { account, bound_pod, annotated: service_account.annotated_name() })
        });
        identity.ok_or_else(|| {
            refused(format!("the service account of the pod {}/{} does not exist", key.namespace, key.name))
        })
    }

    /// Returns those of `pods` that no longer run on the node.
    pub async fn stopped_pods<'a>(
        &self,
        method: &Name,
        settings: &Settings,
        (node, pods): (&str, BTreeSet<&'a PodKey>),
        now: Timestamp,
    ) -> Result<BTreeSet<&'a PodKey>, KubernetesError> {
        let reviewer = self.reviewer(method, settings).await?;
        let listed = reviewer.list_pods(node).await?;
        let running: BTreeSet<_> = listed.iter().filter(|pod| pod.is_running(node, now)).map(PodObject::key).collect();

        let mut stopped = BTreeSet::new();
        // The list comes from a cache, which may not have a new pod yet.
        for pod in pods.into_iter().filter(|pod| !running.contains(pod)) {
            match reviewer.running_pod(pod, node, now).await {
                Ok(Some(_)) => {}
                Ok(None) => drop(stopped.insert(pod)),
                Err(error) if stopped.is_empty() => return Err(error),
                // Keep the progress, in case the deadline is too short for all pods. The next check covers the others.
                Err(_) => break,
            }
        }

        Ok(stopped)
    }

    /// Returns whether a pod has been deleted or replaced, or has finished. This needs no permission to list pods.
    pub async fn has_pod_terminated(
        &self,
        settings: &Settings,
        pod: &ProvenPod,
        now: Timestamp,
    ) -> Result<bool, KubernetesError> {
        self.reviewer(&pod.method, settings).await?.has_pod_terminated(pod, now).await
    }

    fn cached_list(&self, method: &Name, node: &str) -> Arc<tokio::sync::Mutex<CachedList>> {
        let mut lists = self.pod_lists.lock();
        let key = (method.clone(), node.into());
        if lists.len() >= CACHED_LISTS_MAX && !lists.contains_key(&key) {
            lists.clear();
        }

        lists.entry(key).or_default().clone()
    }
}

impl Reviewer {
    async fn find_pod(
        &self,
        cache: &tokio::sync::Mutex<CachedList>,
        node: &str,
        uid: &str,
    ) -> Result<Option<PodKey>, KubernetesError> {
        let give_up_at = (Instant::now() + UNKNOWN_POD_WAIT).min(self.deadline - 2 * LIST_INTERVAL);
        loop {
            let mut list = timeout_at(self.deadline, cache.lock()).await.map_err(|_| timed_out())?;
            if !list.by_uid.contains_key(uid) && list.listed_at.is_none_or(|at| at.elapsed() >= LIST_INTERVAL) {
                let pods = self.list_pods(node).await?;
                list.by_uid = pods.iter().map(|pod| (pod.metadata.uid.clone(), pod.key())).collect();
                list.listed_at = Some(Instant::now());
            }

            let found = list.by_uid.get(uid).cloned();
            drop(list);

            if found.is_some() || Instant::now() >= give_up_at {
                return Ok(found);
            }
            sleep(LIST_INTERVAL).await;
        }
    }

    async fn running_pod(
        &self,
        key: &PodKey,
        node: &str,
        now: Timestamp,
    ) -> Result<Option<PodObject>, KubernetesError> {
        check_pod_name(&key.namespace, &key.name)?;

        let pod = self.get::<PodObject>("pods", &key.namespace, &key.name).await?;
        Ok(pod.filter(|pod| pod.metadata.uid == key.uid && pod.is_running(node, now)))
    }

    async fn has_pod_terminated(&self, pod: &ProvenPod, now: Timestamp) -> Result<bool, KubernetesError> {
        let ProvenPod { namespace, name, uid, .. } = pod;
        check_pod_name(namespace, name)?;

        let _permit = self.server.acquire_permit(self.deadline).await?;
        let response = self.request_object("pods", namespace, name).await?;
        if response.status == StatusCode::FORBIDDEN {
            // Deleting a namespace also deletes the Role that grants this request.
            if self.is_namespace_deleted(namespace).await? {
                return Ok(true);
            }
            return Err(KubernetesError::ReviewerToken(format!(
                "its service account may not get pods in the namespace {namespace}; grant that permission, which the \
                 Helm chart does for injector.namespaces. If the pods no longer exist, run `carrack agent remove`"
            )));
        }

        let found = self.read_object::<PodObject>("pods", &response)?;
        Ok(found.is_none_or(|found| found.metadata.uid != *uid || found.has_terminated(now)))
    }

    /// Kubernetes keeps the service account `default` in every active namespace. Reading it needs no further permission.
    async fn is_namespace_deleted(&self, namespace: &str) -> Result<bool, KubernetesError> {
        Ok(self.get::<IgnoredAny>("serviceaccounts", namespace, "default").await?.is_none())
    }

    /// With `resourceVersion=0`, the API server uses its cache, which has an index by node, instead of scanning etcd.
    async fn list_pods(&self, node: &str) -> Result<Vec<PodObject>, KubernetesError> {
        let _permit = self.server.acquire_permit(self.deadline).await?;
        let path = format!("/api/v1/pods?resourceVersion=0&fieldSelector=spec.nodeName%3D{node}");
        let response = self.server.download(&path, LIST_BYTES_MAX, &self.token, self.deadline).await?;

        self.check_status(response.status, "list pods")?;
        Ok(response.read::<PodList>("PodList")?.items)
    }
}

/// Both names become part of a URL path.
fn check_pod_name(namespace: &str, name: &str) -> Result<(), KubernetesError> {
    if is_namespace(namespace) && is_object_name(name) {
        Ok(())
    } else {
        Err(KubernetesError::Unavailable("the API server returned an invalid pod name".into()))
    }
}

fn timed_out() -> KubernetesError {
    KubernetesError::Unavailable("the request timed out".into())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use carrack_base::system::SystemEntropy;
    use futures::future::{BoxFuture, FutureExt, ready};
    use serde_json::{Value, json};

    use super::*;
    use crate::auth::{
        endpoint::{EndpointError, RemoteEndpoint, RequestError},
        http_client::{ApiClient, ApiClientFactory, KubeApiRequest, KubeApiResponse},
        kubernetes::server::ApiServer,
    };

    /// An API server that rejects its first two requests with 429.
    #[derive(Default)]
    struct ThrottlingServer {
        requests: AtomicUsize,
    }

    impl ApiClientFactory for ThrottlingServer {
        fn client(&self, _: &str, _: Option<&str>, _: Duration) -> Result<Box<dyn ApiClient>, EndpointError> {
            Ok(Box::new(Self::default()))
        }
    }

    impl ApiClient for ThrottlingServer {
        fn send<'a>(
            &'a self,
            _: &'a str,
            _: KubeApiRequest,
            _: &'a str,
        ) -> BoxFuture<'a, Result<KubeApiResponse, RequestError>> {
            let status = if self.requests.fetch_add(1, Relaxed) < 2 { 429 } else { 200 };
            ready(Ok(KubeApiResponse { status, body: br#"{"items": []}"#.to_vec() })).boxed()
        }
    }

    /// An API server that responds to every request with this status and body.
    #[derive(Clone)]
    struct FixedResponse(u16, Value);

    impl ApiClientFactory for FixedResponse {
        fn client(&self, _: &str, _: Option<&str>, _: Duration) -> Result<Box<dyn ApiClient>, EndpointError> {
            Ok(Box::new(self.clone()))
        }
    }

    impl ApiClient for FixedResponse {
        fn send<'a>(
            &'a self,
            _: &'a str,
            _: KubeApiRequest,
            _: &'a str,
        ) -> BoxFuture<'a, Result<KubeApiResponse, RequestError>> {
            ready(Ok(KubeApiResponse { status: self.0, body: self.1.to_string().into() })).boxed()
        }
    }

    fn reviewer(factory: &dyn ApiClientFactory) -> Reviewer {
        let remote = RemoteEndpoint { url: "https://localhost".into(), ca: None };
        let server = ApiServer::new(factory, &remote, Arc::new(SystemEntropy)).unwrap();
        let deadline = Instant::now() + Duration::from_secs(10);
        Reviewer { server: Arc::new(server), token: Arc::default(), deadline }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_has_terminated_only_if_the_api_server_confirms_it() {
        let method = Name::parse("auth method", "k8s").unwrap();
        let pod = ProvenPod { method, namespace: "shop".into(), name: "web".into(), uid: "u".into() };
        let object = |uid: &str, phase: &str| {
            let metadata = json!({ "namespace": "shop", "name": "web", "uid": uid });
            json!({ "metadata": metadata, "spec": {}, "status": { "phase": phase } })
        };

        for (status, body, expected) in [
            (200, object("u", "Running"), Some(false)),
            (200, object("u", "Unknown"), Some(false)),
            (200, object("u", "Succeeded"), Some(true)),
            (200, object("successor", "Running"), Some(true)),
            (404, json!({ "reason": "NotFound", "details": { "kind": "pods" } }), Some(true)),
            (200, json!({}), None),
            (403, json!({}), None),
            (404, json!({}), None),
            (503, json!({}), None),
        ] {
            let reviewer = reviewer(&FixedResponse(status, body.clone()));
            assert_eq!(reviewer.has_pod_terminated(&pod, Timestamp::EPOCH).await.ok(), expected, "{status} {body}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttled_pod_list_is_retried() {
        let reviewer = reviewer(&ThrottlingServer::default());

        assert_eq!(reviewer.list_pods("n1").await.map(|pods| pods.len()), Ok(0));
    }

    #[test]
    fn pod_counts_as_running_until_it_completes_or_its_grace_period_expires() {
        let is_running = |node: &str, phase: &str, deleted: Option<&str>| {
            let metadata = json!({ "namespace": "shop", "name": "web", "uid": "u", "deletionTimestamp": deleted });
            let pod = json!({ "metadata": metadata, "spec": { "nodeName": node }, "status": { "phase": phase } });
            serde_json::from_value::<PodObject>(pod).unwrap().is_running("n1", Timestamp(60_500))
        };

        assert!(is_running("n1", "Pending", None) && is_running("n1", "Running", Some("1970-01-01T00:01:01Z")));
        assert!(!is_running("n1", "Running", Some("1970-01-01T00:01:00Z")));
        assert!(!is_running("n1", "Succeeded", None) && !is_running("n1", "Failed", None));
        assert!(!is_running("n2", "Running", None));
    }
}

//! A simulated Kubernetes cluster for each datacenter, used by logins. Its API server can be slow, fail, act like an
//! older version that does not confirm audiences, or return the wrong identity. Like the real API server, which caches
//! token reviews for ten seconds, it also briefly accepts the tokens of deleted accounts.

mod watches;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_integrations::auth::{
    endpoint::{EndpointError, RequestError},
    http_client::{ApiClient, ApiClientFactory, BodyChunks, KubeApiRequest, KubeApiResponse},
};
use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt},
    stream,
};
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use self::watches::History;
use super::{
    clock::BEGIN,
    shared::{RunContext, Stage},
};
use crate::random::Stream;

/// The audience that a service account token needs in order to log in to carrack.
pub const AUDIENCE: &str = "carrack";
/// The namespace of every service account.
pub const NAMESPACE: &str = "shop";
/// The prefix of an API server's URL. The datacenter's index follows it.
const ADDRESS: &str = "https://kubernetes-";
/// How long the API server still accepts the tokens of a deleted account.
const REVIEW_CACHE_MICROS: u64 = 10_000_000;

/// A service account token that the simulated cluster has signed.
#[derive(Clone, Debug)]
struct ServiceAccountToken {
    account: String,
    uid: String,
    audience: String,
    /// The name of the pod that the token is bound to. It is also the UID of a pod that was never scheduled.
    pod: Option<String>,
}

#[derive(Default)]
struct Cluster {
    /// The UID of each service account, by name.
    accounts: BTreeMap<String, String>,
    /// The deletion time of each deleted account, by UID.
    deleted: BTreeMap<String, u64>,
    signed: BTreeMap<String, ServiceAccountToken>,
    /// When the API server last handled a `TokenReview` for each token, in simulated microseconds.
    reviewed: BTreeMap<String, u64>,
    /// The scheduled pods, by name.
    pods: BTreeMap<String, ScheduledPod>,
    /// The behavior for every request, instead of a random one.
    forced_behavior: Option<ApiServerBehavior>,
    history: History,
}

/// A pod that is bound to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledPod {
    pub uid: String,
    pub account: String,
    pub node: String,
    pub state: PodState,
    /// How often the pod has become unready, or has left its Service.
    pub withdrawals: usize,
    /// Whether the API server has ever stopped accepting the pod's token.
    pub was_token_revoked: bool,
}

/// Whether a pod runs, or how it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodState {
    Running,
    /// The containers have received SIGTERM, and the API server still reports the pod as running.
    Stopping,
    Deleted,
    /// Another pod has the same name.
    Replaced,
    Finished,
    /// The pod was deleted, but its object remains because its node is unreachable.
    PastGracePeriod,
}

/// Returns the UID of a cluster's pod. Pods are numbered in the order in which they were scheduled.
pub fn pod_uid(number: usize) -> String {
    format!("00000000-0000-4000-8000-{number:012}")
}

impl ScheduledPod {
    fn to_object(&self, name: &str) -> Value {
        let metadata = json!({ "namespace": NAMESPACE, "name": name, "uid": self.uid });
        let spec = json!({ "nodeName": self.node, "serviceAccountName": self.account });
        let mut object = json!({ "metadata": metadata, "spec": spec });

        match self.state {
            PodState::Replaced => object["metadata"]["uid"] = json!("successor"),
            PodState::Finished => object["status"] = json!({ "phase": "Succeeded" }),
            PodState::PastGracePeriod => object["metadata"]["deletionTimestamp"] = json!(BEGIN.to_string()),
            PodState::Running | PodState::Stopping | PodState::Deleted => {}
        }
        object
    }
}

/// The way the simulated API server handles a request: correctly, or with one of several faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiServerBehavior {
    Healthy,
    Slow,
    Unavailable,
    ConfirmsNoAudience,
    ReturnsWrongIdentity,
    /// The reviewer has lost its permission to read pods.
    Forbidden,
    /// A load balancer without a route to the API server responds with status 404.
    Misrouted,
    Unresponsive,
}

/// The simulated cluster's ground truth about a service account token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenGroundTruth {
    /// The UID of the token's service account.
    pub uid: String,
    /// The token's audience.
    pub audience: String,
    /// When the service account was deleted, in simulated microseconds. `None` if it still exists.
    pub deleted_at: Option<u64>,
    /// When the API server last handled a `TokenReview` for the token, in simulated microseconds.
    pub reviewed_at: Option<u64>,
}

/// The simulated Kubernetes clusters of a run, by datacenter.
pub struct Kubernetes(Mutex<(BTreeMap<usize, Cluster>, Stream)>);

impl Kubernetes {
    /// Creates clusters without accounts. `random` decides how the API servers behave on each request.
    pub fn new(random: Stream) -> Self {
        Self(Mutex::new((BTreeMap::new(), random)))
    }

    /// The URL of a datacenter's API server.
    pub fn url(datacenter: usize) -> String {
        format!("{ADDRESS}{datacenter}")
    }

    fn lock(&self) -> MutexGuard<'_, (BTreeMap<usize, Cluster>, Stream)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates or recreates a service account, and returns its UID.
    pub fn create_account(&self, datacenter: usize, name: &str, now: u64) -> String {
        self.delete_account(datacenter, name, now);

        let mut clusters = self.lock();
        let cluster = clusters.0.entry(datacenter).or_default();
        let uid = format!("{name}.{}", cluster.deleted.len());
        cluster.accounts.insert(name.into(), uid.clone());
        uid
    }

    /// Deletes a service account. The API server accepts its tokens for ten more seconds.
    pub fn delete_account(&self, datacenter: usize, name: &str, now: u64) {
        if let Some(cluster) = self.lock().0.get_mut(&datacenter)
            && let Some(uid) = cluster.accounts.remove(name)
        {
            cluster.deleted.insert(uid, now);
        }
    }

    /// Creates a pod on a node, unless a pod with this name exists. Returns the pod.
    pub fn schedule_pod(&self, datacenter: usize, name: &str, account: &str, node: &str) -> ScheduledPod {
        let mut clusters = self.lock();
        let pods = &mut clusters.0.entry(datacenter).or_default().pods;
        let uid = pod_uid(pods.len());
        pods.entry(name.into())
            .or_insert_with(|| ScheduledPod {
                uid,
                account: account.into(),
                node: node.into(),
                state: PodState::Running,
                withdrawals: 0,
                was_token_revoked: false,
            })
            .clone()
    }

    pub fn pod(&self, datacenter: usize, name: &str) -> Option<ScheduledPod> {
        self.lock().0.get(&datacenter)?.pods.get(name).cloned()
    }

    pub fn pod_state(&self, datacenter: usize, name: &str) -> Option<PodState> {
        Some(self.pod(datacenter, name)?.state)
    }

    /// Records that a scheduled pod should no longer receive connections.
    pub fn count_withdrawal(&self, datacenter: usize, name: &str) {
        let mut clusters = self.lock();
        let pods = &mut clusters.0.entry(datacenter).or_default().pods;
        pods.get_mut(name).expect("the pod was never scheduled").withdrawals += 1;
    }

    /// Rejects a scheduled pod's token, although the pod and its account remain.
    pub fn revoke_token(&self, datacenter: usize, pod: &str, token: &str) {
        let mut clusters = self.lock();
        let cluster = clusters.0.entry(datacenter).or_default();

        cluster.signed.remove(token);
        cluster.pods.get_mut(pod).expect("the pod was never scheduled").was_token_revoked = true;
    }

    /// Changes a scheduled pod. Its tokens stay valid, as they briefly do in Kubernetes.
    pub fn set_pod_state(&self, datacenter: usize, name: &str, state: PodState) {
        let mut clusters = self.lock();
        let pods = &mut clusters.0.entry(datacenter).or_default().pods;
        pods.get_mut(name).expect("the pod was never scheduled").state = state;
    }

    /// Accepts `token` as a token that is bound to a scheduled pod.
    pub fn project_token(&self, datacenter: usize, pod: &str, token: String) {
        let mut clusters = self.lock();
        let cluster = clusters.0.entry(datacenter).or_default();

        let account = cluster.pods[pod].account.clone();
        let uid = cluster.accounts[&account].clone();
        let signed = ServiceAccountToken { account, uid, audience: AUDIENCE.into(), pod: Some(pod.into()) };
        cluster.signed.insert(token, signed);
    }

    /// Signs a token for an existing service account.
    pub fn sign(&self, datacenter: usize, account: &str, audience: &str) -> String {
        self.sign_for_pod(datacenter, account, audience, None)
    }

    /// Like [`Self::sign`], and binds the token to a pod.
    pub fn sign_for_pod(&self, datacenter: usize, account: &str, audience: &str, pod: Option<&str>) -> String {
        let mut clusters = self.lock();
        let cluster = clusters.0.entry(datacenter).or_default();
        let uid = cluster.accounts.get(account).cloned().unwrap_or_default();

        let claims = json!({ "aud": [audience], "sub": user(account), "jti": cluster.signed.len() }).to_string();
        let parts = [r#"{"alg":"RS256"}"#, &claims, "of the cluster"];
        let token = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");

        cluster.signed.insert(
            token.clone(),
            ServiceAccountToken { account: account.into(), uid, audience: audience.into(), pod: pod.map(Into::into) },
        );
        token
    }

    /// Returns the ground truth about a token, regardless of what the API server reports.
    pub fn truth(&self, datacenter: usize, token: &str) -> Option<TokenGroundTruth> {
        let clusters = self.lock();
        let cluster = clusters.0.get(&datacenter)?;
        let ServiceAccountToken { uid, audience, .. } = cluster.signed.get(token)?.clone();
        let deleted_at = cluster.deleted.get(&uid).copied();
        let reviewed_at = cluster.reviewed.get(token).copied();
        Some(TokenGroundTruth { uid, audience, deleted_at, reviewed_at })
    }

    /// Whether the account with this UID has been deleted.
    pub fn is_gone(&self, datacenter: usize, uid: &str) -> bool {
        self.lock().0.get(&datacenter).is_some_and(|cluster| cluster.deleted.contains_key(uid))
    }

    /// Sets the API server's behavior for all requests. `None` restores the random behavior.
    pub fn force_behavior(&self, datacenter: usize, behavior: Option<ApiServerBehavior>) {
        self.lock().0.entry(datacenter).or_default().forced_behavior = behavior;
    }

    /// Draws the API server's behavior and latency for the next request.
    fn behavior(&self, datacenter: usize, is_healed: bool) -> (ApiServerBehavior, Duration) {
        let forced = self.lock().0.get(&datacenter).and_then(|cluster| cluster.forced_behavior);

        let random = &mut self.lock().1;
        let behavior = random.random_range(0..12);
        let base_millis = random.random_range(2..40);
        let behavior = match behavior {
            _ if let Some(forced) = forced => forced,
            _ if is_healed => ApiServerBehavior::Healthy,
            0 => ApiServerBehavior::Slow,
            1 => ApiServerBehavior::Unavailable,
            2 | 3 => ApiServerBehavior::ConfirmsNoAudience,
            4 => ApiServerBehavior::ReturnsWrongIdentity,
            _ => ApiServerBehavior::Healthy,
        };

        // A login times out after ten seconds, unless its auth method sets another timeout.
        let extra_millis = if behavior == ApiServerBehavior::Slow { random.random_range(500..15_000) } else { 0 };
        (behavior, Duration::from_millis(base_millis + extra_millis))
    }

    fn respond(
        &self,
        datacenter: usize,
        behavior: ApiServerBehavior,
        path: &str,
        body: &Value,
        now: u64,
    ) -> (u16, Value) {
        match behavior {
            ApiServerBehavior::Unavailable => {
                return (503, json!({ "kind": "Status", "reason": "ServiceUnavailable" }));
            }
            ApiServerBehavior::Forbidden if path.contains("/pods/") => return (403, json!({ "reason": "Forbidden" })),
            ApiServerBehavior::Misrouted => return (404, json!({ "reason": "NotFound" })),
            _ => {}
        }

        let mut clusters = self.lock();
        let cluster = clusters.0.entry(datacenter).or_default();
        match path.rsplit('/').next().unwrap_or_default() {
            "selfsubjectaccessreviews" => (201, json!({ "status": { "allowed": true } })),
            "tokenreviews" => (201, json!({ "status": cluster.review(behavior, &body["spec"], now) })),
            query if query.starts_with("pods?") => {
                let on_node = cluster.pods.iter().filter(|(_, pod)| query.ends_with(&format!("%3D{}", pod.node)));
                (200, json!({ "items": Vec::from_iter(on_node.map(|(name, pod)| pod.to_object(name))) }))
            }
            name if path.contains("/pods/") => match cluster.pods.get(name) {
                Some(pod) if pod.state != PodState::Deleted => (200, pod.to_object(name)),
                _ => (404, json!({ "reason": "NotFound", "details": { "kind": "pods", "name": name } })),
            },
            _ if path.contains("/configmaps/") => (200, body.clone()),
            name => cluster.account(name),
        }
    }
}

impl Cluster {
    fn review(&mut self, behavior: ApiServerBehavior, spec: &Value, now: u64) -> Value {
        let token = spec["token"].as_str().unwrap_or_default();
        let Some(signed) = self.signed.get(token) else { return json!({ "error": "invalid bearer token" }) };
        self.reviewed.insert(token.into(), now);
        if self.deleted.get(&signed.uid).is_some_and(|at| at + REVIEW_CACHE_MICROS < now) {
            return json!({ "error": "service account has been deleted" });
        }

        let is_audience_valid = spec["audiences"]
            .as_array()
            .is_none_or(|requested| requested.iter().any(|audience| *audience == signed.audience));
        let user =
            if behavior == ApiServerBehavior::ReturnsWrongIdentity { user("somebody") } else { user(&signed.account) };
        let mut user = json!({ "username": user, "uid": signed.uid });
        if let Some(pod) = &signed.pod {
            user["extra"] = json!({ "authentication.kubernetes.io/pod-name": [pod], "authentication.kubernetes.io/pod-uid": [pod] });
            if let Some(scheduled) = self.pods.get(pod) {
                user["extra"]["authentication.kubernetes.io/node-name"] = json!([scheduled.node]);
                user["extra"]["authentication.kubernetes.io/pod-uid"] = json!([scheduled.uid]);
            }
        }

        match behavior {
            ApiServerBehavior::ConfirmsNoAudience => json!({ "authenticated": true, "user": user }),
            _ if is_audience_valid => json!({ "authenticated": true, "user": user, "audiences": [signed.audience] }),
            _ => json!({ "error": "token audiences are invalid for the target audiences" }),
        }
    }

    fn account(&self, name: &str) -> (u16, Value) {
        match self.accounts.get(name) {
            Some(uid) => (200, json!({ "metadata": { "namespace": NAMESPACE, "name": name, "uid": uid } })),
            None => (404, json!({ "reason": "NotFound", "details": { "kind": "serviceaccounts", "name": name } })),
        }
    }
}

fn user(account: &str) -> String {
    format!("system:serviceaccount:{NAMESPACE}:{account}")
}

/// One carrack server's access to the simulated Kubernetes API servers.
pub(super) struct SimulatedApiServers {
    pub(super) shared: Arc<RunContext>,
    pub(super) host: String,
}

impl ApiClientFactory for SimulatedApiServers {
    fn client(&self, url: &str, _ca: Option<&str>, _within: Duration) -> Result<Box<dyn ApiClient>, EndpointError> {
        let datacenter = url.strip_prefix(ADDRESS).and_then(|number| number.parse().ok());
        let datacenter = datacenter.unwrap_or_else(|| panic!("there is no API server at {url}"));
        Ok(Box::new(SimulatedApi { shared: self.shared.clone(), datacenter, host: self.host.clone() }))
    }
}

struct SimulatedApi {
    shared: Arc<RunContext>,
    datacenter: usize,
    /// The host of the carrack server that sends the requests.
    host: String,
}

impl SimulatedApi {
    fn draw_behavior(&self) -> (ApiServerBehavior, Duration) {
        self.shared.kubernetes.behavior(self.datacenter, self.shared.stage() >= Stage::Proving)
    }
}

impl ApiClient for SimulatedApi {
    fn stream<'a>(&'a self, path: &'a str, token: &'a str) -> BoxFuture<'a, Result<(u16, BodyChunks), RequestError>> {
        async move {
            if let Some(response) = self.respond_to_watch(path).await {
                return Ok(response);
            }

            let KubeApiResponse { status, body } = self.send(path, KubeApiRequest::Read, token).await?;
            Ok((status, stream::iter([Ok(body)]).boxed()))
        }
        .boxed()
    }

    fn send<'a>(
        &'a self,
        path: &'a str,
        requested: KubeApiRequest,
        _token: &'a str,
    ) -> BoxFuture<'a, Result<KubeApiResponse, RequestError>> {
        async move {
            let body = match requested {
                KubeApiRequest::Read => Value::Null,
                KubeApiRequest::Post(body) | KubeApiRequest::Put(body) | KubeApiRequest::Apply(body) => {
                    serde_json::from_slice(&body).expect("the request body is not valid JSON")
                }
            };

            let clusters = &self.shared.kubernetes;
            let (behavior, latency) = self.draw_behavior();
            if behavior == ApiServerBehavior::Unresponsive {
                return std::future::pending().await;
            }

            // The response is computed after the delay, so it reflects changes made in the meantime.
            sleep(latency).await;
            let (status, body) = clusters.respond(self.datacenter, behavior, path, &body, self.shared.clock.micros());
            Ok(KubeApiResponse { status, body: body.to_string().into_bytes() })
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Seed;

    fn reviewed(clusters: &Kubernetes, behavior: ApiServerBehavior, token: &str, now: u64) -> Value {
        let body = json!({ "spec": { "token": token, "audiences": [AUDIENCE] } });
        clusters.respond(0, behavior, "/apis/authentication.k8s.io/v1/tokenreviews", &body, now).1["status"].take()
    }

    #[test]
    fn reviews_briefly_accept_deleted_accounts_and_old_versions_ignore_audiences() {
        let clusters = Kubernetes::new(Seed(1).stream("kubernetes"));
        clusters.create_account(0, "web", 0);
        let ours = clusters.sign(0, "web", AUDIENCE);
        let other = clusters.sign(0, "web", "vault");

        assert_eq!(reviewed(&clusters, ApiServerBehavior::Healthy, &ours, 1)["authenticated"], true);
        assert_eq!(reviewed(&clusters, ApiServerBehavior::Healthy, &other, 1)["authenticated"], Value::Null);

        let old = reviewed(&clusters, ApiServerBehavior::ConfirmsNoAudience, &other, 1);
        assert_eq!((&old["authenticated"], &old["audiences"]), (&true.into(), &Value::Null));

        clusters.delete_account(0, "web", 2);
        assert_eq!(reviewed(&clusters, ApiServerBehavior::Healthy, &ours, 3)["authenticated"], true);
        assert_eq!(
            reviewed(&clusters, ApiServerBehavior::Healthy, &ours, 3 + REVIEW_CACHE_MICROS)["authenticated"],
            Value::Null
        );
        assert_eq!(clusters.respond(0, ApiServerBehavior::Healthy, "/serviceaccounts/web", &Value::Null, 3).0, 404);

        let truth = clusters.truth(0, &ours).unwrap();
        assert_eq!((truth.deleted_at, truth.reviewed_at), (Some(2), Some(3 + REVIEW_CACHE_MICROS)));
    }
}

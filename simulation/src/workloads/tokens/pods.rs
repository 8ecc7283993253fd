//! Logs in with Kubernetes service account tokens, which `login_is_reviewed` checks. It covers existing accounts,
//! accounts that are deleted while their login is in use, and tokens for a different audience.

use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    RESPONSE_TIMEOUT, Worker,
    roles::{request_leaf, write},
};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    coverage::CoveragePoint,
    invariants::observations::{ClientEvent, Login, Observation},
    world::kubernetes::{AUDIENCE, Kubernetes, NAMESPACE},
};

/// Creates a service account, logs in as its pod, and deletes the account. The pod then logs in again with its old
/// service account token.
pub(super) async fn run_case(worker: &mut Worker, holder: &mut Client, number: u32) {
    let shared = worker.shared.clone();
    let datacenter = worker.datacenter;
    let service = format!("pod-{}-{number}", worker.host);
    worker.client.set_token(worker.shared.operator_token());
    if !create_auth_method(worker, &service).await {
        return;
    }

    shared.kubernetes.create_account(datacenter, &service, shared.clock.micros());
    let audience = if worker.random.random_ratio(1, 3) { "vault" } else { AUDIENCE };
    let bearer_token = shared.kubernetes.sign(datacenter, &service, audience);
    if let Some(secret) = log_in(worker, &service, &bearer_token).await {
        holder.set_token(Some(secret));
        request_leaf(worker, holder, &service).await;

        shared.kubernetes.delete_account(datacenter, &service, shared.clock.micros());
        shared.mark(CoveragePoint::AccountDeleted);
        if worker.random.random_ratio(1, 2) {
            shared.kubernetes.create_account(datacenter, &service, shared.clock.micros());
        }

        log_in(worker, &service, &bearer_token).await;
        request_leaf(worker, holder, &service).await;
    }

    sleep(shared.scenario.think * worker.random.random_range(0..4)).await;
    if worker.random.random_ratio(1, 2) {
        write(worker, "DELETE", &format!("/v1/acl/auth-method/{service}"), None).await;
    }
}

/// Creates an auth method with two binding rules. One matches the service's account, and the other matches an account
/// that does not exist.
async fn create_auth_method(worker: &mut Worker, service: &str) -> bool {
    let reviewer = worker.shared.kubernetes.sign(worker.datacenter, "reviewer", "https://kubernetes.default.svc");
    let config = json!({
        "Host": Kubernetes::url(worker.datacenter), "ServiceAccountJWT": reviewer, "BoundAudiences": [AUDIENCE],
    });
    let method = json!({ "Name": service, "Type": "kubernetes", "MaxTokenTTL": "1h", "Config": config });
    if write(worker, "PUT", "/v1/acl/auth-method", Some(method)).await.is_none() {
        return false;
    }

    for (account, name) in [(service, "${serviceaccount.name}"), ("nobody", "payments")] {
        let selector = format!("serviceaccount.namespace=={NAMESPACE} and serviceaccount.name==\"{account}\"");
        let rule = json!({ "AuthMethod": service, "BindType": "service", "BindName": name, "Selector": selector });
        if write(worker, "PUT", "/v1/acl/binding-rule", Some(rule)).await.is_none() {
            return false;
        }
    }
    true
}

/// Logs in with a service account token, and returns the secret of the resulting ACL token.
async fn log_in(worker: &mut Worker, service: &str, bearer_token: &str) -> Option<String> {
    let shared = worker.shared.clone();
    let host = worker.any_server();
    let requested_at = shared.clock.micros();
    let body = json!({ "AuthMethod": service, "BearerToken": bearer_token });
    let call = ApiRequest { method: "POST", path: "/v1/acl/login", body: Some(body), within: RESPONSE_TIMEOUT };
    let response = worker.client.call(&host, call).await.ok();

    let token = response.as_ref().filter(|response| response.is_success()).map(ApiResponse::json);
    shared.count_operation("log in from a pod", token.is_some());
    if response.is_some_and(|response| response.status == 403) {
        shared.mark(CoveragePoint::LoginRefused);
    }

    let token = token?;
    let secret = token["SecretID"].as_str()?.to_owned();
    shared.observe(Observation::Client(ClientEvent::secret("the token of a pod", &secret)));

    let granted = token["ServiceIdentities"].as_array().into_iter().flatten();
    let granted = granted.filter_map(|identity| identity["ServiceName"].as_str()).map(Into::into).collect();
    let truth = shared.kubernetes.truth(worker.datacenter, bearer_token);
    let login = Login { service: service.into(), granted, truth, requested_at };
    shared
        .observe(Observation::Client(ClientEvent::LoggedIn { datacenter: worker.datacenter, login: Box::new(login) }));
    Some(secret)
}

/// Returns whether the ACL token with this description came from a login whose service account has been deleted.
pub(in crate::workloads) fn is_orphan(clusters: &Kubernetes, datacenter: usize, description: &str) -> bool {
    let metadata = description.split_once(": ").and_then(|(_, metadata)| serde_json::from_str::<Value>(metadata).ok());
    let uid = metadata.as_ref().and_then(|metadata| metadata["serviceaccount.uid"].as_str());
    uid.is_some_and(|uid| clusters.is_gone(datacenter, uid))
}

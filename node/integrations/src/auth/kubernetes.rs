//! Authenticates Kubernetes service account tokens with a TokenReview, and checks that the service account still
//! exists. Results are never cached, so a deleted service account is rejected on the next request.

pub mod account;
mod bodies;
pub(crate) mod config_map;
mod expiry;
pub mod mesh;
pub mod node_pods;
mod permissions;
mod pod;
mod secret;
mod server;
pub mod settings;
pub mod signer;
mod watch;
mod webhook;
pub mod workloads;

use std::{collections::BTreeMap, sync::Arc};

use base64::Engine;
pub use carrack_authority::access::login::KUBERNETES;
use carrack_authority::{spiffe::Name, text::redacted::Redacted};
use carrack_base::{jwt::platform_token::unverified_claims, log};
use carrack_keys::{
    sealed_text::SealedText,
    server_keys::{MethodSecrets, ServerKeysError},
};
use carrack_ports::{Entropy, error_chain::format_chain};
use parking_lot::Mutex;
use reqwest::StatusCode;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::Instant;
use zeroize::Zeroizing;

pub use self::pod::Pod;
use self::{
    account::Account,
    bodies::{ServiceAccount, Status, TokenReview, TokenReviewResponse},
    mesh::Meshes,
    server::{ApiServer, ApiServerResponse, post},
    settings::{Settings, base_url},
};
use crate::auth::{endpoint::RemoteEndpoint, http_client::ApiClientFactory};

/// Maximum size of a pod or a service account. etcd stores up to 1.5 MiB, and a JSON escape takes six bytes for one.
const OBJECT_BYTES_MAX: usize = 10 << 20;
/// The annotation that sets the service name of a service account.
pub const ANNOTATION: &str = "consul.hashicorp.com/service-name";
/// Capacity of the API server client cache and of the reviewer token cache. Each auth method uses one entry.
const CACHE_ENTRIES_MAX: usize = 256;
/// Maximum number of characters that an error message quotes from a TokenReview's error.
const REASON_CHARACTERS_MAX: usize = 512;
/// Minimum length of a token segment that is redacted from a TokenReview's error. Shorter segments could match ordinary
/// words.
const TOKEN_PART_BYTES_MIN: usize = 8;

/// A failed Kubernetes authentication or API request. The variant identifies the component that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KubernetesError {
    /// The token that the client presented was rejected.
    #[error("{0}")]
    TokenRejected(String),
    /// The reviewer token, which this server uses to call the API server, is missing or was rejected.
    #[error("{0}")]
    ReviewerToken(String),
    /// The API server is unreachable or returned an unusable response.
    #[error("{0}")]
    Unavailable(String),
    /// Too many requests are waiting for the API server.
    #[error("too many concurrent logins are waiting for the API server")]
    Busy,
}

/// The identity that Kubernetes confirmed for a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReviewedIdentity {
    pub account: Account,
    /// The pod that the token is bound to.
    pub bound_pod: BoundPod,
    /// The service name from the service account's annotation.
    pub annotated: Option<String>,
}

/// The pod that a token is bound to. A field is empty if Kubernetes does not report it, because the token is not bound
/// to a pod or is too old.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BoundPod {
    pub pod: String,
    pub pod_uid: String,
    /// The Kubernetes node that runs the pod.
    pub node: String,
}

/// A client for the API servers of all `kubernetes` auth methods.
pub struct Kubernetes {
    keys: MethodSecrets,
    entropy: Arc<dyn Entropy>,
    pod: Pod,
    client_factory: Arc<dyn ApiClientFactory>,
    servers: Mutex<BTreeMap<RemoteEndpoint, Arc<ApiServer>>>,
    tokens: Mutex<BTreeMap<Name, CachedReviewerToken>>,
    meshes: Meshes,
    pod_lists: node_pods::PodLists,
}

/// The decrypted reviewer token of an auth method. It is reused while the method's sealed token is unchanged.
struct CachedReviewerToken {
    sealed: SealedText,
    token: Arc<Zeroizing<String>>,
}

/// An API server, with the reviewer token and the deadline for requests to it.
struct Reviewer {
    server: Arc<ApiServer>,
    token: Arc<Zeroizing<String>>,
    deadline: Instant,
}

impl Kubernetes {
    pub fn new(
        keys: MethodSecrets,
        entropy: Arc<dyn Entropy>,
        pod: Pod,
        client_factory: Arc<dyn ApiClientFactory>,
    ) -> Self {
        Self {
            keys,
            entropy,
            pod,
            client_factory,
            servers: Mutex::default(),
            tokens: Mutex::default(),
            meshes: Meshes::default(),
            pod_lists: Mutex::default(),
        }
    }

    /// Sets the service meshes whose proxies get certificates from this server.
    #[must_use]
    pub fn with_meshes(self, meshes: Meshes) -> Self {
        Self { meshes, ..self }
    }

    /// Returns the service meshes whose proxies get certificates from this server.
    pub const fn meshes(&self) -> &Meshes {
        &self.meshes
    }

    /// Returns the in-cluster configuration of this server's own pod.
    pub const fn pod(&self) -> &Pod {
        &self.pod
    }

    /// Decrypts the reviewer token in the settings. Returns `None` if they do not contain one.
    pub fn unseal_reviewer_token(
        &self,
        method: &Name,
        settings: &Settings,
    ) -> Result<Option<Arc<Zeroizing<String>>>, KubernetesError> {
        let Some(sealed) = &settings.token else { return Ok(None) };

        let mut tokens = self.tokens.lock();
        if let Some(cached) = tokens.get(method).filter(|cached| cached.sealed == *sealed) {
            return Ok(Some(cached.token.clone()));
        }

        let token = self.keys.unseal_text(sealed).map_err(|error| {
            log::warn!(method = method.as_str(), error = %format_chain(&error), "cannot decrypt the reviewer token");
            let text = "the reviewer token is not yet encrypted to this server's key; the leader re-encrypts it within \
             seconds after a server joins; if this persists, update the auth method with its ServiceAccountJWT \
             again";
            KubernetesError::ReviewerToken(text.into())
        })?;
        let token = Arc::new(token);

        if tokens.len() >= CACHE_ENTRIES_MAX {
            tokens.clear();
        }
        tokens.insert(method.clone(), CachedReviewerToken { sealed: sealed.clone(), token: token.clone() });
        Ok(Some(token))
    }

    /// Encrypts a reviewer token to the given recipients.
    pub fn seal(&self, token: &str, recipients: Vec<String>) -> Result<SealedText, ServerKeysError> {
        self.keys.seal_text(token, recipients)
    }

    async fn reviewer(&self, method: &Name, settings: &Settings) -> Result<Reviewer, KubernetesError> {
        let deadline = Instant::now() + settings.timeout();
        let token = match (self.unseal_reviewer_token(method, settings)?, &settings.token_file) {
            (Some(token), _) => token,
            (None, Some(file)) => Arc::new(pod::read_token(file.as_ref()).await?),
            (None, None) if settings.host.is_none() => Arc::new(self.pod.token().await?),
            (None, None) => {
                return Err(KubernetesError::ReviewerToken(
                    "no reviewer token is configured; set ServiceAccountJWT".into(),
                ));
            }
        };

        let remote = self.remote(settings).await?;
        Ok(Reviewer { server: self.server(remote)?, token, deadline })
    }

    async fn remote(&self, settings: &Settings) -> Result<RemoteEndpoint, KubernetesError> {
        let url = match &settings.host {
            Some(host) => base_url(host)
                .map_err(|reason| KubernetesError::Unavailable(format!("the Host setting is invalid: {reason}")))?,
            None => self.pod.url()?,
        };

        let ca = match &settings.ca {
            Some(ca) => Some(decode_ca_pem(ca)),
            None if settings.host.is_none() => self.pod.ca().await?,
            None => None,
        };

        Ok(RemoteEndpoint { url, ca })
    }

    /// Returns the cached client for an API server, so that logins reuse its connections.
    fn server(&self, remote: RemoteEndpoint) -> Result<Arc<ApiServer>, KubernetesError> {
        let mut servers = self.servers.lock();
        if let Some(server) = servers.get(&remote) {
            return Ok(server.clone());
        }

        let server = Arc::new(ApiServer::new(&*self.client_factory, &remote, self.entropy.clone())?);

        if servers.len() >= CACHE_ENTRIES_MAX {
            // Requests in flight keep their own reference to the client.
            servers.clear();
        }
        servers.insert(remote, server.clone());
        Ok(server)
    }

    /// Authenticates a service account token, and returns its identity.
    pub async fn authenticate(
        &self,
        method: &Name,
        settings: &Settings,
        client_token: &str,
    ) -> Result<ReviewedIdentity, KubernetesError> {
        let reviewer = self.reviewer(method, settings).await?;
        let _permit = reviewer.server.acquire_permit(reviewer.deadline).await?;

        let (account, bound_pod) = reviewer.review(client_token, &settings.audiences).await?;
        reviewer.identify(account, bound_pod).await
    }

    /// Returns whether the service account still exists with the same UID.
    pub async fn account_exists(
        &self,
        method: &Name,
        settings: &Settings,
        account: &Account,
    ) -> Result<bool, KubernetesError> {
        let reviewer = self.reviewer(method, settings).await?;
        let _permit = reviewer.server.acquire_permit(reviewer.deadline).await?;

        Ok(reviewer.account(account).await?.is_some_and(|found| found.metadata.uid == account.uid))
    }
}

impl Reviewer {
    /// Checks that the service account still exists, and reads its annotation.
    async fn identify(&self, account: Account, bound_pod: BoundPod) -> Result<ReviewedIdentity, KubernetesError> {
        let found = self.account(&account).await?;
        let found = found.ok_or_else(|| KubernetesError::TokenRejected(format!("{account} has been deleted")))?;
        if found.metadata.uid != account.uid {
            return Err(KubernetesError::TokenRejected(format!(
                "{account} was deleted and recreated after this credential was issued"
            )));
        }

        Ok(ReviewedIdentity { account, bound_pod, annotated: found.annotated_name() })
    }

    async fn review(&self, client_token: &str, audiences: &[String]) -> Result<(Account, BoundPod), KubernetesError> {
        let body = TokenReview::new(client_token, audiences);
        let path = "/apis/authentication.k8s.io/v1/tokenreviews";
        let response = self.server.request((path, post(&body)?), &self.token, self.deadline).await?;
        self.check_status(response.status, "create tokenreviews")?;

        let TokenReviewResponse { status } = response.read("TokenReview")?;
        if !status.authenticated {
            let reason =
                status.error.map(|reason| redact_reason(&reason, [client_token, &self.token])).unwrap_or_default();
            let reason = if reason.is_empty() { reason } else { format!(": {reason}") };
            return Err(KubernetesError::TokenRejected(format!(
                "the Kubernetes TokenReview API rejected the token{reason}"
            )));
        }

        // An API server without audience support returns no audiences.
        let confirmed = status.audiences.unwrap_or_default();
        let has_expected_audience = confirmed.iter().any(|audience| audiences.contains(audience));
        if !audiences.is_empty() && !has_expected_audience {
            let expected = audiences.join(", ");
            return Err(KubernetesError::TokenRejected(format!(
                "Kubernetes did not confirm that the token is valid for the audience {expected}"
            )));
        }

        let user = status.user.unwrap_or_default();
        let account = Account::from_username(&user.username, &user.uid);
        let account = account
            .ok_or_else(|| KubernetesError::TokenRejected("the token does not belong to a service account".into()))?;

        // Another kind of user could have a name of this form, or the response could be for a different token.
        if subject(client_token).as_deref() != Some(&*user.username) {
            return Err(KubernetesError::TokenRejected(format!(
                "Kubernetes attributes the token to {account}, but the token's `sub` claim does not match"
            )));
        }

        let bound_pod = BoundPod {
            pod: user.extra_value("pod-name"),
            pod_uid: user.extra_value("pod-uid"),
            node: user.extra_value("node-name"),
        };
        Ok((account, bound_pod))
    }

    /// Fetches a service account by namespace and name. Returns `None` if it does not exist.
    async fn account(&self, account: &Account) -> Result<Option<ServiceAccount>, KubernetesError> {
        let found = self.get::<ServiceAccount>("serviceaccounts", &account.namespace, &account.name).await?;
        let Some(found) = found else { return Ok(None) };

        let is_requested = found.metadata.namespace == account.namespace && found.metadata.name == account.name;
        if is_requested {
            Ok(Some(found))
        } else {
            Err(KubernetesError::Unavailable(
                "the API server returned a different service account than requested".into(),
            ))
        }
    }

    /// Fetches an object of the core API group. Returns `None` if it does not exist.
    async fn get<T: DeserializeOwned>(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<T>, KubernetesError> {
        self.read_object(resource, &self.request_object(resource, namespace, name).await?)
    }

    async fn request_object(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<ApiServerResponse, KubernetesError> {
        let path = format!("/api/v1/namespaces/{namespace}/{resource}/{name}");
        self.server.download(&path, OBJECT_BYTES_MAX, &self.token, self.deadline).await
    }

    fn read_object<T: DeserializeOwned>(
        &self,
        resource: &str,
        response: &ApiServerResponse,
    ) -> Result<Option<T>, KubernetesError> {
        if response.status == StatusCode::NOT_FOUND {
            // Make sure that the 404 comes from Kubernetes, and not from another server at this address.
            let status: Status = response.read("Kubernetes Status")?;
            let is_gone = status.reason == "NotFound" && status.details.is_some_and(|details| details.kind == resource);
            return if is_gone {
                Ok(None)
            } else {
                Err(KubernetesError::Unavailable(format!("the API server does not serve the {resource} resource")))
            };
        }

        self.check_status(response.status, &format!("get {resource}"))?;
        response.read(if resource == "pods" { "Pod" } else { "ServiceAccount" }).map(Some)
    }

    fn check_status(&self, status: StatusCode, permission: &str) -> Result<(), KubernetesError> {
        match status {
            status if status.is_success() => Ok(()),
            StatusCode::UNAUTHORIZED => Err(KubernetesError::ReviewerToken(
                "Kubernetes returned HTTP 401: the reviewer token has expired, its service account was deleted, \
                 or it belongs to another cluster"
                    .into(),
            )),
            StatusCode::FORBIDDEN => Err(KubernetesError::ReviewerToken(format!(
                "{} may not {permission} in Kubernetes; update the auth method again, and the response will contain \
                 the RBAC manifest to apply",
                subject(&self.token)
                    .as_deref()
                    .map_or("the reviewer's service account".into(), |user| Redacted::new(user).to_string())
            ))),
            status => Err(KubernetesError::Unavailable(format!(
                "the server responded with HTTP status {}: is it a Kubernetes API server?",
                status.as_u16()
            ))),
        }
    }
}

/// Returns a CA certificate as PEM. Also accepts base64-encoded PEM, as found in kubeconfig files.
pub fn decode_ca_pem(text: &str) -> String {
    let decoded = || base64::engine::general_purpose::STANDARD.decode(text.trim()).ok();
    let decoded = if text.contains("-----BEGIN") { None } else { decoded() };
    decoded.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_else(|| text.to_owned())
}

/// Returns the `sub` claim of a token without verifying the token.
fn subject(token: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Claims {
        sub: String,
    }

    unverified_claims::<Claims>(token).map(|claims| claims.sub)
}

/// Returns whether a token names `audience` and no other, without verifying the token.
pub fn has_only_audience(token: &str, audience: &str) -> bool {
    #[derive(Deserialize)]
    struct Claims {
        aud: Vec<String>,
    }

    unverified_claims::<Claims>(token).is_some_and(|claims| claims.aud == [audience])
}

/// Converts the error of a TokenReview to a single, length-limited line with the tokens redacted. A webhook
/// authenticator may echo the token in its error.
fn redact_reason(reason: &str, tokens: [&str; 2]) -> String {
    let parts = tokens.into_iter().chain(tokens.into_iter().flat_map(|token| token.split('.')));
    let secrets = parts.filter(|part| part.len() >= TOKEN_PART_BYTES_MIN);
    let reason = secrets.fold(reason.trim().to_owned(), |reason, secret| reason.replace(secret, "<token>"));

    let printable = reason.chars().map(|character| if character.is_ascii_graphic() { character } else { ' ' });
    let ellipsis = if reason.chars().count() > REASON_CHARACTERS_MAX { "..." } else { "" };
    printable.take(REASON_CHARACTERS_MAX).chain(ellipsis.chars()).collect()
}

#[cfg(test)]
mod tests;

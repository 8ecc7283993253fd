//! A client for one Kubernetes API server, with a concurrency limit and retries.

use std::{sync::Arc, time::Duration};

use carrack_base::{jitter::up_to_half, jwt::platform_token::REVIEW_TIMEOUT_MAX};
use carrack_ports::Entropy;
use futures::{FutureExt, TryStreamExt, future::BoxFuture};
use reqwest::StatusCode;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout_at},
};

use super::{KubernetesError, workloads};
use crate::auth::{
    endpoint::{RemoteEndpoint, RequestError},
    http_client::{ApiClient, ApiClientFactory, KubeApiRequest, KubeApiResponse},
};

/// Maximum number of logins that call one API server concurrently.
pub(super) const CONCURRENT_REQUESTS_MAX: usize = 64;
/// Maximum number of queued logins. The queue absorbs the burst when a Deployment starts.
const WAITING_MAX: usize = 1024;
/// Maximum number of attempts per request.
const ATTEMPTS_MAX: u32 = 4;
/// Delay before the first retry. It doubles with each retry.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A Kubernetes API server and its connection pool.
pub(super) struct ApiServer {
    pub(super) client: Box<dyn ApiClient>,
    /// A client with a longer timeout, for the watches of Pods and Services.
    pub(super) watch_client: Box<dyn ApiClient>,
    entropy: Arc<dyn Entropy>,
    in_flight: Semaphore,
    waiting: Semaphore,
}

/// Builds a POST request with a JSON body.
pub(super) fn post<T: Serialize>(object: &T) -> Result<KubeApiRequest, KubernetesError> {
    let body = serde_json::to_vec(object);
    body.map(KubeApiRequest::Post)
        .map_err(|error| KubernetesError::Unavailable(format!("cannot serialize the request: {error}")))
}

/// A response from the Kubernetes API server.
pub(super) struct ApiServerResponse {
    pub(super) status: StatusCode,
    body: Vec<u8>,
}

impl ApiServerResponse {
    /// Deserializes the body. `what` names the expected object in the error message.
    pub(super) fn read<T: DeserializeOwned>(&self, what: &str) -> Result<T, KubernetesError> {
        // Omit the parse error, because it could contain a token.
        serde_json::from_slice(&self.body)
            .map_err(|_| KubernetesError::Unavailable(format!("the response is not a valid {what}")))
    }
}

impl ApiServer {
    pub(super) fn new(
        factory: &dyn ApiClientFactory,
        remote: &RemoteEndpoint,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, KubernetesError> {
        let client_with = |timeout| {
            let client = factory.client(&remote.url, remote.ca.as_deref(), timeout);
            client.map_err(|error| KubernetesError::Unavailable(error.to_string()))
        };

        Ok(Self {
            client: client_with(REVIEW_TIMEOUT_MAX)?,
            watch_client: client_with(workloads::REQUEST_TIMEOUT)?,
            entropy,
            in_flight: Semaphore::new(CONCURRENT_REQUESTS_MAX),
            waiting: Semaphore::new(WAITING_MAX),
        })
    }

    /// Waits for a concurrency permit until the deadline.
    pub(super) async fn acquire_permit(&self, deadline: Instant) -> Result<SemaphorePermit<'_>, KubernetesError> {
        if let Ok(permit) = self.in_flight.try_acquire() {
            return Ok(permit);
        }

        let _queue_slot = self.waiting.try_acquire().map_err(|_| KubernetesError::Busy)?;
        let permit = timeout_at(deadline, self.in_flight.acquire()).await;
        permit.ok().and_then(Result::ok).ok_or(KubernetesError::Busy)
    }

    /// Sends a request and returns the response, even if it has an error status. Transient failures are retried until
    /// the deadline.
    pub(super) async fn request(
        &self,
        (path, request): (&str, KubeApiRequest),
        token: &str,
        deadline: Instant,
    ) -> Result<ApiServerResponse, KubernetesError> {
        self.with_retries(&|| self.client.send(path, request.clone(), token), deadline).await
    }

    /// Sends a GET request like [`Self::request`], for a response with its own size limit.
    pub(super) async fn download(
        &self,
        path: &str,
        bytes_max: usize,
        token: &str,
        deadline: Instant,
    ) -> Result<ApiServerResponse, KubernetesError> {
        let send = || async move {
            let (status, mut chunks) = self.client.stream(path, token).await?;

            let mut body = Vec::new();
            while body.len() <= bytes_max
                && let Some(chunk) = chunks.try_next().await?
            {
                body.extend(chunk);
            }
            Ok(KubeApiResponse { status, body })
        };

        // An oversized response is not retried.
        let response = self.with_retries(&|| send().boxed(), deadline).await?;
        if response.body.len() > bytes_max {
            return Err(KubernetesError::Unavailable(format!("the response to {path} exceeds {bytes_max} bytes")));
        }
        Ok(response)
    }

    async fn with_retries<'a>(
        &self,
        send: &(dyn Fn() -> PendingResponse<'a> + Sync),
        deadline: Instant,
    ) -> Result<ApiServerResponse, KubernetesError> {
        let mut delay = INITIAL_RETRY_DELAY;
        let mut attempts = 1;

        loop {
            let Ok(result) = timeout_at(deadline, send()).await else {
                return Err(KubernetesError::Unavailable("the request timed out".into()));
            };
            let result = result.map_err(|error| error.to_string()).and_then(|response| {
                let status = StatusCode::from_u16(response.status).map_err(|error| error.to_string())?;
                Ok(ApiServerResponse { status, body: response.body })
            });

            let reason = match result {
                Ok(response) if !is_transient(response.status) => return Ok(response),
                Ok(response) => format!("the API server responded with HTTP status {}", response.status.as_u16()),
                Err(reason) => reason,
            };

            let wait = delay + up_to_half(delay, &*self.entropy);
            if attempts >= ATTEMPTS_MAX || Instant::now() + wait >= deadline {
                return Err(KubernetesError::Unavailable(reason));
            }

            sleep(wait).await;
            delay *= 2;
            attempts += 1;
        }
    }
}

type PendingResponse<'a> = BoxFuture<'a, Result<KubeApiResponse, RequestError>>;

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

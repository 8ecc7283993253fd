//! A client for one Kubernetes API server, with a concurrency limit and retries.

use std::{sync::Arc, time::Duration};

use carrack_base::jitter::up_to_half;
use carrack_ports::Entropy;
use reqwest::StatusCode;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout_at},
};

use super::{KubernetesError, settings::TIMEOUT_MAX};
use crate::auth::{
    endpoint::RemoteEndpoint,
    http_client::{ApiClient, ApiClientFactory, KubeApiRequest},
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
    entropy: Arc<dyn Entropy>,
    asking: Semaphore,
    waiting: Semaphore,
}

/// Builds a POST request with a JSON body.
pub(super) fn post<T: Serialize>(question: &T) -> Result<KubeApiRequest, KubernetesError> {
    let body = serde_json::to_vec(question);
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
        servers: &dyn ApiClientFactory,
        remote: &RemoteEndpoint,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, String> {
        Ok(Self {
            client: servers.client(&remote.url, remote.ca.as_deref(), TIMEOUT_MAX)?,
            entropy,
            asking: Semaphore::new(CONCURRENT_REQUESTS_MAX),
            waiting: Semaphore::new(WAITING_MAX),
        })
    }

    /// Waits for a concurrency permit until the deadline.
    pub(super) async fn acquire_permit(&self, deadline: Instant) -> Result<SemaphorePermit<'_>, KubernetesError> {
        if let Ok(turn) = self.asking.try_acquire() {
            return Ok(turn);
        }
        let _place = self.waiting.try_acquire().map_err(|_| KubernetesError::Busy)?;
        let turn = timeout_at(deadline, self.asking.acquire()).await;
        turn.ok().and_then(Result::ok).ok_or(KubernetesError::Busy)
    }

    /// Sends a request and returns the response, even if it has an error status. Transient failures are retried until
    /// the deadline.
    pub(super) async fn request(
        &self,
        (path, asked): (&str, KubeApiRequest),
        token: &str,
        deadline: Instant,
    ) -> Result<ApiServerResponse, KubernetesError> {
        let (mut pause, mut tried) = (INITIAL_RETRY_DELAY, 1);
        loop {
            let Ok(answer) = timeout_at(deadline, self.client.send(path, asked.clone(), token)).await else {
                return Err(KubernetesError::Unavailable("the request timed out".into()));
            };
            let answer = answer.and_then(|answer| {
                let status = StatusCode::from_u16(answer.status).map_err(|error| error.to_string())?;
                Ok(ApiServerResponse { status, body: answer.body })
            });
            let why = match answer {
                Ok(answer) if !is_transient(answer.status) => return Ok(answer),
                Ok(answer) => format!("the API server responded with HTTP status {}", answer.status.as_u16()),
                Err(why) => why,
            };
            let wait = pause + up_to_half(pause, &*self.entropy);
            if tried >= ATTEMPTS_MAX || Instant::now() + wait >= deadline {
                return Err(KubernetesError::Unavailable(why));
            }
            sleep(wait).await;
            (pause, tried) = (pause * 2, tried + 1);
        }
    }
}

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

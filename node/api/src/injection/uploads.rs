//! Bounds the memory of the admission reviews that are being received. The API server presents no credential, so any
//! client can start an upload and stall it.
//!
//! The review of a typical pod is within the body limit of every other route, and never waits for another client.

use std::{net::IpAddr, time::Duration};

use axum::{
    body::{Bytes, HttpBody},
    extract::Request,
};
use carrack_base::limits::KeyedSemaphore;
use carrack_http::{
    error::{HttpError, RETRY_AFTER},
    request::body::{self, BODY_BYTES_MAX},
};
use carrack_inject::admission::REVIEW_BYTES_MAX;
use tokio::{sync::Semaphore, time::timeout};

/// Maximum number of concurrent uploads that may exceed [`BODY_BYTES_MAX`].
const LARGE_UPLOADS_MAX: usize = 16;
const LARGE_UPLOADS_PER_ADDRESS_MAX: usize = 1;
/// How long a large upload may hold its permits.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a large upload waits for its permits. By default, the API server waits 10 s for the response.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Admits large uploads in their order of arrival. The listener's connection limit bounds the queues and the addresses.
pub(super) struct UploadLimiter {
    shared: Semaphore,
    by_address: KeyedSemaphore<IpAddr>,
}

impl Default for UploadLimiter {
    fn default() -> Self {
        Self {
            shared: Semaphore::new(LARGE_UPLOADS_MAX),
            by_address: KeyedSemaphore::new(LARGE_UPLOADS_PER_ADDRESS_MAX),
        }
    }
}

impl UploadLimiter {
    /// Reads the body of a request. The caller must drop it before its next `await`, because it no longer has a permit.
    pub(super) async fn read(&self, client: IpAddr, request: Request) -> Result<Bytes, HttpError> {
        let (parts, body) = request.into_parts();
        if body.size_hint().upper().is_some_and(|size| size <= BODY_BYTES_MAX as u64) {
            return body::read(body, &parts.headers, BODY_BYTES_MAX).await;
        }

        // In this order, a client has only one request in the shared queue.
        let admission = async {
            let of_address = self.by_address.acquire(client).await;
            let shared = self.shared.acquire().await.expect("the semaphore is never closed");
            (shared, of_address)
        };
        let _permits =
            timeout(QUEUE_TIMEOUT, admission).await.map_err(|_| HttpError::RateLimited { retry_after: RETRY_AFTER })?;

        let upload = body::read(body, &parts.headers, REVIEW_BYTES_MAX);
        timeout(UPLOAD_TIMEOUT, upload).await.map_err(|_| HttpError::BodyTimeout(UPLOAD_TIMEOUT))?
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use futures::{future::join_all, stream};
    use tokio::time::Instant;

    use super::*;

    const API_SERVER: [u8; 4] = [192, 0, 2, 200];

    /// Returns how long an upload of `size` bytes waits behind one stalled upload from each of `hosts`.
    async fn delay_behind(hosts: impl IntoIterator<Item = u8>, size: usize) -> Duration {
        let limiter = UploadLimiter::default();
        let stalled_body = || Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        let stall = |host: u8| limiter.read([192, 0, 2, host].into(), Request::new(stalled_body()));

        let started = Instant::now();
        let upload = async {
            limiter.read(API_SERVER.into(), Request::new(vec![0; size].into())).await.unwrap();
            started.elapsed()
        };

        let (stalled, delay) = tokio::join!(join_all(hosts.into_iter().map(stall)), upload);
        assert!(stalled.iter().all(Result::is_err));
        delay
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_client_delays_no_other() {
        assert_eq!(delay_behind([1; 20], REVIEW_BYTES_MAX).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn many_slow_clients_delay_only_large_reviews_until_their_timeout() {
        assert_eq!(delay_behind(0..20, BODY_BYTES_MAX).await, Duration::ZERO);
        assert_eq!(delay_behind(0..20, BODY_BYTES_MAX + 1).await.as_secs(), UPLOAD_TIMEOUT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_review_is_refused() {
        let request = Request::new(vec![0; REVIEW_BYTES_MAX + 1].into());
        let result = UploadLimiter::default().read(API_SERVER.into(), request).await;

        assert_eq!(result, Err(HttpError::BodyTooLarge { bytes_max: REVIEW_BYTES_MAX }));
    }
}

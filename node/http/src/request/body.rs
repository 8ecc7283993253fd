//! Reads request bodies. A body is buffered completely, within a size limit and a timeout, before any of it is parsed.

use std::time::Duration;

use axum::{
    body::{Body, Bytes},
    http::{HeaderMap, header},
};
use bytes::BytesMut;
use futures::StreamExt;
use tokio::time::timeout;

use crate::error::HttpError;

/// Default size limit for a request body.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a body with several CA certificates. In PEM, an ML-DSA-87 certificate has 10 KiB.
pub const CERTIFICATES_BODY_BYTES_MAX: usize = 240 * 1024;
/// Size limit for a request body that contains a policy. The rules alone can be 64 KiB, and JSON escaping adds to that.
pub const POLICY_BODY_BYTES_MAX: usize = 96 * 1024;
/// Size limit for a request body that contains a config entry. The body may be forwarded to another datacenter, and
/// forwarded requests are limited to 256 KiB.
pub const CONFIG_ENTRY_BODY_BYTES_MAX: usize = 240 * 1024;
/// Size limit for a request body that contains one intention. An intention can be 64 KiB, and JSON escaping adds to
/// that.
pub const INTENTION_BODY_BYTES_MAX: usize = 128 * 1024;
/// Timeout for reading a request body. The largest JSON body takes about this long at 200 kbit/s.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest accepted upload rate for a body of the largest size. It extends the timeout for backups.
const BYTES_PER_SECOND_MIN: usize = 2 << 20;

/// A check of a large body's first bytes, so that nothing else is buffered.
#[derive(Clone, Copy)]
pub struct StartCheck {
    pub bytes: usize,
    pub check: fn(&[u8]) -> Result<(), HttpError>,
}

/// Reads a request body of at most `bytes_max` bytes.
pub async fn read(body: Body, headers: &HeaderMap, bytes_max: usize) -> Result<Bytes, HttpError> {
    read_checked(body, headers, bytes_max, None).await
}

/// Like [`read`], but fails as soon as the start of the body does.
pub async fn read_checked(
    body: Body,
    headers: &HeaderMap,
    bytes_max: usize,
    start: Option<StartCheck>,
) -> Result<Bytes, HttpError> {
    let announced = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if announced.is_some_and(|announced| announced > bytes_max as u64) {
        return Err(HttpError::BodyTooLarge { bytes_max });
    }

    let limit = BODY_TIMEOUT.max(Duration::from_secs((bytes_max / BYTES_PER_SECOND_MIN) as u64));
    let expected_len = announced.and_then(|length| length.try_into().ok()).unwrap_or_default();
    match timeout(limit, collect(body, expected_len, bytes_max, start)).await {
        Ok(collected) => collected,
        Err(_) => Err(HttpError::BodyTimeout(limit)),
    }
}

async fn collect(
    body: Body,
    announced: usize,
    bytes_max: usize,
    mut start: Option<StartCheck>,
) -> Result<Bytes, HttpError> {
    let mut stream = body.into_data_stream();
    let mut collected = BytesMut::new();
    while let Some(chunk) = stream.next().await {
        let chunk =
            chunk.map_err(|_| HttpError::BadRequest("the request body was cut off before it was complete".into()))?;
        if collected.len() + chunk.len() > bytes_max {
            return Err(HttpError::BodyTooLarge { bytes_max });
        }

        collected.extend_from_slice(&chunk);
        if let Some(start) = start.take_if(|start| collected.len() >= start.bytes) {
            (start.check)(&collected)?;
            // This avoids copying a growing buffer.
            collected.reserve(announced.saturating_sub(collected.len()));
        }
    }

    Ok(collected.freeze())
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    #[tokio::test]
    async fn oversized_body_is_rejected_with_or_without_content_length() {
        let limit = BODY_BYTES_MAX;
        let too_large = Err(HttpError::BodyTooLarge { bytes_max: limit });

        let headers = HeaderMap::from_iter([(header::CONTENT_LENGTH, "65537".parse().unwrap())]);
        let never = Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        assert_eq!(read(never, &headers, limit).await, too_large);

        let endless = stream::repeat_with(|| Ok::<_, std::io::Error>(Bytes::from_static(&[b'a'; 1024])));
        assert_eq!(read(Body::from_stream(endless), &HeaderMap::new(), limit).await, too_large);
        assert_eq!(read(Body::from("{}"), &HeaderMap::new(), limit).await, Ok(Bytes::from_static(b"{}")));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let never = Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        let error = read(never, &HeaderMap::new(), BODY_BYTES_MAX).await;
        assert_eq!(error, Err(HttpError::BodyTimeout(BODY_TIMEOUT)));
    }

    #[tokio::test]
    async fn truncated_body_is_a_bad_request() {
        let broken = stream::iter([Ok(Bytes::from_static(b"{")), Err(std::io::Error::other("reset"))]);
        let error = read(Body::from_stream(broken), &HeaderMap::new(), BODY_BYTES_MAX).await;
        assert!(matches!(error, Err(HttpError::BadRequest(_))));
    }
}

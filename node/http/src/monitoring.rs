//! The monitoring routes' paths and formats.

use axum::{extract::Request, http::Method};
use carrack_authority::time::Timestamp;
use carrack_base::telemetry::{metrics::Metrics, prometheus_text::MetricsFormat};

use crate::{
    error::HttpError,
    response::{Reply, ResponseBuilder},
};

/// The media type of plain-text responses.
pub const TEXT: &str = "text/plain; charset=utf-8";
/// The paths that the monitoring listener serves.
pub const PATHS: [&str; 3] = ["/metrics", "/livez", "/readyz"];

/// Handles `HEAD` on a monitoring route as `GET`, for load balancers. The router removes the response body.
pub fn accept_head(request: &mut Request) {
    let path = request.uri().path();
    if request.method() == Method::HEAD && (PATHS.contains(&path) || path == "/v1/sys/health") {
        *request.method_mut() = Method::GET;
    }
}

/// Builds the metrics response in the requested exposition format.
pub fn metrics_response<T>(metrics: &Metrics, now: Timestamp, form: MetricsFormat) -> Reply<T> {
    let (media_type, text) = form.render(metrics_text(metrics, now)?);
    Ok(ResponseBuilder::new(media_type, text))
}

pub fn metrics_text(metrics: &Metrics, now: Timestamp) -> Result<String, HttpError> {
    metrics.encode(now).map_err(|error| HttpError::Internal(format!("cannot encode the metrics: {error}")))
}

//! The HTTP responses of a server that is still waiting for its peers or opening its data directory.

use axum::{
    Router,
    extract::Request,
    http::{HeaderValue, header::CONNECTION},
    response::IntoResponse,
};
use carrack_http::error::HttpError;
use tokio::sync::watch;

/// Returns a router that succeeds for `/livez`, and responds to every other request with 503 and the current `progress`.
pub fn router(progress: watch::Receiver<String>) -> Router {
    Router::new().fallback(move |request: Request| {
        let mut response = match request.uri().path() {
            "/livez" => "ok\n".into_response(),
            _ => HttpError::Unavailable(format!("this server is starting: {}\n", *progress.borrow())).into_response(),
        };
        // The client's next request must reach the full API once that is running.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        std::future::ready(response)
    })
}

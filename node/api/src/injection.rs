//! Serves the Kubernetes admission webhook that injects sidecars. It reads no replicated state, and so needs no leader.
//!
//! The route is outside of the route table, whose dispatcher would buffer 3 MiB for any number of anonymous clients.

mod uploads;

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Router,
    extract::{ConnectInfo, Request},
    http::header::CONTENT_TYPE,
    response::{IntoResponse, Response},
    routing::post,
};
use carrack_base::log;
use carrack_http::error::{HttpError, UnreadBody};
use carrack_inject::{Settings, admission};
use carrack_server::context::ServerContext;

use self::uploads::UploadLimiter;

const PATH: &str = "/v1/carrack/inject";
const TRANSPARENT_PATH: &str = "/v1/carrack/inject/transparent";

struct Webhook {
    settings: Settings,
    context: Arc<ServerContext>,
    uploads: UploadLimiter,
}

/// Adds the webhook to the router of the HTTPS listener.
pub fn mount(router: Router, settings: Settings, context: Arc<ServerContext>) -> Router {
    let webhook = Arc::new(Webhook { settings, context, uploads: UploadLimiter::default() });
    let handler = move |ConnectInfo(peer): ConnectInfo<SocketAddr>, request: Request| async move {
        let response = webhook.respond(peer, request).await;
        response.inspect_err(|error| log::debug!(%peer, "admission request refused: {error}"))
    };

    router.route(PATH, post(handler.clone())).route(TRANSPARENT_PATH, post(handler))
}

impl Webhook {
    async fn respond(&self, peer: SocketAddr, request: Request) -> Result<Response, HttpError> {
        let is_transparent = request.uri().path() == TRANSPARENT_PATH;
        let unread = UnreadBody::for_request(&request);
        let body = self.uploads.read(peer.ip(), request).await.map_err(|error| error.before_body(&unread))?;

        // The watch only improves a message. If it lags, Pod Security refuses the pod itself.
        let restricting_level = |namespace: &str| self.context.agent_feed.pod_watch.restricting_level(namespace);
        let webhook = if is_transparent {
            admission::Webhook::Transparent(&restricting_level)
        } else {
            admission::Webhook::Annotated
        };

        let review = admission::review(&body, &self.settings, webhook);
        let review = review.map_err(|error| HttpError::BadRequest(error.to_string()))?;
        Ok(([(CONTENT_TYPE, "application/json")], review.to_string()).into_response())
    }
}

//! The service that `carrack proxy` calls, and its two streams. One signals when to reauthorize open connections. The
//! other delivers the trust bundles and revocations for verifying peers.

use std::{sync::Arc, time::Duration};

use async_stream::try_stream;
use bytes::Bytes;
use carrack_authority::key::Der;
use carrack_http::{implement_rpcs, rpcs::RpcStream};
use carrack_proto::socket::{
    AuthorizeRequest, AuthorizeResponse, Change, ChangesRequest, ReportRequestsRequest, ReportRequestsResponse, Trust,
    WatchTrustRequest, connections_server,
};
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::{
    calling_proxy::{CallingProxy, missing_roots},
    identities::Identities,
    peer_caller, proxy_decisions,
};

/// How long to wait for a server to send the list of revoked certificates.
const REVOCATIONS_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before an open stream retries reading the agent's state.
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) struct Connections(Arc<Identities>);

impl Connections {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
    }
}

impl connections_server::Connections for Connections {
    type ChangesStream = RpcStream<Change>;
    type WatchTrustStream = RpcStream<Trust>;

    implement_rpcs! {
        Connections:
        authorize(AuthorizeRequest) -> AuthorizeResponse;
        report_requests(ReportRequestsRequest) -> ReportRequestsResponse;
        changes(ChangesRequest) -> RpcStream<Change>;
        watch_trust(WatchTrustRequest) -> RpcStream<Trust>;
    }
}

impl Connections {
    async fn authorize(&self, request: Request<AuthorizeRequest>) -> Result<Response<AuthorizeResponse>, Status> {
        let proxy = CallingProxy::identify(&self.0, peer_caller(&request)?).await?;
        let decision = proxy_decisions::authorize(&self.0.api_state, &proxy, request.into_inner()).await?;
        Ok(Response::new(AuthorizeResponse { decision: Some(decision) }))
    }

    async fn report_requests(
        &self,
        request: Request<ReportRequestsRequest>,
    ) -> Result<Response<ReportRequestsResponse>, Status> {
        let proxy = CallingProxy::identify(&self.0, peer_caller(&request)?).await?;
        proxy_decisions::record_requests(&self.0.api_state, &proxy, request.into_inner()).await?;
        Ok(Response::new(ReportRequestsResponse {}))
    }

    async fn changes(&self, request: Request<ChangesRequest>) -> Result<Response<RpcStream<Change>>, Status> {
        let caller = peer_caller(&request)?;
        let service = proxy_decisions::parse_service(&request.into_inner().service)?;

        let (secret, permissions) = self.0.permissions(&caller).await?;
        if !permissions.authorizer.service_write(&service) {
            return Err(Status::permission_denied(format!(
                "the calling program ({caller}) is not authorized to act as the service {service}"
            )));
        }

        let mut changes = self.0.api_state.state_cache.decision_changes(&service, secret);
        Ok(Response::new(Box::pin(try_stream! {
            loop {
                yield Change {};
                if !changes.next().await {
                    Err(Status::unavailable("the agent stopped watching for authorization changes to the service; \
                        reopen the stream"))?;
                }
            }
        })))
    }

    /// Streams the trust bundles and revocations. The caller's identity is checked only at the start, because a proxy
    /// whose token is deleted still holds a certificate and must keep receiving revocations.
    async fn watch_trust(&self, request: Request<WatchTrustRequest>) -> Result<Response<RpcStream<Trust>>, Status> {
        let identities = self.0.clone();
        identities.permissions(&peer_caller(&request)?).await?;

        Ok(Response::new(Box::pin(try_stream! {
            let mut sent = None;
            loop {
                let change = identities.api_state.state_cache.next_trust_change();
                let trust = current_trust(&identities).await;
                if trust.is_err() && sent.is_some() {
                    // The agent was suspended or has lost contact with its servers, and it reports that itself. The
                    // proxy keeps using the last message.
                    sleep(RETRY_DELAY).await;
                    continue;
                }

                let trust = trust?;
                if sent.as_ref() != Some(&trust) {
                    yield sent.insert(trust).clone();
                }
                change.await;
            }
        })))
    }
}

async fn current_trust(identities: &Identities) -> Result<Trust, Status> {
    let state_cache = &identities.api_state.state_cache;
    let revoked = state_cache.revoked(Instant::now() + REVOCATIONS_TIMEOUT).await;
    let revoked = revoked.map_err(|error| Status::unavailable(error.to_string()))?;
    let roots = identities.roots().await?;
    let cached = state_cache.bundle().ok_or_else(missing_roots)?;

    let own = (roots.trust_domain(), roots.anchors().into_iter().cloned().collect());
    let federated = roots.federated_anchors().map(|(trust_domain, roots)| (trust_domain.to_string(), roots));
    let bundle = |(trust_domain, roots): (String, Vec<Der>)| {
        (format!("spiffe://{trust_domain}"), roots.iter().flat_map(Der::as_bytes).copied().collect())
    };

    Ok(Trust {
        bundles: federated.chain([own]).map(bundle).collect(),
        revoked_serials: revoked.iter().map(|serial| Bytes::copy_from_slice(&serial.0)).collect(),
        revoked_issuers: cached
            .update
            .revoked_issuers
            .all()
            .map(|revocation| Bytes::copy_from_slice(&revocation.issuer.0))
            .collect(),
        revoked_keys: cached.update.revoked_keys.keys().map(|id| Bytes::copy_from_slice(&id.0)).collect(),
    })
}

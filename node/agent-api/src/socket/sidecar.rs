//! Streams the settings of a sidecar to the proxy that runs with `--sidecar-for`.

use std::sync::Arc;

use async_stream::try_stream;
use carrack_authority::spiffe::Name;
use carrack_base::local_sockets::Caller;
use carrack_http::rpcs::RpcStream;
use carrack_proto::catalog::{SidecarState, WatchSidecarRequest, sidecar_state::State};
use tonic::Status;

use super::identities::Identities;

/// The stream stays open while the sidecar is missing or unusable, so a proxy can start before its registration.
pub(super) async fn watch_sidecar(
    identities: Arc<Identities>,
    caller: Caller,
    request: WatchSidecarRequest,
) -> Result<RpcStream<SidecarState>, Status> {
    let namespace = request.namespace.as_deref().map(Name::parse_namespace).transpose();
    let namespace = namespace.map_err(|error| Status::invalid_argument(error.to_string()))?;

    let (_, permissions) = identities.permissions(&caller).await?;
    let permit = identities.catalog_watches.try_acquire(&caller, &permissions.namespace)?;

    Ok(Box::pin(try_stream! {
        let _permit = permit;
        let api_state = &identities.api_state;
        let mut sent = None;

        loop {
            let changed = api_state.registry.changed();
            let (secret, permissions) = identities.callers.wait_for_permissions(&caller).await?;

            let namespace = namespace.as_ref().unwrap_or(&permissions.namespace);
            let datacenter = &api_state.identity.datacenter;
            let state = match api_state.services.sidecar_for(&permissions.authorizer, namespace, &request.id, datacenter) {
                Ok(sidecar) => State::Sidecar(sidecar),
                Err(error) => State::Problem(error.to_string()),
            };

            if sent.as_ref() != Some(&state) {
                sent = Some(state);
                yield SidecarState { state: sent.clone() };
            }

            tokio::select! {
                () = changed => {}
                () = api_state.state_cache.wait_until_outdated(secret, &permissions) => {}
            }
        }
    }))
}

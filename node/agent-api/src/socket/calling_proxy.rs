//! The checks that precede every authorization decision for a proxy, whether it is Envoy or `carrack proxy`.

use std::sync::Arc;

use carrack_authority::spiffe::Name;
use carrack_base::local_sockets::Caller;
use carrack_proto::convert::agent::TokenPermissions;
use tonic::Status;
use uuid::Uuid;

use super::identities::Identities;
use crate::http::{AgentApiState, authorize::AuthorizationData};

/// A program that requests decisions for the service that it represents.
pub(super) struct CallingProxy<'a> {
    api_state: &'a AgentApiState,
    caller: Caller,
    secret: Uuid,
    pub(super) permissions: Arc<TokenPermissions>,
}

impl<'a> CallingProxy<'a> {
    /// Fails while the agent's state is too old for a decision.
    pub(super) async fn identify(identities: &'a Identities, caller: Caller) -> Result<Self, Status> {
        let api_state = &identities.api_state;
        if let Some(reason) = api_state.state_cache.stale_reason().or_else(|| api_state.staleness_error()) {
            return Err(Status::unavailable(reason));
        }

        let (secret, permissions) = identities.permissions(&caller).await?;
        Ok(Self { api_state, caller, secret, permissions })
    }

    pub(super) fn require_service(&self, service: &Name) -> Result<(), Status> {
        if self.permissions.authorizer.service_write(service) {
            return Ok(());
        }

        Err(Status::permission_denied(format!(
            "the calling program ({}) is not authorized to act as the service {service}",
            self.caller
        )))
    }

    pub(super) async fn authorization_data(&self, service: &Name) -> Result<AuthorizationData, Status> {
        let data = self.api_state.authorization_data(service, Some(self.secret)).await;
        let data = data.map_err(|error| Status::unavailable(error.to_string()))?;

        // The wait above can be slow, so check that the token has not expired or been deleted in the meantime.
        if self.api_state.state_cache.token_by_accessor(self.permissions.accessor).is_none() {
            return Err(Status::unavailable(
                "the calling program's token has just expired or been deleted; retry the request",
            ));
        }
        Ok(data)
    }
}

pub(super) fn missing_roots() -> Status {
    Status::unavailable("the agent has not received the roots (CA certificates) from a server yet")
}

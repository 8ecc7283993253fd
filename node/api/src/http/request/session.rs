//! Lets the services act for the caller of an HTTP request, and converts their errors.

use std::sync::Arc;

use carrack_authority::Command;
use carrack_raft::{AppliedState, ProposalResult};
use carrack_server::{
    audit::trail::RequestTrail,
    context::ServerContext,
    service::{ServiceError, Session, SessionView},
};
use futures::future::BoxFuture;

use super::context::{RequestContext, StateView};
use crate::http::error::{HttpError, RETRY_AFTER};

impl Session for RequestContext {
    fn server(&self) -> &Arc<ServerContext> {
        &self.api_state.context
    }

    fn trail(&self) -> &RequestTrail {
        &self.trail
    }

    fn committed_view(&self) -> BoxFuture<'_, Result<SessionView, ServiceError>> {
        Box::pin(async { Ok(Self::committed_view(self).await?.into()) })
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ProposalResult, ServiceError>> {
        Box::pin(async { Ok(Self::propose(self, command).await?) })
    }

    fn latest_state_after(&self, index: u64) -> BoxFuture<'_, Arc<AppliedState>> {
        Box::pin(async move { self.state_after(index).await.unwrap_or_else(|| self.server().replica.state()) })
    }
}

impl From<StateView> for SessionView {
    fn from(view: StateView) -> Self {
        Self { accessor: view.caller.accessor(), applied: view.applied }
    }
}

impl From<HttpError> for ServiceError {
    fn from(error: HttpError) -> Self {
        match error {
            HttpError::Rejected(rejection) => Self::Rejected(rejection),
            error => Self::Session(Box::new(error)),
        }
    }
}

impl From<ServiceError> for HttpError {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::Invalid(text) => Self::BadRequest(text),
            ServiceError::Body(error) => error.into(),
            ServiceError::Unsupported(text) => Self::NotImplemented(text),
            ServiceError::NotFound(text) => Self::NotFound(text),
            ServiceError::PermissionDenied(text) => Self::PermissionDenied(text),
            ServiceError::NoAuthMethod(name) => Self::NoAuthMethod(name),
            ServiceError::NoBindingRule(text) => Self::NoBindingRule(text),
            ServiceError::NamespaceChoice { message, choices } => Self::NamespaceChoice { message, choices },
            ServiceError::PlatformUnavailable(text) => Self::PlatformUnavailable(text),
            ServiceError::Busy => Self::RateLimited { retry_after: RETRY_AFTER },
            ServiceError::Conflict(text) => Self::Conflict(text),
            ServiceError::Unavailable(text) => Self::Unavailable(text),
            ServiceError::Rejected(rejection) => rejection.into(),
            ServiceError::Internal(text) => Self::Internal(text),
            ServiceError::Session(error) => match error.downcast::<Self>() {
                Ok(http_error) => *http_error,
                Err(other) => Self::Internal(other.to_string()),
            },
        }
    }
}

//! Lets the services act for the caller of an HTTP request, and converts their errors.

use std::sync::Arc;

use carrack_authority::Command;
use carrack_raft::{AppliedState, ProposalResult};
use carrack_server::{
    audit::trail::RequestTrail,
    context::ServerContext,
    keys::RootKeys,
    service::{RootSession, ServiceError, Session, SessionView},
};
use futures::future::BoxFuture;

use super::context::{RequestContext, StateView};
use crate::http::routes::keys::KeyedRequest;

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

/// A request whose route has the root keys.
pub(crate) struct RootRequest<'a>(pub(crate) &'a RequestContext, pub(crate) &'a RootKeys);

impl KeyedRequest<RootKeys> {
    pub(crate) fn session(&self) -> RootRequest<'_> {
        RootRequest(self, &self.keys)
    }
}

impl Session for RootRequest<'_> {
    fn server(&self) -> &Arc<ServerContext> {
        self.0.server()
    }

    fn trail(&self) -> &RequestTrail {
        self.0.trail()
    }

    fn committed_view(&self) -> BoxFuture<'_, Result<SessionView, ServiceError>> {
        Session::committed_view(self.0)
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ProposalResult, ServiceError>> {
        Session::propose(self.0, command)
    }

    fn latest_state_after(&self, index: u64) -> BoxFuture<'_, Arc<AppliedState>> {
        self.0.latest_state_after(index)
    }
}

impl RootSession for RootRequest<'_> {
    fn root_keys(&self) -> &RootKeys {
        self.1
    }
}

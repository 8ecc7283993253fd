//! Sends CRLs to the agents that request them, and records the progress of their subscribers.

use carrack_authority::{
    id::Revision,
    revocation::crl::subscriber::{Subscriber, SubscriberId},
    time::Timestamp,
};
use carrack_proto::{
    agent::{CrlAdmission, CrlSubscriber, FollowResponse, Nothing, follow_response::Update},
    lists::{ListCursor, ListFormat},
};
use carrack_server::{
    agent_feed::shared_messages::SharedMessages,
    context::ServerContext,
    reconciler::PROPOSE_TIMEOUT,
    service::{ServiceError, crl},
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{
    AgentsService, authenticate_agent,
    pod_restrictions::{check_crl_subscriber, pod_of},
    response_body::StreamMessage,
    stream::HEARTBEAT_INTERVAL,
};

/// Maximum number of reports that a server proposes at a time. All subscribers acknowledge a change at once, and must
/// not fill the queue that issuance uses too.
pub(super) const REPORTS_MAX: usize = 512;

/// The CRLs that one stream has been sent.
#[derive(Default)]
pub(super) struct CrlCursor {
    /// The last complete set, or `None` if the agent has not requested CRLs.
    sent: Option<ListCursor>,
    /// The revision that was current when the agent requested CRLs.
    earliest: Revision,
}

impl CrlCursor {
    /// Starts with a linearizable read, because a restarted agent cannot tell that a set is older than the one that its
    /// verifiers have loaded.
    pub(super) async fn start(&mut self, server: &ServerContext) -> Result<(), Status> {
        if self.sent.is_none() {
            let applied = server.replica.read_linearizable(Instant::now() + HEARTBEAT_INTERVAL).await;
            let applied = applied.map_err(|error| Status::unavailable(format!("cannot read the CRLs: {error}")))?;
            *self = Self { sent: Some(ListCursor::default()), earliest: applied.state.revisions().crl_revision() };
        }
        Ok(())
    }

    /// Returns the messages that bring the agent up to date.
    pub(super) fn next(&mut self, shared: &SharedMessages, format: ListFormat) -> Vec<StreamMessage> {
        let revision = shared.crl_revision;
        let Some(cursor) = self.sent.as_mut().filter(|cursor| cursor.sent() < revision && self.earliest <= revision)
        else {
            return Vec::new();
        };

        let changed = shared.crls.values().filter(|crl| crl.revision() > cursor.sent());
        let updates = changed.map(|crl| StreamMessage::from_shared(0, revision, crl.update_for(cursor, format)));
        let complete =
            FollowResponse { number: 0, revision: revision.0, update: Some(Update::CrlsComplete(Nothing {})) };
        let messages = updates.chain([complete.into()]).collect();

        cursor.advance(revision);
        messages
    }
}

impl AgentsService {
    pub(super) async fn subscribe_to_crls(
        &self,
        request: Request<CrlSubscriber>,
    ) -> Result<Response<CrlAdmission>, Status> {
        let agent = authenticate_agent(&request, &self.context)?;
        let CrlSubscriber { name, acknowledged, expires_at_ms } = request.into_inner();
        let id = SubscriberId::for_agent(&agent.node, &name);

        let pod = pod_of(&agent, &self.context)?;
        let _pod_permit = self.pod_quotas.crl_reports.try_acquire(pod.as_ref())?;
        if pod.is_some() {
            check_crl_subscriber(&self.context.replica.state().state, &agent.node, &id)?;
        }

        let commit = |command| async {
            let deadline = Instant::now() + PROPOSE_TIMEOUT;
            let _permit = self.crl_reports.acquire().await;
            let proposed = self.context.replica.propose(command, deadline).await;
            let proposed = proposed.map_err(|error| ServiceError::Unavailable(error.to_string()))?;
            proposed.outcome.into_result()?;
            Ok(proposed.index)
        };

        let subscriber = Subscriber::new(id, Revision(acknowledged), Timestamp(expires_at_ms));
        match crl::subscribe(&self.context, subscriber, None, commit).await {
            Ok(revision) => Ok(Response::new(CrlAdmission { revision: revision.0 })),
            Err(error @ (ServiceError::Rejected(_) | ServiceError::Conflict(_))) => {
                Err(Status::failed_precondition(error.to_string()))
            }
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }
}

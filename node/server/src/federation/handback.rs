//! Carries a secondary's handback to the primary, and ends the hold of a recovered datacenter that receives none.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    federation::Datacenter,
    id::FeatureLevel,
    plan::renew::RECHECK_INTERVAL,
    recovery::{command::RecoveryCommand, takeover::HandbackPart},
};
use carrack_base::{
    grpc_client::{call_with_timeout, failure_reason},
    log,
};
use carrack_federation::takeover::handback::{self, HandbackError, HandbackPort, remaining_hold};
use carrack_proto::{
    server::{HandbackRequest, reports_client::ReportsClient},
    stored::{self, Kind, Schema},
};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Code, transport::Channel};

use super::{roles::open_envelope, wan::WanChannels};
use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// Timeout for the primary to commit one part.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn hand_back(
    context: &ServerContext,
    channels: &WanChannels,
    state: &State,
    primary: &Datacenter,
    inheritance: &[u8],
) -> Result<(), StepError> {
    // The primary sends no inheritance to a revoked server, whose handback it then refuses.
    let mut state = state.clone();
    if let Some(inheritance) = open_envelope(Kind::Inheritance, inheritance)? {
        // This comes first, because the primary replicates as soon as the handback is complete.
        let command = RecoveryCommand::PrepareResync { primary: primary.cluster, inheritance };
        propose(&context.replica, command.into()).await?;
        state = context.replica.read_linearizable(Instant::now() + RESPONSE_TIMEOUT).await?.state.clone();
    }

    let result = handback::hand_back(&HandbackClient(channels.connect_primary(primary).await?.channel), &state).await;

    // Replication would deliver the revocation, but starts only after a handback from another leader.
    if let Err(HandbackError::SenderRevoked(reason)) = &result {
        log::warn!(reason, "the primary has revoked this server; requesting its removal from the datacenter");
        propose(&context.replica, Command::RequestRemoval { node: context.identity.node }).await?;
    }
    result?;

    log::info!(primary = %primary.name, "handed back this datacenter's revocations, roots and issuers to the primary");
    Ok(())
}

struct HandbackClient(Channel);

impl HandbackPort for HandbackClient {
    fn send<'a>(&'a self, part: &'a HandbackPart) -> BoxFuture<'a, Result<(), HandbackError>> {
        async move {
            let part = stored::encode(Kind::Handback, Schema::for_level(FeatureLevel::OLDEST), part);
            let request =
                HandbackRequest { part: part.map_err(|error| HandbackError::Failed(error.to_string()))?.into() };

            let mut client = ReportsClient::new(self.0.clone());
            let call =
                call_with_timeout(RESPONSE_TIMEOUT, request, |request| async move { client.hand_back(request).await });
            call.await.map(drop).map_err(|status| match status.code() {
                Code::PermissionDenied => HandbackError::SenderRevoked(failure_reason(&status)),
                _ => HandbackError::Failed(failure_reason(&status)),
            })
        }
        .boxed()
    }
}

/// The leader task that lets a recovered datacenter serve clients if another datacenter does not connect in time.
pub struct HandbackHoldTask {
    pub replica: Replica,
    /// The time at which this server, as the leader, first saw the current hold.
    pub held_since: Mutex<Option<Instant>>,
}

impl Task for HandbackHoldTask {
    fn name(&self) -> &'static str {
        "wait for other datacenters after a recovery"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let waited = self.held_since.lock().get_or_insert_with(Instant::now).elapsed();
            match remaining_hold(&observed.state, waited) {
                None => {
                    *self.held_since.lock() = None;
                    Ok(Step::Idle(RECHECK_INTERVAL))
                }
                Some(Duration::ZERO) => {
                    propose(&self.replica, Command::EndHandbackHold).await?;
                    log::warn!(
                        "another datacenter has not connected since the recovery; this datacenter now serves clients \
                         without the revocations that only the other one has"
                    );
                    Ok(Step::Acted)
                }
                Some(remaining) => Ok(Step::Idle(remaining)),
            }
        }
        .boxed()
    }
}

//! Reattaches an existing datacenter to a primary, when a server restarts with a new federation token. A supervisor may
//! also pass the used token of the original join at every start, so a token that the primary rejects is only logged.
//!
//! A new token also completes an unfinished first join in this way, on any server of the datacenter. The reattachment
//! updates the record of the primary, whose server CA or addresses may have changed since the first attempt.

use std::time::Duration;

use carrack_authority::{
    Command, Rejection, State,
    federation::{Datacenter, DatacenterInfo, Table},
    id::{Digest, FeatureLevel},
    recovery::command::RecoveryCommand,
    time::Timestamp,
};
use futures::future::BoxFuture;
use uuid::Uuid;

use crate::{Log, LogError};

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for the primary that created the federation token.
pub trait NewPrimaryPort: Send + Sync {
    /// Fetches the primary's description. This does not consume the token.
    fn welcome(&self) -> BoxFuture<'_, Result<Welcome, ReattachError>>;

    /// Requests that the primary admit this datacenter again.
    fn rejoin(&self, own: DatacenterInfo, level: FeatureLevel) -> BoxFuture<'_, Result<(), ReattachError>>;
}

/// A primary's response to an unused federation token.
pub struct Welcome {
    pub primary: Datacenter,
    /// The cluster that the primary has replaced, while that takeover is in progress.
    pub replaced: Option<Uuid>,
    /// The clusters of all former primaries that the primary remembers.
    pub superseded: Vec<Uuid>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReattachError {
    /// The primary has rejected the token.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

/// The progress of a reattachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The token's primary has not confirmed that the token is unused.
    Unconfirmed,
    /// This datacenter trusts the new primary, which has not admitted it yet.
    Switched,
    /// The token can never be used again, which this datacenter has not recorded yet.
    Spent,
    Finished,
}

/// A reattachment with the token that this server was started with.
pub struct Reattachment<'a> {
    pub log: &'a dyn Log,
    pub port: &'a dyn NewPrimaryPort,
    /// The digest of the token's secret.
    pub secret: Digest,
    pub started_at: Timestamp,
}

impl Reattachment<'_> {
    /// Performs the next step on the committed `state`, and returns the next phase.
    pub async fn advance(&self, phase: Phase, state: &State) -> Result<Phase, ReattachError> {
        match phase {
            Phase::Unconfirmed => self.switch(state).await,
            Phase::Switched => self.join(state).await,
            Phase::Spent => self.spend().await,
            Phase::Finished => Ok(phase),
        }
    }

    async fn spend(&self) -> Result<Phase, ReattachError> {
        self.commit(RecoveryCommand::SpendToken(self.secret).into()).await?;
        Ok(Phase::Finished)
    }

    /// Switches to the token's primary if the token is unused.
    async fn switch(&self, state: &State) -> Result<Phase, ReattachError> {
        if state.cluster().identity().is_none() {
            return Ok(Phase::Unconfirmed);
        }

        // The token's issuer may be a compromised former primary, which would call the token unused.
        if state.recovery().has_spent_token(&self.secret) {
            log_unusable_token(state, "the token was already used, or its primary has rejected it");
            return Ok(Phase::Finished);
        }

        let Welcome { primary, replaced, superseded } = match self.port.welcome().await {
            Ok(welcome) => welcome,
            Err(error) => {
                // If the token's addresses are outdated, replication from the current primary shows that it is old.
                let is_connected =
                    state.federation().replication_progress(Table::Datacenters).last_contact > self.started_at;
                let is_refused = matches!(error, ReattachError::Refused(_));
                if is_connected || is_refused {
                    log_unusable_token(state, &error.to_string());
                    return Ok(if is_refused { Phase::Spent } else { Phase::Finished });
                }
                tracing::warn!(%error, "cannot reattach with the federation token (--join-primary) yet; retrying");
                return Ok(Phase::Unconfirmed);
            }
        };

        // The original primary may have been replaced before the first join could finish.
        let original = state.cluster().primary().and_then(|name| state.federation().datacenter(name));
        let is_original_replaced = original
            .is_some_and(|original| Some(original.cluster) == replaced || superseded.contains(&original.cluster));
        if state.is_joining_primary() && !is_original_replaced {
            return self.resume_first_join(state, primary).await;
        }

        let is_superseded = state.cluster().identity().is_some_and(|own| superseded.contains(&own.id));
        // A switchover from before the history was started has left no other trace.
        let is_member =
            state.federation().datacenter(&primary.name).is_some_and(|member| member.cluster == primary.cluster);

        // The operator's token overrides the histories. The issuer need not be known here, and this datacenter need not
        // remember the promotion that made it a second primary.
        let steps_down = state.cluster().primary().is_none()
            && (is_superseded || is_member || state.recovery().history().last_handover().is_some());

        match state.check_may_reattach() {
            Ok(()) => {}
            Err(_) if steps_down => {}
            // The successor has not fenced this former primary yet.
            Err(_) if is_superseded => {
                self.commit(Command::Supersede { datacenter: primary.name.clone(), cluster: primary.cluster }).await?;
            }
            Err(rejection) => return Ok(ignore_token(&rejection.to_string())),
        }

        // An earlier run may have switched already, and then recorded its position in the former primary's log.
        let current = state
            .cluster()
            .primary()
            .and_then(|name| state.federation().datacenter(name))
            .map(|current| current.cluster);
        let is_successor = current.is_some_and(|current| current == primary.cluster || Some(current) == replaced);
        let name = primary.name.clone();
        if steps_down {
            self.commit(RecoveryCommand::StepDown { primary }.into()).await?;
        } else {
            self.commit(Command::Reattach { primary: Box::new(primary), is_successor }).await?;
        }

        let roots = state.roots().mesh().bundle().into_iter().map(|root| root.material.id.to_string());
        tracing::warn!(
            primary = %name,
            former_primary_cluster = current.map(tracing::field::display),
            current_roots = Vec::from_iter(roots).join(", "),
            "reattaching: this datacenter no longer trusts its former primary. It replaces its global tokens, policies \
             and intentions with those of the new primary, and stops trusting roots that the new primary does not have"
        );
        Ok(Phase::Switched)
    }

    /// Continues an unfinished first join, if the token's `primary` is the one that this datacenter was created for.
    async fn resume_first_join(&self, state: &State, primary: Datacenter) -> Result<Phase, ReattachError> {
        let original = state.cluster().primary().and_then(|name| state.federation().datacenter(name));
        if let Some(original) = original.filter(|original| original.cluster != primary.cluster) {
            return Ok(ignore_token(&format!(
                "the token is from another primary, `{}` (cluster {}), but this datacenter is still joining `{}` \
                 (cluster {}); create the token there, or form a new datacenter to join the other primary",
                primary.name, primary.cluster, original.name, original.cluster
            )));
        }

        self.commit(Command::Reattach { primary: Box::new(primary), is_successor: true }).await?;

        tracing::info!("resuming the unfinished join with the federation token (--join-primary)");
        Ok(Phase::Switched)
    }

    async fn commit(&self, command: Command) -> Result<(), ReattachError> {
        self.log.propose(command, PROPOSE_TIMEOUT).await?.into_result()?;
        Ok(())
    }

    async fn join(&self, state: &State) -> Result<Phase, ReattachError> {
        let own = state.own_datacenter();
        let own = own.ok_or_else(|| ReattachError::Failed("the datacenter is not initialized yet".into()))?;

        // Replication shows that the primary admitted this datacenter, and that only the response was lost.
        if state.recovery().is_reattaching() {
            self.port.rejoin(own.into(), state.cluster().feature_level()).await?;
        }

        tracing::info!(
            primary = state.cluster().primary().map(|name| name.as_str()),
            "this datacenter has reattached to the primary"
        );
        Ok(Phase::Spent)
    }
}

/// Logs a token that its primary has not accepted. The primary advises creating another one, which a datacenter that
/// has already joined may not need.
fn log_unusable_token(state: &State, reason: &str) {
    if state.cluster().primary().is_none() || state.is_joining_primary() || state.recovery().is_reattaching() {
        ignore_token(reason);
    } else {
        ignore_token(&format!("this datacenter has already joined, and needs a token only to reattach ({reason})"));
    }
}

fn ignore_token(reason: &str) -> Phase {
    tracing::warn!(reason, "the federation token (--join-primary) has no effect");
    Phase::Finished
}

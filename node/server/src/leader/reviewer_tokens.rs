//! Reseals Kubernetes reviewer tokens to the current set of servers, so that a new server can use them and a removed
//! server cannot decrypt them. The task also reports token files that are no longer being renewed.

use std::sync::Arc;

use carrack_authority::{Command, WatchKey, login::AuthMethod, plan::renew::RECHECK_INTERVAL};
use carrack_integrations::auth::kubernetes::{KUBERNETES, Kubernetes, settings::Settings};
use carrack_ports::error_chain::format_chain;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose};

/// The name of this task in `status`.
pub const NAME: &str = "maintain Kubernetes token reviewer JWTs";

/// The leader task that keeps every reviewer token sealed to exactly the current servers and recovery recipients.
pub struct ReviewerTokensTask {
    pub replica: Replica,
    pub kubernetes: Arc<Kubernetes>,
}

impl Task for ReviewerTokensTask {
    fn name(&self) -> &'static str {
        NAME
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster, WatchKey::Members, WatchKey::Policies]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let recipients = observed.state.cluster().reviewer_token_recipients();
            let methods = observed.state.access().logins().methods().filter(|method| method.kind == KUBERNETES);

            let mut failures = ItemFailures::default();
            for method in methods {
                let result = self.maintain(method, &recipients).await;
                if failures.check(format!("auth method `{}`", method.name), result) == Some(Step::Acted) {
                    return Ok(Step::Acted);
                }
            }
            failures.into_result(Step::Idle(RECHECK_INTERVAL))
        }
        .boxed()
    }
}

impl ReviewerTokensTask {
    async fn maintain(&self, method: &AuthMethod, recipients: &[String]) -> Result<Step, StepError> {
        let settings = Settings::from_stored(&method.config)?;
        settings.check_token_file(self.replica.cluster_time()).await?;

        let Some(method) = self.resealed(method, settings, recipients)? else {
            return Ok(Step::Idle(RECHECK_INTERVAL));
        };
        propose(&self.replica, Command::PutAuthMethod { expected: method.modified, method: Box::new(method) }).await?;
        Ok(Step::Acted)
    }

    /// Returns the auth method with its token sealed to `recipients`, or `None` if no resealing is needed.
    fn resealed(
        &self,
        method: &AuthMethod,
        settings: Settings,
        recipients: &[String],
    ) -> Result<Option<AuthMethod>, StepError> {
        if settings.token.as_ref().is_none_or(|sealed| sealed.is_for(recipients)) {
            return Ok(None);
        }

        let unusable = |reason: String| format!("ServiceAccountJWT cannot be used: {reason}");
        let token = self
            .kubernetes
            .unseal_reviewer_token(&method.name, &settings)
            .map_err(|error| unusable(error.to_string()))?;
        let token = token.ok_or("the Kubernetes auth method's settings contain no token reviewer JWT")?;

        let sealed =
            self.kubernetes.seal(&token, recipients.to_vec()).map_err(|error| unusable(format_chain(&error)))?;
        let config = serde_json::to_string(&Settings { token: Some(sealed), ..settings })?;
        Ok(Some(AuthMethod { config, ..method.clone() }))
    }
}

//! Reseals Kubernetes reviewer tokens and OIDC client secrets to the current set of servers, so that a new server can
//! use them and a removed server cannot decrypt them. The task also reports token files that are no longer being renewed.

use std::sync::Arc;

use carrack_authority::{Command, State, WatchKey, access::login::AuthMethod, plan::renew::RECHECK_INTERVAL};
use carrack_integrations::auth::kubernetes::{KUBERNETES, settings::Settings};
use carrack_keys::server_keys::MethodSecrets;
use carrack_ports::error_chain::format_chain;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::{
    reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose},
    service::login::{auth_methods::is_stranded, method_secret::MethodSecret},
};

/// The name of this task in `status`.
pub const NAME: &str = "maintain Kubernetes token reviewer JWTs";

/// The leader task that keeps every auth method's secret sealed to exactly the current servers and recovery recipients.
pub struct ReviewerTokensTask {
    pub replica: Replica,
    pub keys: MethodSecrets,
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
            let mut failures = ItemFailures::default();
            for method in observed.state.access().logins().methods() {
                let result = self.maintain(method, &observed.state).await;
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
    async fn maintain(&self, method: &AuthMethod, state: &State) -> Result<Step, StepError> {
        if method.kind == KUBERNETES {
            Settings::from_stored(&method.config)?.check_token_file(self.replica.cluster_time()).await?;
        }

        let Some(method) = self.resealed(method, state)? else {
            return Ok(Step::Idle(RECHECK_INTERVAL));
        };
        propose(&self.replica, Command::PutAuthMethod { expected: method.modified, method: Box::new(method) }).await?;
        Ok(Step::Acted)
    }

    /// Returns the auth method with its secret sealed to the current recipients, or `None` if no resealing is needed.
    fn resealed(&self, method: &AuthMethod, state: &State) -> Result<Option<AuthMethod>, StepError> {
        let recipients = state.cluster().reviewer_token_recipients();
        let outdated = MethodSecret::from_method(method).filter(|secret| !secret.sealed.is_for(&recipients));
        let Some(secret) = outdated else { return Ok(None) };

        let unusable = |reason: &str| format!("{} cannot be used: {reason}", secret.setting());
        if is_stranded(method, state) {
            let reason = "a former primary cannot reseal the secret of an auth method for global tokens; delete the \
                auth method in this datacenter";
            return Err(unusable(reason).into());
        }

        let plaintext = secret.unseal(&self.keys).ok_or_else(|| {
            unusable("it is not encrypted to the leader's key; update the auth method with that setting again")
        })?;
        let sealed = self.keys.seal_text(&plaintext, recipients).map_err(|error| unusable(&format_chain(&error)))?;
        Ok(Some(secret.method_with(sealed)?))
    }
}

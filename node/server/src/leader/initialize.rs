//! Generates, seals, publishes and activates the first root of the mesh CA. A failure never blocks leadership; it is
//! reported in `status`.

use std::sync::Arc;

use carrack_authority::{
    Command, State, WatchKey,
    plan::{
        initialize::{InitializeStep, plan},
        renew::RECHECK_INTERVAL,
    },
    roots::root::Ca,
};
use carrack_base::log;
use carrack_integrations::provider::{Providers, RootRequest, builtin::BUILTIN};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::reconciler::{Step, StepError, Task, TaskScope, propose};

/// The name of this task in `status`.
pub const INITIALIZE: &str = "initialize the CA";

/// The leader task that initializes the mesh CA.
pub struct InitializeTask {
    pub replica: Replica,
    pub providers: Providers,
}

impl Task for InitializeTask {
    fn name(&self) -> &'static str {
        INITIALIZE
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Mesh), WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            match plan(&observed.state) {
                None => Ok(Step::Idle(RECHECK_INTERVAL)),
                Some(InitializeStep::GenerateRoot) => self.create_root(&observed.state).await,
                Some(InitializeStep::Activate { root, expected }) => {
                    let command = Command::ActivateRoot { ca: Ca::Mesh, root, expected, expected_active: None };
                    propose(&self.replica, command).await?;
                    log::info!(%root, "the mesh CA now has an active root");
                    Ok(Step::Acted)
                }
            }
        }
        .boxed()
    }
}

impl InitializeTask {
    async fn create_root(&self, state: &State) -> Result<Step, StepError> {
        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
        let request = RootRequest::new(state, cluster, self.replica.cluster_time(), "first");
        let root = self.providers.by_name(state, BUILTIN)?.create_root(request).await?;
        propose(&self.replica, Command::PublishRoot { ca: Ca::Mesh, root }).await?;
        Ok(Step::Acted)
    }
}

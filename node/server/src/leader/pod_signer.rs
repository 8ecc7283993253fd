//! Runs the signers of Kubernetes pod certificates on the leader. Pending requests are stored only in Kubernetes, so a
//! new leader finds them by listing.

mod bundle;
mod decision;
mod queue;

use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};

use carrack_authority::{
    WatchKey,
    access::login::{AuthMethod, KUBERNETES},
    backoff::Backoff,
    id::Revision,
    spiffe::Name,
};
use carrack_base::log;
use carrack_integrations::auth::kubernetes::{settings::Settings, signer::SignerClient};
use carrack_raft::{AppliedState, Leadership};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    context::ServerContext,
    status::{StatusContext, reports::workers::WorkerProblem},
};

const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for a state change. It bounds the time until an edited or deleted ClusterTrustBundle is repaired.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The signer of one revision of an auth method.
struct PodSigner {
    context: Arc<ServerContext>,
    method: Arc<AuthMethod>,
    client: SignerClient,
}

/// Runs the signers whenever this server is the leader, until it stops.
pub async fn run(context: Arc<ServerContext>) {
    let mut stopped = context.stopped.clone();
    let mut leadership = context.replica.subscribe();

    let lead = async {
        while leadership.wait_for(Leadership::is_ready_leader).await.is_ok() {
            tokio::select! {
                biased;
                _ = leadership.wait_for(|status| !status.is_ready_leader()) => {}
                () = supervise(&context) => {}
            }
        }
    };

    tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => {}
        () = lead => {}
    }
}

/// Keeps one task running for the current revision of each auth method. Dropping a `JoinSet` cancels its task.
async fn supervise(context: &Arc<ServerContext>) {
    let mut running = BTreeMap::<(Name, Revision), JoinSet<()>>::new();
    loop {
        let applied = context.replica.state();
        let methods = applied.state.access().logins().methods().filter(|method| method.kind == KUBERNETES);
        running = methods
            .map(|method| {
                let key = (method.name.clone(), method.modified);
                let task = running
                    .remove(&key)
                    .unwrap_or_else(|| JoinSet::from_iter([serve(context.clone(), method.clone())]));
                (key, task)
            })
            .collect();

        wait_for_change(context, applied, WatchKey::Policies).await;
    }
}

async fn wait_for_change(context: &ServerContext, observed: Arc<AppliedState>, key: WatchKey) {
    let revision = observed.state.modified(&key);
    drop(observed);
    if context.replica.wait_for(key, revision, Instant::now() + RESYNC_INTERVAL).await.is_err() {
        // The limit on watchers is reached.
        sleep(POLL_INTERVAL).await;
    }
}

async fn serve(context: Arc<ServerContext>, method: Arc<AuthMethod>) {
    let settings = match Settings::from_stored(&method.config) {
        Ok(settings) => settings,
        Err(error) => {
            log::warn!(
                method = method.name.as_str(),
                error = error.to_string(),
                "cannot start the signer of an auth method"
            );
            return;
        }
    };
    let Some(signer) = settings.signer.clone() else { return bundle::unregister(&context, &method).await };

    let client =
        SignerClient { kubernetes: context.login.kubernetes.clone(), method: method.name.clone(), settings, signer };
    let signer = PodSigner { context, method, client };
    tokio::join!(signer.publish_bundles(), signer.serve_requests());
}

/// Reports the error of one of a signer's loops in `carrack status` and in the log.
struct ErrorReporter {
    method: Name,
    problem: Arc<WorkerProblem>,
}

impl ErrorReporter {
    fn new(status: &StatusContext, method: &AuthMethod) -> Self {
        Self { method: method.name.clone(), problem: status.reports.pod_signers.register() }
    }

    fn set(&self, error: impl Display) {
        let problem = format!("the pod certificate signer of the auth method `{}` is failing: {error}", self.method);
        if self.problem.replace(Some(problem.clone())).as_ref() != Some(&problem) {
            log::warn!("{problem}");
        }
    }

    fn clear(&self) {
        self.problem.replace(None);
    }
}

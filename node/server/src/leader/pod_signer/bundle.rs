//! Keeps a signer's ClusterTrustBundle current, and records its roots in the replicated state for the rotation.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, WatchKey,
    access::login::{AuthMethod, PodBundle},
    id::KeyId,
    roots::root::Ca,
    x509::pem,
};
use tokio::time::{Instant, sleep};

use super::{ErrorReporter, POLL_INTERVAL, PodSigner, READ_TIMEOUT, RETRY, wait_for_change};
use crate::{
    context::ServerContext,
    reconciler::{StepError, propose},
};

impl PodSigner {
    pub(super) async fn publish_bundles(&self) {
        let reporter = ErrorReporter::new(&self.context.status, &self.method);
        let mut backoff = RETRY;

        loop {
            let observed = self.context.replica.state();
            if let Err(error) = self.publish_bundle().await {
                reporter.set(error);
                sleep(backoff.next_delay()).await;
            } else {
                reporter.clear();
                backoff.reset();
                wait_for_change(&self.context, observed, WatchKey::Roots(Ca::Mesh)).await;
            }
        }
    }

    async fn publish_bundle(&self) -> Result<(), StepError> {
        // A deposed leader must not overwrite its successor's bundle with stale roots.
        let applied = self.context.replica.read_linearizable(Instant::now() + READ_TIMEOUT).await?;
        if applied.state.access().pod_bundle(&self.method.name).is_none() {
            // From now on, rotations wait for this bundle.
            record(&self.context, &self.method, Some(BTreeSet::new())).await?;
        }

        let roots = applied.state.roots().mesh().bundle();
        if roots.is_empty() || self.context.hold_reason(&applied.state).is_some() {
            return Ok(());
        }

        self.client
            .publish_bundle(&pem::encode_certificates(roots.iter().map(|root| &root.material.certificate)))
            .await?;
        record(&self.context, &self.method, Some(roots.iter().map(|root| root.material.id).collect())).await
    }
}

/// Stops rotations from waiting for an auth method whose signer was removed.
pub(super) async fn unregister(context: &ServerContext, method: &AuthMethod) {
    let reporter = ErrorReporter::new(&context.status, method);
    while let Err(error) = record(context, method, None).await {
        reporter.set(error);
        sleep(POLL_INTERVAL).await;
    }
}

async fn record(context: &ServerContext, method: &AuthMethod, roots: Option<BTreeSet<KeyId>>) -> Result<(), StepError> {
    if context.replica.state().state.access().pod_bundle(&method.name) != roots.as_ref() {
        let bundle = PodBundle { method: method.name.clone(), expected: method.modified, roots };
        propose(&context.replica, Command::RecordPodBundle(bundle)).await?;
    }
    Ok(())
}

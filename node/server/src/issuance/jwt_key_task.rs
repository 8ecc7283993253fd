//! Publishes this server's JWT key at startup, and each later key ahead of its use, so that verifiers have a key before
//! it is used for signing.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use carrack_authority::{WatchKey, backoff::Backoff, plan::renew::RECHECK_INTERVAL};
use carrack_base::log;
use carrack_ports::error_chain::format_chain;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope},
};

/// The first delay after a failure. It doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The number of consecutive failures before a warning is logged. A few failures are expected at startup, while the
/// datacenter has no leader.
const FAILURES_BEFORE_WARNING: u32 = 5;

/// The task that publishes JWT keys when they are due.
///
/// A failure is logged but not reported as a problem in `carrack status`. Many datacenters never sign a JWT-SVID, and a
/// failed request returns its own error.
pub struct JwtKeyTask {
    context: Arc<ServerContext>,
    consecutive_failures: AtomicU32,
}

impl JwtKeyTask {
    /// Creates the task for the server of `context`.
    pub const fn new(context: Arc<ServerContext>) -> Self {
        Self { context, consecutive_failures: AtomicU32::new(0) }
    }
}

impl Task for JwtKeyTask {
    fn name(&self) -> &'static str {
        "publish the JWT key"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::JwtKeys, WatchKey::Cluster, WatchKey::Members, WatchKey::Issuers]
    }

    fn step(&self, _observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let Err(error) = self.context.issuance.jwt_svids.keys.publish_if_due().await else {
                self.consecutive_failures.store(0, Ordering::Relaxed);
                return Ok(Step::Idle(RECHECK_INTERVAL));
            };

            let earlier_failures = self.consecutive_failures.fetch_add(1, Ordering::Relaxed);
            let error = format_chain(&*error);
            if earlier_failures == FAILURES_BEFORE_WARNING {
                log::warn!(%error, "cannot publish this server's next JWT key; retrying in the background");
            } else {
                log::debug!(%error, "cannot publish this server's next JWT key");
            }
            Ok(Step::Idle(Backoff::new(RETRY_MIN, RETRY_MAX).delay_after(earlier_failures)))
        }
        .boxed()
    }
}

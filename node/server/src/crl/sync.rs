//! The task on a secondary's leader that exchanges CRLs and CRL reports with the primary.

use super::SYNC_TASK_NAME;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    State, WatchKey, federation::Datacenter, plan::renew::RECHECK_INTERVAL, revocation::crl::sync::INVENTORY_KEYS,
};
use carrack_base::grpc_client::call_with_timeout;
use carrack_proto::{
    convert::crl::{inventory_from_wire, inventory_to_wire, item_from_wire, item_to_wire},
    wan::{FetchCrlsRequest, UploadCrlRequest},
};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::time::{Instant, sleep_until};

use super::commit;
use crate::{
    context::ServerContext,
    reconciler::{ItemFailures, PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope, wait_for_change},
};

/// How long the primary holds a request for which it has nothing new.
pub const FETCH_WAIT: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum interval between exchanges. With [`UPLOADS_MAX`], it keeps this datacenter within the primary's quota.
const EXCHANGE_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of items that one exchange uploads.
const UPLOADS_MAX: usize = 8;

pub(super) struct SyncTask {
    context: Arc<ServerContext>,
    /// The local and the primary's inventory revision in the last exchange that had nothing to upload.
    synced: [AtomicU64; 2],
}

impl Task for SyncTask {
    fn name(&self) -> &'static str {
        SYNC_TASK_NAME
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &INVENTORY_KEYS
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let Some(primary) =
                observed.state.cluster().primary().and_then(|name| observed.state.federation().datacenter(name))
            else {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            };

            let next_at = Instant::now() + EXCHANGE_INTERVAL;
            self.exchange(&observed, primary).await?;
            sleep_until(next_at).await;
            Ok(Step::Acted)
        }
        .boxed()
    }
}

impl SyncTask {
    pub(super) fn new(context: Arc<ServerContext>) -> Self {
        Self { context, synced: Default::default() }
    }

    async fn exchange(&self, observed: &AppliedState, primary: &Datacenter) -> Result<(), StepError> {
        let state = &observed.state;
        let wan = &self.context.federation.wan;
        let [local_revision, primary_revision] =
            self.synced.each_ref().map(|revision| revision.swap(0, Ordering::Relaxed));
        let revision = if local_revision == state.crl_inventory_revision().0 { primary_revision } else { 0 };

        let server = wan.connect_primary(primary).await?;
        let request = FetchCrlsRequest { inventory: inventory_to_wire(&state.crl_inventory())?, revision };
        let fetch =
            call_with_timeout(FETCH_TIMEOUT, request, |request| async { server.wan().fetch_crls(request).await });
        let response = tokio::select! {
            response = fetch => response.map_err(|status| wan.handle_failure(&server, &status))?,
            // A local change ends only a request that may be waiting, so frequent changes cannot starve the exchange.
            () = wait_for_change(self, &self.context.replica, observed, RECHECK_INTERVAL), if revision > 0 => return Ok(()),
        };

        let mut failures = ItemFailures::default();
        for stored in join_all(response.items.iter().map(|item| self.store(state, item))).await {
            failures.check("a download", stored);
        }

        let uploads = state.crl_items_for(&inventory_from_wire(&response.inventory)?);
        let sent = uploads.iter().take(UPLOADS_MAX).map(|item| async {
            let request = UploadCrlRequest { item: item_to_wire(item)? };
            let sent =
                call_with_timeout(PROPOSE_TIMEOUT, request, |request| async { server.wan().upload_crl(request).await });
            Ok(sent.await.map_err(|status| wan.handle_failure(&server, &status))?)
        });
        for sent in join_all(sent).await {
            failures.check("an upload", sent);
        }

        if uploads.is_empty() {
            self.synced[0].store(state.crl_inventory_revision().0, Ordering::Relaxed);
            self.synced[1].store(response.revision, Ordering::Relaxed);
        }
        failures.into_result(Step::Acted).map(drop)
    }

    async fn store(&self, state: &State, item: &[u8]) -> Result<(), StepError> {
        let Some(command) = item_from_wire(item)?.into_command(state)? else { return Ok(()) };
        commit(&self.context.replica, command).await
    }
}

//! Keeps servers that lose their disks from forming a second CA. One task creates the marker file. The other finds
//! members that such servers would not probe.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, ErrorKind},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use carrack_authority::{State, WatchKey, plan::renew::RECHECK_INTERVAL, roots::root::Ca, spiffe::Name};
use carrack_base::{file_worker, log, network::Network};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use super::formation_client::resolve;
use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope},
};

/// Interval between lookups of the formation addresses, whose DNS records can change.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// The task that creates the marker file once the CA exists. It does so once, so that an operator can delete the file.
pub struct MarkerTask {
    pub path: PathBuf,
    pub is_done: AtomicBool,
}

impl Task for MarkerTask {
    fn name(&self) -> &'static str {
        "create the bootstrap marker file"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Mesh)]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            if self.is_done.load(Ordering::Relaxed) || observed.state.roots().mesh().active().is_none() {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            }

            let path = self.path.display();
            match file_worker::run(&self.path, create_marker).await {
                Ok(()) => {}
                // Another program may provide the file, as Kubernetes does for the Helm chart.
                Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => {
                    log::warn!(%path, %error, "cannot create the bootstrap marker file; create it by other means");
                }
                Err(error) => return Err(format!("cannot create {path}: {error}").into()),
            }

            self.is_done.store(true, Ordering::Relaxed);
            Ok(Step::Idle(RECHECK_INTERVAL))
        }
        .boxed()
    }
}

fn create_marker(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }

    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::create_dir_all(directory)?;
    File::options().append(true).create(true).open(path)?.sync_all()?;
    File::open(directory)?.sync_all()
}

/// The task that finds the members that `server_address` omits, after the datacenter has grown.
pub struct UnlistedMembersTask {
    pub context: Arc<ServerContext>,
    pub network: Arc<dyn Network>,
    pub listen: SocketAddr,
    /// The value of `bootstrap_expect`.
    pub expected: usize,
}

impl UnlistedMembersTask {
    /// Returns `None` if the listed servers cannot form a datacenter without finding a surviving member.
    async fn find(&self, state: &State) -> Option<Vec<Name>> {
        let members = state.cluster().members().count();
        if members <= self.expected {
            return None;
        }

        let mut listed = BTreeSet::new();
        for name in &self.context.cluster.peer_discovery.configured {
            // A formation waits while a name does not resolve.
            listed.extend(resolve(&*self.network, self.listen, name).await.ok()?);
        }

        // The list may omit the server that uses it. Counting first tolerates members that have several addresses.
        let omits_self = listed.len() + 1 == self.expected;
        if !(self.expected..members).contains(&(listed.len() + usize::from(omits_self))) {
            return None;
        }

        let mut unlisted = Vec::new();
        for member in
            state.cluster().members().filter(|member| !omits_self || member.node != self.context.identity.node)
        {
            let addresses = resolve(&*self.network, self.listen, &member.addresses.grpc).await;
            if !addresses.is_ok_and(|addresses| addresses.iter().any(|address| listed.contains(address))) {
                unlisted.push(member.name.clone());
            }
        }
        Some(unlisted)
    }
}

impl Task for UnlistedMembersTask {
    fn name(&self) -> &'static str {
        "check the formation addresses"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let unlisted = self.find(&observed.state).await.unwrap_or_default();
            *self.context.status.reports.unlisted_members.lock() = unlisted;
            Ok(Step::Idle(LOOKUP_INTERVAL))
        }
        .boxed()
    }
}

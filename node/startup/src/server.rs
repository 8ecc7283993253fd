//! The handle of a running server, and its shutdown sequence.

use std::{sync::Arc, time::Duration};

use carrack_authority::time::format_short_duration;
use carrack_base::{config::Config, data_directory::DataDirectory, log};
use carrack_server::{ServerPorts, context::ServerContext, keys::Keyring};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet};

use super::{
    start::{self, StartMode},
    start_error::StartError,
};

/// How long a stopping server waits for its tasks to finish.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping server waits for Raft connections to close after the replica has shut down.
const RAFT_LISTENER_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of a starting server that is not waiting for its peers.
pub(super) const OPENING: &str = "opening the data directory and connecting to the datacenter";

/// A running server.
pub struct Server {
    pub(super) context: Arc<ServerContext>,
    pub(super) keys: Keyring,
    pub(super) config: Config,
    pub(super) stop: StopSignals,
    pub(super) tasks: Mutex<ServerTasks>,
    /// Keeps the data directory locked while the server runs.
    pub(super) _data: Arc<DataDirectory>,
}

/// The shutdown signals of a server's tasks. The Raft listener stops last.
pub(super) struct StopSignals {
    pub(super) all_but_raft: watch::Sender<bool>,
    pub(super) raft_port: watch::Sender<bool>,
}

/// The running tasks of a server.
#[derive(Default)]
pub(super) struct ServerTasks {
    pub(super) all_but_raft: JoinSet<()>,
    pub(super) raft_port: JoinSet<()>,
}

impl Server {
    /// Starts a server, and returns once it is listening. The server issues certificates as soon as the datacenter has
    /// a leader and the server has an issuer.
    ///
    /// The future is boxed because an `async fn` is compiled, with everything that it calls, in each crate that awaits
    /// it.
    pub fn start(config: Config, start: StartMode, ports: ServerPorts) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with_progress(config, start, ports).0
    }

    /// Like [`Self::start`]. The receiver changes whenever the server begins to wait for its peers for another reason.
    pub fn start_with_progress(
        config: Config,
        start: StartMode,
        ports: ServerPorts,
    ) -> (BoxFuture<'static, Result<Self, StartError>>, watch::Receiver<String>) {
        let (progress, receiver) = watch::channel(OPENING.to_owned());
        (Box::pin(start::start(config, start, ports, progress)), receiver)
    }

    /// Returns the state that the server's API handlers share.
    pub fn context(&self) -> &Arc<ServerContext> {
        &self.context
    }

    /// Returns the server's keys, with which tests act as an attacker who has stolen them.
    pub fn keys(&self) -> &Keyring {
        &self.keys
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Stops accepting clients, lets in-flight requests finish while Raft can still commit them, and closes the store
    /// cleanly.
    pub async fn stop(self) {
        let ServerTasks { all_but_raft, raft_port } = std::mem::take(&mut *self.tasks.lock());

        self.stop.all_but_raft.send_replace(true);
        join_or_abort("some tasks", all_but_raft, STOP_TIMEOUT).await;

        self.stop.raft_port.send_replace(true);
        // Shut down the replica first, because the peers' replication streams stay open until then.
        self.context.replica.shutdown().await;
        if let Some(audit) = &self.context.audit {
            audit.close(self.context.replica.cluster_time()).await;
        }
        join_or_abort("the connections of the Raft listener", raft_port, RAFT_LISTENER_STOP_TIMEOUT).await;
    }
}

async fn join_or_abort(description: &str, mut tasks: JoinSet<()>, timeout: Duration) {
    if tokio::time::timeout(timeout, async { while tasks.join_next().await.is_some() {} }).await.is_err() {
        log::warn!("{description} did not stop within {} and were aborted", format_short_duration(timeout));
        tasks.shutdown().await;
    }
}

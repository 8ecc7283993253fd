//! A running server, and how it stops.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::time::readable;
use carrack_base::{config::Config, data_directory::DataDirectory, log};
use carrack_daemon::server::{ServerPorts, context::Context};
use futures::future::BoxFuture;
use tokio::{sync::watch, task::JoinSet};

use super::{
    start::{self, Start},
    start_error::StartError,
};

/// How long the tasks of a stopping server may take to end.
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// How long the Raft port may take to end when nothing is behind it any more.
const RAFT_PORT_WITHIN: Duration = Duration::from_secs(2);

/// A running server.
pub struct Server {
    pub(super) context: Arc<Context>,
    pub(super) config: Config,
    pub(super) stop: Stop,
    pub(super) tasks: Mutex<Tasks>,
    /// Held for its lock.
    pub(super) _data: Arc<DataDirectory>,
}

/// Tells the tasks that they end.
pub(super) struct Stop {
    pub(super) all_but_raft: watch::Sender<bool>,
    pub(super) raft_port: watch::Sender<bool>,
}

/// What runs in a server.
#[derive(Default)]
pub(super) struct Tasks {
    pub(super) all_but_raft: JoinSet<()>,
    pub(super) raft_port: JoinSet<()>,
}

impl Server {
    /// Starts a server, and answers when it listens. It issues as soon as the datacenter has a leader and it has an issuer.
    /// Boxed, because an `async fn` is compiled in each crate that awaits it, with all that it starts.
    pub fn start(config: Config, start: Start, ports: ServerPorts) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(start::start(config, start, ports))
    }

    /// What its edges share.
    pub fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// Its configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Stops listening to clients, lets what is under way end with Raft still there to decide it, and closes the store cleanly.
    pub async fn stop(self) {
        let Tasks { all_but_raft, raft_port } =
            std::mem::take(&mut *self.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        self.stop.all_but_raft.send_replace(true);
        end("some tasks", all_but_raft, STOP_WITHIN).await;
        self.stop.raft_port.send_replace(true);
        // The other servers' streams of entries last as long as the replica does.
        self.context.replica.shutdown().await;
        end("the connections of the Raft port", raft_port, RAFT_PORT_WITHIN).await;
    }
}

async fn end(what: &str, mut tasks: JoinSet<()>, within: Duration) {
    if tokio::time::timeout(within, async { while tasks.join_next().await.is_some() {} }).await.is_err() {
        log::warn!("{what} did not end within {} and are cut off", readable(within));
        tasks.shutdown().await;
    }
}

//! Backups of a datacenter's replicated state: their file format, and how a server saves, schedules and restores them.
//!
//! Start at [`save`]. `file` encodes and signs the state, and `archive` wraps it in Consul's snapshot layout.
//! [`restore`] applies a backup to the running datacenter, and [`recover`] rebuilds a lost datacenter on a new server.

pub(crate) mod archive;
pub mod directory;
pub mod drill;
pub mod error;
pub mod file;
pub mod recover;
mod recovery_data;
pub mod restore;
pub mod schedule;
pub mod secrets;

use std::{sync::Arc, time::Duration};

use carrack_authority::State;
use carrack_ports::Workers;
use carrack_proto::stored::backup::BackupHead;
use tokio::{
    sync::{Semaphore, oneshot},
    time::timeout,
};

pub use self::archive::{ARCHIVE_BYTES_MAX, START_BYTES, may_be_archive};
use self::{error::BackupError, schedule::ScheduleStatus};
use crate::{context::ServerContext, keys::BackupSigner};

/// How long a backup or restore waits for the previous one on the same server.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// The backup state of one server.
pub struct Backups {
    workers: Arc<dyn Workers>,
    /// Allows one backup to be encoded or decoded at a time, because each holds a copy of the state in memory.
    permit: Arc<Semaphore>,
    pub schedule: ScheduleStatus,
}

impl Backups {
    pub fn new(workers: Arc<dyn Workers>) -> Self {
        Self { workers, permit: Arc::new(Semaphore::new(1)), schedule: ScheduleStatus::default() }
    }

    /// Runs the encoding or decoding of a backup on a worker thread, after any earlier one has finished.
    pub async fn exclusively<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let Ok(Ok(permit)) = timeout(QUEUE_TIMEOUT, self.permit.clone().acquire_owned()).await else {
            return Err(BackupError::Busy);
        };

        self.on_worker(move || {
            let _permit = permit;
            work()
        })
        .await
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let (done, result) = oneshot::channel();
        // The caller may have been cancelled, in which case the result is not needed.
        let work = async move { drop(done.send(work())) };
        self.workers.run("backup", Box::pin(work)).map_err(|error| BackupError::Save(error.into()))?;
        result.await.map_err(|_| BackupError::Save("the worker thread exited unexpectedly".into()))?
    }
}

/// Returns a signed backup of `state`, as the bytes of its file.
pub async fn save(context: &Arc<ServerContext>, signer: &BackupSigner, state: State) -> Result<Vec<u8>, BackupError> {
    let (Some(cluster), Some(root)) = (state.cluster().identity(), state.roots().server().active().cloned()) else {
        return Err(BackupError::Save("this server has not received the datacenter's state yet".into()));
    };

    let head = BackupHead {
        cluster: cluster.id,
        datacenter: cluster.datacenter.clone(),
        server: context.identity.name.clone(),
        index: state.index(),
        term: context.replica.status().leadership.term,
        taken_at: context.replica.cluster_time(),
        feature_level: state.cluster().feature_level(),
        signer: root.material.certificate.clone(),
    };

    let signer = signer.clone();
    context.backups.exclusively(move || signer.write(&head, &state, &root)).await
}

//! The file of starts: beside the high-water file, written whole at each change.

use std::{collections::BTreeMap, io};

use carrack_authority::id::NodeId;
use carrack_proto::stored::{
    self, Kind, Schema,
    v1::{self, ServerStart},
};
use tokio::sync::oneshot;

use crate::{
    high_water::rejoin,
    ports::{Files, Workers},
};

/// The file's name.
const NAME: &str = "starts";

/// The file of starts cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StartsError {
    /// It cannot be read.
    #[error("the file `{NAME}` cannot be read")]
    Read(#[source] io::Error),
    /// It cannot be written.
    #[error("the file `{NAME}` cannot be written")]
    Write(#[source] io::Error),
    /// It is not what was written.
    #[error("the file `{NAME}` is damaged: {}", rejoin(*node))]
    Damaged {
        /// The server.
        node: NodeId,
        /// What is wrong.
        source: stored::DecodeError,
    },
    /// A newer build wrote it, and reads it.
    #[error("the file `{NAME}` is of a newer build")]
    Newer(#[source] stored::DecodeError),
    /// It has no stored form.
    #[error("the file `{NAME}` cannot be encoded")]
    Encode(#[from] stored::EncodeError),
    /// The worker that writes it ended early.
    #[error("the worker of the file `{NAME}` ended early")]
    WorkerGone,
}

/// The content of the file for a new start.
pub(super) fn next(last: Option<v1::Starts>, id: u64) -> v1::Starts {
    match last {
        None => {
            let own = ServerStart { number: 1, id };
            v1::Starts { own, is_told: false, refusal: None, others: BTreeMap::new() }
        }
        // A copy that nobody answers never gets past the numbers of its server by being started again.
        Some(last) if !last.is_told => last,
        Some(last) => {
            let own = ServerStart { number: last.own.number + 1, id };
            v1::Starts { own, is_told: false, ..last }
        }
    }
}

pub(super) fn read(files: &dyn Files, node: NodeId) -> Result<Option<v1::Starts>, StartsError> {
    let Some(bytes) = files.read(NAME).map_err(StartsError::Read)? else { return Ok(None) };
    stored::decode(Kind::Starts, &bytes).map(Some).map_err(|source| match source {
        stored::DecodeError::UnknownSchema { .. } => StartsError::Newer(source),
        _ => StartsError::Damaged { node, source },
    })
}

pub(super) fn write(files: &dyn Files, content: &v1::Starts) -> Result<(), StartsError> {
    let bytes = stored::encode(Kind::Starts, Schema::FIRST, content)?;
    files.replace(NAME, &bytes).map_err(StartsError::Write)
}

pub(super) async fn on_worker<T: Send + 'static>(
    workers: &dyn Workers,
    work: impl FnOnce() -> Result<T, StartsError> + Send + 'static,
) -> Result<T, StartsError> {
    let (done, result) = oneshot::channel();
    // The caller may be gone; then nobody wants the result.
    let work = async move { drop(done.send(work())) };
    workers.run("raft-starts", Box::pin(work)).map_err(StartsError::Write)?;
    result.await.map_err(|_| StartsError::WorkerGone)?
}

//! The incarnations file (`starts`). It is stored next to the high-water file and rewritten in full on every change.

use std::{collections::BTreeMap, io};

use carrack_authority::id::NodeId;
use carrack_ports::{Files, Workers};
use carrack_proto::stored::{
    self, Kind, Schema,
    v1::{self, Incarnation},
};
use tokio::sync::oneshot;

use crate::high_water::rejoin_instructions;

const NAME: &str = "starts";

/// An error from reading or writing the incarnations file.
#[derive(Debug, thiserror::Error)]
pub enum IncarnationsFileError {
    #[error("the incarnations file `{NAME}` cannot be read")]
    Read(#[source] io::Error),
    #[error("the incarnations file `{NAME}` cannot be written")]
    Write(#[source] io::Error),
    /// The file is corrupt.
    #[error("this server's incarnations file `{NAME}` is damaged: {}", rejoin_instructions(*node))]
    Damaged { node: NodeId, source: stored::DecodeError },
    /// The file was written by a newer build, which can still read it.
    #[error("the incarnations file `{NAME}` was written by a newer version of carrack")]
    NewerSchema(#[source] stored::DecodeError),
    #[error("the incarnations file `{NAME}` cannot be encoded")]
    Encode(#[from] stored::EncodeError),
    /// The worker thread exited without returning a result.
    #[error("the worker thread that writes the incarnations file `{NAME}` exited unexpectedly")]
    WorkerGone,
}

/// Returns the content of the incarnations file for this startup, given its content `last` from the previous run.
pub(super) fn next_incarnation(last: Option<v1::StoredIncarnations>, id: u64) -> v1::StoredIncarnations {
    match last {
        None => {
            let own = Incarnation { number: 1, id };
            v1::StoredIncarnations { own, is_announced: false, refusal: None, others: BTreeMap::new() }
        }
        // Reuse an incarnation that no peer has recorded. Otherwise a stale copy could overtake the original server's
        // incarnation number just by restarting.
        Some(last) if !last.is_announced => last,
        Some(last) => {
            let own = Incarnation { number: last.own.number + 1, id };
            v1::StoredIncarnations { own, is_announced: false, ..last }
        }
    }
}

pub(super) fn read(files: &dyn Files, node: NodeId) -> Result<Option<v1::StoredIncarnations>, IncarnationsFileError> {
    let Some(bytes) = files.read(NAME).map_err(IncarnationsFileError::Read)? else { return Ok(None) };
    stored::decode(Kind::Incarnations, &bytes).map(Some).map_err(|source| match source {
        stored::DecodeError::UnknownSchema { .. } => IncarnationsFileError::NewerSchema(source),
        _ => IncarnationsFileError::Damaged { node, source },
    })
}

pub(super) fn write(files: &dyn Files, content: &v1::StoredIncarnations) -> Result<(), IncarnationsFileError> {
    let bytes = stored::encode(Kind::Incarnations, Schema::FIRST, content)?;
    files.replace(NAME, &bytes).map_err(IncarnationsFileError::Write)
}

pub(super) async fn on_worker<T: Send + 'static>(
    workers: &dyn Workers,
    work: impl FnOnce() -> Result<T, IncarnationsFileError> + Send + 'static,
) -> Result<T, IncarnationsFileError> {
    let (done, result) = oneshot::channel();
    // The caller may have been cancelled, in which case the result is not needed.
    let work = async move { drop(done.send(work())) };
    workers.run("raft-starts", Box::pin(work)).map_err(IncarnationsFileError::Write)?;
    result.await.map_err(|_| IncarnationsFileError::WorkerGone)?
}

//! Turns the bytes of a snapshot into a verified state, on several workers.
//!
//! One worker decodes the records while another stores them. Further workers then verify the hash chain and build the
//! indexes. The result and the reported error do not depend on how the workers are scheduled.

use std::io;

use carrack_authority::state::{InvalidSnapshot, State, StateBuilder, StateRecord};
use carrack_ports::Workers;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc;

use super::{CHUNKS_QUEUED_MAX, SnapshotError, file::Reader, on_worker};
use crate::type_config::SnapshotMeta;

/// Maximum number of concurrent restore jobs. Building an index temporarily takes 24 bytes per certificate.
const CONCURRENT_JOBS_MAX: usize = 4;

/// A snapshot that has passed every check.
#[derive(Debug)]
pub(super) struct LoadedSnapshot {
    pub(super) meta: SnapshotMeta,
    pub(super) state: State,
    pub(super) bytes: u64,
}

/// Loads a snapshot from its chunks. It must run on a worker, because it decodes the records itself.
pub(super) async fn load_chunks(
    workers: &dyn Workers,
    chunks: impl Stream<Item = io::Result<Vec<u8>>>,
) -> Result<LoadedSnapshot, SnapshotError> {
    let (records, queue) = mpsc::channel(CHUNKS_QUEUED_MAX);
    let (stored, decoded) = futures::join!(on_worker(workers, store_records(queue)), decode_records(chunks, records));

    // An invalid record precedes the place where decoding stopped, so it is the first error in the file.
    let mut builder = stored?.map_err(SnapshotError::Records)?;
    let reader = decoded?;
    let bytes = reader.bytes();
    let meta = reader.finish()?;

    let jobs = stream::iter(builder.jobs()).map(|job| on_worker(workers, async move { job.run() }));
    let results = jobs.buffered(CONCURRENT_JOBS_MAX).try_collect().await?;
    let state = builder.finish(results).map_err(SnapshotError::Records)?;
    Ok(LoadedSnapshot { meta, state, bytes })
}

async fn decode_records(
    chunks: impl Stream<Item = io::Result<Vec<u8>>>,
    records: mpsc::Sender<Vec<StateRecord>>,
) -> Result<Reader, SnapshotError> {
    let mut chunks = std::pin::pin!(chunks);
    let mut reader = Reader::default();

    while let Some(chunk) = chunks.try_next().await.map_err(SnapshotError::Io)? {
        let pushed = reader.push_chunk(&chunk);

        // The queue closes after an invalid record, which `store_records` reports.
        if records.send(reader.take_records()).await.is_err() {
            break;
        }
        pushed?;
    }
    Ok(reader)
}

async fn store_records(mut queue: mpsc::Receiver<Vec<StateRecord>>) -> Result<StateBuilder, InvalidSnapshot> {
    let mut builder = StateBuilder::default();
    while let Some(records) = queue.recv().await {
        records.into_iter().try_for_each(|record| builder.push(record))?;
    }
    Ok(builder)
}

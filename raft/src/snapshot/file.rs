//! The snapshot file format: a header envelope, envelopes with state records, and a trailer envelope with the record
//! count and a checksum of all preceding bytes.
//!
//! The reader accepts chunks of any size. Its records are verified only when it has reached the trailer.

use std::io::Write;

use carrack_authority::{
    id::FeatureLevel,
    state::{InvalidSnapshot, State, StateRecord},
};
use carrack_ports::NewFile;
use carrack_proto::stored::{
    self, DecodeError, EncodeError, HEADER_BYTES, Kind, Schema,
    v1::{SnapshotEnd, SnapshotHead},
};

use crate::type_config::{
    SnapshotMeta, StoredMembership, log_id_from_stored, log_id_to_stored, membership_from_stored, membership_to_stored,
};

/// Size of the chunks in which snapshots are read, sent and written.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of records in one envelope.
const RECORDS_PER_ENVELOPE: usize = 128;
/// Maximum bytes of records in one envelope, unless it has only one record. This keeps envelopes below their size
/// limit, given that a policy can take 170 KiB and a token 512 KiB.
const RECORDS_BYTES_PER_ENVELOPE: usize = 256 << 10;
/// Maximum number of records read from a snapshot, so that a corrupt or malicious file cannot exhaust memory. It
/// exceeds the sum of all table limits.
pub const RECORDS_MAX: u64 = 16 << 20;

/// Maximum snapshot size. The whole snapshot is loaded into memory, so a corrupt or malicious file could otherwise
/// exhaust it.
const BYTES_MAX: u64 = 64 << 30;

/// An error from writing, reading or receiving a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("a snapshot file cannot be read or written")]
    Io(#[source] std::io::Error),
    /// The newest snapshot cannot be loaded.
    #[error("the snapshot {name} is damaged")]
    File {
        /// The snapshot's file name.
        name: String,
        source: Box<SnapshotError>,
    },
    /// An envelope in the snapshot is corrupt.
    #[error("the snapshot is damaged after {bytes} bytes")]
    Damaged {
        /// Number of valid bytes before the corrupt envelope.
        bytes: u64,
        source: DecodeError,
    },
    #[error("a snapshot record cannot be encoded")]
    Encode(#[from] EncodeError),
    /// The file ends before its trailer.
    #[error("the snapshot is truncated: it ends after {records} records, without a trailer")]
    Truncated {
        /// Number of records read.
        records: u64,
    },
    /// The snapshot contains no data.
    #[error("the snapshot is empty")]
    Empty,
    /// The file continues after its trailer.
    #[error("the snapshot has unexpected data after its trailer")]
    Trailing,
    /// The record count or the checksum differs from the trailer.
    #[error("the snapshot's trailer declares {} records and checksum {}, but its content has {} records and checksum {}", .expected.records, .expected.checksum, .found.records, .found.checksum)]
    TrailerMismatch {
        /// The values in the trailer.
        expected: SnapshotEnd,
        /// The values computed from the content.
        found: SnapshotEnd,
    },
    /// The snapshot exceeds the limit on the number of records.
    #[error("the snapshot has more than {RECORDS_MAX} records")]
    TooManyRecords,
    /// The snapshot exceeds the size limit.
    #[error("the snapshot has more than {BYTES_MAX} bytes")]
    TooLarge,
    /// The snapshot contains an invalid membership.
    #[error("the membership in the snapshot is invalid: {0}")]
    Membership(String),
    /// The records do not form a valid state.
    #[error("the records in the snapshot do not form a valid state")]
    Records(#[source] InvalidSnapshot),
    /// The file's metadata differs from the metadata that the leader sent.
    #[error("the received snapshot does not match the metadata that the leader sent")]
    MetadataMismatch,
    /// The log was purged beyond the newest snapshot, which leaves a gap.
    #[error(
        "this server's Raft log was purged up to entry {purged}, {}: a snapshot is missing",
        .snapshot.map_or_else(|| "but there is no snapshot".into(), |index| format!("but the newest snapshot ends at entry {index}"))
    )]
    Missing {
        /// Index of the last entry purged from the log.
        purged: u64,
        /// Index of the last entry in the newest snapshot.
        snapshot: Option<u64>,
    },
    /// The worker thread exited without returning a result.
    #[error("the snapshot worker thread exited unexpectedly")]
    WorkerGone,
}

impl SnapshotError {
    /// Returns `true` if the snapshot is permanently unreadable. I/O errors do not count because the disk may recover,
    /// and neither does data that a newer build can read.
    pub(crate) fn is_permanent_loss(&self) -> bool {
        match self {
            Self::File { source, .. } => source.is_permanent_loss(),
            Self::Io(_) | Self::WorkerGone => false,
            _ => !self.is_from_newer_build(),
        }
    }

    /// Returns `true` if a newer build wrote the snapshot. This build must then stop, because it cannot continue
    /// without the snapshot.
    pub(crate) fn is_from_newer_build(&self) -> bool {
        matches!(self, Self::Damaged { source: DecodeError::UnknownSchema { .. }, .. })
    }
}

/// Passes the records of `state` to `write`, in batches that each fit into one envelope.
pub fn write_in_batches<E: From<EncodeError>>(
    state: &State,
    mut write: impl FnMut(&[StateRecord]) -> Result<(), E>,
) -> Result<(), E> {
    let mut batch = Vec::with_capacity(RECORDS_PER_ENVELOPE);
    let mut bytes = 0;

    for record in state.to_records() {
        let length = stored::encoded_length(&record)?;
        let is_large = bytes + length > RECORDS_BYTES_PER_ENVELOPE;
        let is_full = batch.len() >= RECORDS_PER_ENVELOPE || is_large;
        if is_full && !batch.is_empty() {
            write(&batch)?;
            batch.clear();
            bytes = 0;
        }

        bytes += length;
        batch.push(record);
    }

    write(&batch)
}

/// Writes a snapshot file.
pub(super) struct Writer {
    file: Box<dyn NewFile>,
    bytes: Vec<u8>,
    checksum: u32,
    records: u64,
    written: u64,
}

impl Writer {
    pub(super) fn new(file: Box<dyn NewFile>) -> Self {
        Self { file, bytes: Vec::with_capacity(2 * CHUNK_BYTES), checksum: 0, records: 0, written: 0 }
    }

    pub(super) fn write(&mut self, meta: &SnapshotMeta, state: &State) -> Result<(), SnapshotError> {
        let level = state.cluster().feature_level();
        self.put(Kind::SnapshotHead, Schema::FIRST, &meta_to_head(meta))?;
        write_in_batches(state, |records| self.put_records(records, level))
    }

    fn put_records(&mut self, records: &[StateRecord], level: FeatureLevel) -> Result<(), SnapshotError> {
        self.records += records.len() as u64;
        self.put(Kind::SnapshotRecords, schema_for_records(records, level), records)
    }

    /// Writes the trailer. Returns the uncommitted file and its size in bytes.
    pub(super) fn finish(mut self) -> Result<(Box<dyn NewFile>, u64), SnapshotError> {
        let end = SnapshotEnd { records: self.records, checksum: self.checksum };
        self.put(Kind::SnapshotEnd, Schema::FIRST, &end)?;
        self.flush()?;
        Ok((self.file, self.written))
    }

    fn put<T: serde::Serialize + ?Sized>(
        &mut self,
        kind: Kind,
        schema: Schema,
        value: &T,
    ) -> Result<(), SnapshotError> {
        let start = self.bytes.len();
        stored::encode_with(&mut self.bytes, kind, schema, value)?;
        self.checksum = crc32c::crc32c_append(self.checksum, &self.bytes[start..]);
        if self.bytes.len() >= CHUNK_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), SnapshotError> {
        self.file.write_all(&self.bytes).map_err(SnapshotError::Io)?;
        self.written += self.bytes.len() as u64;
        self.bytes.clear();
        Ok(())
    }
}

/// Parses a snapshot chunk by chunk.
#[derive(Default)]
pub(super) struct Reader {
    pending: Vec<u8>,
    valid_bytes: u64,
    checksum: u32,
    head: Option<SnapshotHead>,
    decoded: Vec<StateRecord>,
    records: u64,
    has_trailer: bool,
}

impl Reader {
    pub(super) fn push_chunk(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        if self.has_trailer && !chunk.is_empty() {
            return Err(SnapshotError::Trailing);
        }

        self.pending.extend_from_slice(chunk);

        let mut start = 0;
        while let Some(length) = self.next_length(start)? {
            let envelope = start..start + length;
            self.decode_envelope(envelope.clone())?;
            self.checksum = crc32c::crc32c_append(self.checksum, &self.pending[envelope]);
            self.valid_bytes += length as u64;
            start += length;

            if self.valid_bytes > BYTES_MAX {
                return Err(SnapshotError::TooLarge);
            }
            if self.has_trailer && start < self.pending.len() {
                return Err(SnapshotError::Trailing);
            }
        }

        self.pending.drain(..start);
        Ok(())
    }

    /// Returns the records that were decoded since the last call. After an error, these are the records before it.
    pub(super) fn take_records(&mut self) -> Vec<StateRecord> {
        std::mem::take(&mut self.decoded)
    }

    /// Returns the number of valid bytes read so far.
    pub(super) fn bytes(&self) -> u64 {
        self.valid_bytes
    }

    /// Checks that the snapshot is complete, and returns its metadata.
    pub(super) fn finish(self) -> Result<SnapshotMeta, SnapshotError> {
        let Some(head) = self.head else { return Err(SnapshotError::Empty) };
        if !self.has_trailer {
            return Err(SnapshotError::Truncated { records: self.records });
        }
        meta_from_head(head)
    }

    /// Returns the length of the envelope at `start`, or `None` if it has not fully arrived yet.
    fn next_length(&self, start: usize) -> Result<Option<usize>, SnapshotError> {
        let bytes = &self.pending[start..];
        if bytes.len() < HEADER_BYTES {
            return Ok(None);
        }
        let length = stored::length(bytes).map_err(|source| self.damaged(source))?;
        Ok((bytes.len() >= length).then_some(length))
    }

    fn decode_envelope(&mut self, range: std::ops::Range<usize>) -> Result<(), SnapshotError> {
        let bytes = &self.pending[range];
        if self.head.is_none() {
            self.head = Some(stored::decode(Kind::SnapshotHead, bytes).map_err(|source| self.damaged(source))?);
            return Ok(());
        }

        match stored::decode::<Vec<StateRecord>>(Kind::SnapshotRecords, bytes) {
            Ok(records) => {
                self.records += records.len() as u64;
                self.decoded.extend(records);
            }
            Err(DecodeError::WrongKind { .. }) => {
                let end = stored::decode(Kind::SnapshotEnd, bytes).map_err(|source| self.damaged(source))?;
                self.check_trailer(end)?;
            }
            Err(source) => return Err(self.damaged(source)),
        }

        if self.records > RECORDS_MAX { Err(SnapshotError::TooManyRecords) } else { Ok(()) }
    }

    fn check_trailer(&mut self, expected: SnapshotEnd) -> Result<(), SnapshotError> {
        let found = SnapshotEnd { records: self.records, checksum: self.checksum };
        self.has_trailer = true;
        if expected == found { Ok(()) } else { Err(SnapshotError::TrailerMismatch { expected, found }) }
    }

    fn damaged(&self, source: DecodeError) -> SnapshotError {
        SnapshotError::Damaged { bytes: self.valid_bytes, source }
    }
}

/// Returns the schema version for `records`, which is normally that of the datacenter's feature level.
///
/// `State::apply` never creates a record above that level. If it did, the higher schema version would give older
/// servers a clear error, and newer servers could continue.
fn schema_for_records(records: &[StateRecord], level: FeatureLevel) -> Schema {
    // No record can exceed the highest level, and the rules of the levels below the oldest one never change.
    if !(FeatureLevel::OLDEST..FeatureLevel::SUPPORTED).contains(&level) {
        return Schema::for_level(level);
    }

    let needs = records.iter().map(StateRecord::level).max().unwrap_or(level);
    if needs > level {
        tracing::error!(%needs, %level, "a snapshot contains a record that requires a higher feature level than the \
            datacenter's: servers that run an older release cannot read the snapshot");
    }
    Schema::for_level(level.max(needs))
}

fn meta_to_head(meta: &SnapshotMeta) -> SnapshotHead {
    SnapshotHead {
        last: meta.last_log_id.as_ref().map(log_id_to_stored),
        membership_at: meta.last_membership.log_id().as_ref().map(log_id_to_stored),
        membership: membership_to_stored(meta.last_membership.membership()),
    }
}

fn meta_from_head(head: SnapshotHead) -> Result<SnapshotMeta, SnapshotError> {
    let membership =
        membership_from_stored(head.membership).map_err(|error| SnapshotError::Membership(error.to_string()))?;
    Ok(SnapshotMeta {
        last_log_id: head.last.map(log_id_from_stored),
        last_membership: StoredMembership::new(head.membership_at.map(log_id_from_stored), membership),
    })
}

//! The form of a snapshot file: an envelope with what it is, envelopes with records, an envelope with their number and the
//! checksum of everything before. A reader takes pieces of any size and believes nothing before the last byte.

use std::io::Write;

use carrack_authority::{
    id::FeatureLevel,
    state::{BadRecords, State, StateRecord},
};
use carrack_proto::stored::{
    self, DecodeError, EncodeError, HEADER_BYTES, Kind, Schema,
    v1::{SnapshotEnd, SnapshotHead},
};

use crate::{
    ports::NewFile,
    type_config::{
        SnapshotMeta, StoredMembership, log_id_from_stored, log_id_to_stored, membership_from_stored,
        membership_to_stored,
    },
};

/// The bytes that are read, sent and written at a time.
pub(crate) const PIECE_BYTES: usize = 64 << 10;
/// The most records in one envelope.
const RECORDS_PER_ENVELOPE: usize = 128;
/// The bytes of records in one envelope, if it is more than one record: a policy may have 170 KiB and a token half a MiB, and an envelope
/// has a bound.
const RECORDS_BYTES_PER_ENVELOPE: usize = 256 << 10;
/// The most records of a snapshot that we read: above what every table's own bound allows together, so that a damaged or
/// hostile file cannot fill the memory.
const RECORDS_MAX: u64 = 16 << 20;

/// The most bytes of a snapshot that we read, for the same reason: all of it is in memory afterwards.
const BYTES_MAX: u64 = 64 << 30;

/// Why a snapshot cannot be written, read or received.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A file cannot be read or written.
    #[error("a snapshot file cannot be read or written")]
    Io(#[source] std::io::Error),
    /// The newest snapshot is unusable.
    #[error("the snapshot {name} is damaged")]
    File {
        /// Its name.
        name: String,
        /// What is wrong.
        source: Box<SnapshotError>,
    },
    /// An envelope is not what was written.
    #[error("the snapshot is damaged after {bytes} bytes")]
    Damaged {
        /// How many bytes were good.
        bytes: u64,
        /// What is wrong.
        source: DecodeError,
    },
    /// A record cannot be written.
    #[error("a record of the snapshot cannot be encoded")]
    Encode(#[from] EncodeError),
    /// The file ends early.
    #[error("the snapshot ends after {records} records, without its last envelope")]
    Cut {
        /// How many records were read.
        records: u64,
    },
    /// There is nothing.
    #[error("the snapshot is empty")]
    Empty,
    /// Something follows the last envelope.
    #[error("bytes follow after the snapshot's end")]
    Trailing,
    /// Number or checksum differ from what the last envelope says.
    #[error("the snapshot ends with {} records and the checksum {}, read were {} and {}", .expected.records, .expected.checksum, .found.records, .found.checksum)]
    OtherEnd {
        /// What the end says.
        expected: SnapshotEnd,
        /// What was read.
        found: SnapshotEnd,
    },
    /// More records than there can be.
    #[error("the snapshot has more than {RECORDS_MAX} records")]
    TooManyRecords,
    /// More bytes than there can be.
    #[error("the snapshot has more than {BYTES_MAX} bytes")]
    TooLarge,
    /// The membership is none.
    #[error("the membership in the snapshot is not one: {0}")]
    Membership(String),
    /// The records are no state.
    #[error("the records of the snapshot are no state")]
    Records(#[source] BadRecords),
    /// The file is not the one that the leader announced.
    #[error("the snapshot is not the one that was announced")]
    OtherMeta,
    /// The log begins after the snapshot.
    #[error(
        "the log begins after entry {purged}, {}: a snapshot is missing",
        .snapshot.map_or_else(|| "and there is no snapshot".into(), |index| format!("the newest snapshot ends at entry {index}"))
    )]
    Missing {
        /// The last entry deleted from the log.
        purged: u64,
        /// The last entry of the newest snapshot.
        snapshot: Option<u64>,
    },
    /// The worker ended without a result.
    #[error("the worker for snapshots ended early")]
    WorkerGone,
}

impl SnapshotError {
    /// Whether no later start can read it either: a disk that fails may come back, and a newer build reads what it wrote.
    pub(crate) fn is_loss(&self) -> bool {
        match self {
            Self::File { source, .. } => source.is_loss(),
            Self::Io(_) | Self::WorkerGone => false,
            _ => !self.is_from_newer_build(),
        }
    }

    /// Whether a newer build wrote it: this one must not go on without it.
    pub(crate) fn is_from_newer_build(&self) -> bool {
        matches!(self, Self::Damaged { source: DecodeError::UnknownSchema { .. }, .. })
    }
}

/// Writes a snapshot.
pub(super) struct Writer {
    file: Box<dyn NewFile>,
    bytes: Vec<u8>,
    checksum: u32,
    records: u64,
    written: u64,
}

impl Writer {
    pub(super) fn new(file: Box<dyn NewFile>) -> Self {
        Self { file, bytes: Vec::with_capacity(2 * PIECE_BYTES), checksum: 0, records: 0, written: 0 }
    }

    pub(super) fn write(&mut self, meta: &SnapshotMeta, state: &State) -> Result<(), SnapshotError> {
        let level = state.feature_level();
        self.put(Kind::SnapshotHead, Schema::FIRST, &head_of(meta))?;
        let (mut together, mut bytes) = (Vec::with_capacity(RECORDS_PER_ENVELOPE), 0);
        for record in state.to_records() {
            let length = stored::encoded_length(&record)?;
            let is_large = bytes + length > RECORDS_BYTES_PER_ENVELOPE;
            let is_full = together.len() >= RECORDS_PER_ENVELOPE || is_large;
            if is_full && !together.is_empty() {
                self.put_records(&together, level)?;
                together.clear();
                bytes = 0;
            }
            bytes += length;
            together.push(record);
        }
        self.put_records(&together, level)
    }

    fn put_records(&mut self, records: &[StateRecord], level: FeatureLevel) -> Result<(), SnapshotError> {
        self.records += records.len() as u64;
        self.put(Kind::SnapshotRecords, schema_of(records, level), records)
    }

    /// The whole file, without its name, and how many bytes it has.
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
        if self.bytes.len() >= PIECE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), SnapshotError> {
        self.file.write_all(&self.bytes).map_err(SnapshotError::Io)?;
        self.written += self.bytes.len() as u64;
        self.bytes.clear();
        Ok(())
    }
}

/// A snapshot that was read to its end, and the copy of it.
type Verified = (SnapshotMeta, State, Option<Box<dyn NewFile>>);

/// Reads a snapshot piece by piece, and copies it into a file if there is one.
pub(super) struct Reader {
    file: Option<Box<dyn NewFile>>,
    pending: Vec<u8>,
    good_bytes: u64,
    checksum: u32,
    head: Option<SnapshotHead>,
    records: Vec<StateRecord>,
    is_ended: bool,
}

impl Reader {
    pub(super) fn new(file: Option<Box<dyn NewFile>>) -> Self {
        Self { file, pending: Vec::new(), good_bytes: 0, checksum: 0, head: None, records: Vec::new(), is_ended: false }
    }

    pub(super) fn take(&mut self, piece: &[u8]) -> Result<(), SnapshotError> {
        if self.is_ended && !piece.is_empty() {
            return Err(SnapshotError::Trailing);
        }
        if let Some(file) = &mut self.file {
            file.write_all(piece).map_err(SnapshotError::Io)?;
        }
        self.pending.extend_from_slice(piece);
        let mut start = 0;
        while let Some(length) = self.next_length(start)? {
            let envelope = start..start + length;
            self.envelope(envelope.clone())?;
            self.checksum = crc32c::crc32c_append(self.checksum, &self.pending[envelope]);
            self.good_bytes += length as u64;
            start += length;
            if self.good_bytes > BYTES_MAX {
                return Err(SnapshotError::TooLarge);
            }
            if self.is_ended && start < self.pending.len() {
                return Err(SnapshotError::Trailing);
            }
        }
        self.pending.drain(..start);
        Ok(())
    }

    /// How many good bytes were read.
    pub(super) fn bytes(&self) -> u64 {
        self.good_bytes
    }

    /// The verified snapshot.
    pub(super) fn finish(self) -> Result<Verified, SnapshotError> {
        let Some(head) = self.head else { return Err(SnapshotError::Empty) };
        if !self.is_ended {
            return Err(SnapshotError::Cut { records: self.records.len() as u64 });
        }
        let meta = meta_of(head)?;
        let state = State::from_records(self.records).map_err(SnapshotError::Records)?;
        Ok((meta, state, self.file))
    }

    /// The length of the envelope at `start`, once all of it is there.
    fn next_length(&self, start: usize) -> Result<Option<usize>, SnapshotError> {
        let bytes = &self.pending[start..];
        if bytes.len() < HEADER_BYTES {
            return Ok(None);
        }
        let length = stored::length(bytes).map_err(|source| self.damaged(source))?;
        Ok((bytes.len() >= length).then_some(length))
    }

    fn envelope(&mut self, place: std::ops::Range<usize>) -> Result<(), SnapshotError> {
        let bytes = &self.pending[place];
        if self.head.is_none() {
            self.head = Some(stored::decode(Kind::SnapshotHead, bytes).map_err(|source| self.damaged(source))?);
            return Ok(());
        }
        match stored::decode::<Vec<StateRecord>>(Kind::SnapshotRecords, bytes) {
            Ok(records) => self.records.extend(records),
            Err(DecodeError::WrongKind { .. }) => {
                let end = stored::decode(Kind::SnapshotEnd, bytes).map_err(|source| self.damaged(source))?;
                self.end(end)?;
            }
            Err(source) => return Err(self.damaged(source)),
        }
        if self.records.len() as u64 > RECORDS_MAX { Err(SnapshotError::TooManyRecords) } else { Ok(()) }
    }

    fn end(&mut self, expected: SnapshotEnd) -> Result<(), SnapshotError> {
        let found = SnapshotEnd { records: self.records.len() as u64, checksum: self.checksum };
        self.is_ended = true;
        if expected == found { Ok(()) } else { Err(SnapshotError::OtherEnd { expected, found }) }
    }

    fn damaged(&self, source: DecodeError) -> SnapshotError {
        SnapshotError::Damaged { bytes: self.good_bytes, source }
    }
}

/// The schema of these records: that of the datacenter's level. Apply makes none above it; if it did, older servers would be told so
/// by the schema, and the others go on.
fn schema_of(records: &[StateRecord], level: FeatureLevel) -> Schema {
    let needs = records.iter().map(StateRecord::level).max().unwrap_or(level);
    if needs > level {
        tracing::error!(%needs, %level, "a snapshot holds a record above the datacenter's feature level: older servers cannot read it");
    }
    Schema::of(level.max(needs))
}

fn head_of(meta: &SnapshotMeta) -> SnapshotHead {
    SnapshotHead {
        last: meta.last_log_id.as_ref().map(log_id_to_stored),
        membership_at: meta.last_membership.log_id().as_ref().map(log_id_to_stored),
        membership: membership_to_stored(meta.last_membership.membership()),
    }
}

fn meta_of(head: SnapshotHead) -> Result<SnapshotMeta, SnapshotError> {
    let membership = membership_from_stored(head.membership).map_err(SnapshotError::Membership)?;
    Ok(SnapshotMeta {
        last_log_id: head.last.map(log_id_from_stored),
        last_membership: StoredMembership::new(head.membership_at.map(log_id_from_stored), membership),
    })
}

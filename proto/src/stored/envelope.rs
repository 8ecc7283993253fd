//! The envelope format: `magic u16 | schema u16 | kind u8 | flags u8 | length u32 | crc32c u32 | payload`,
//! little-endian. The checksum covers the preceding header fields and the payload. The payload is bincode with
//! fixed-width integers.

use bincode::Options;
use carrack_authority::{id::FeatureLevel, parameters::Parameters};
use serde::{Serialize, de::DeserializeOwned};

/// Size of the envelope header.
pub const HEADER_BYTES: usize = 14;

/// Maximum payload size. It is far above the size of any real log entry or snapshot chunk, and limits how much memory a
/// corrupt length field can cause to be allocated.
pub const PAYLOAD_BYTES_MAX: usize = Parameters::DEFAULT.envelope_payload_bytes;

/// "ck", the first two bytes of every envelope.
const MAGIC: u16 = u16::from_le_bytes(*b"ck");

/// Offset of the checksum in the header. The checksum covers the header bytes before this offset.
const CHECKSUM_OFFSET: usize = 10;

/// The schema version of a payload. It equals the feature level of the state that wrote the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Schema(u16);

impl Schema {
    /// The first schema version. It is also used until the state has a feature level.
    pub const FIRST: Self = Self(1);

    /// Returns the newest schema version that this build can read.
    pub fn newest() -> Self {
        Self::for_level(FeatureLevel::SUPPORTED)
    }

    /// Returns the schema version for a state at feature level `level`.
    pub fn for_level(level: FeatureLevel) -> Self {
        Self(u16::try_from(level.0).unwrap_or(u16::MAX)).max(Self::FIRST)
    }

    pub fn number(self) -> u16 {
        self.0
    }
}

macro_rules! kinds {
    ($($(#[$meta:meta])* $name:ident = $number:literal,)*) => {
        /// The type of an envelope's payload. The numbers are persisted and must never be reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Kind {
            $($(#[$meta])* $name = $number,)*
        }

        impl Kind {
            fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    /// A Raft log entry with its log ID: [`super::v1::LogEntry`].
    LogEntry = 1,
    /// The commands of a log entry and their timestamp.
    Commands = 2,
    /// The high-water file: [`super::v1::HighWater`].
    HighWater = 3,
    /// The ID of the last log entry known to be committed: [`super::v1::LogId`].
    Committed = 4,
    /// The ID of the last entry purged from the start of the log: [`super::v1::LogId`].
    Purged = 5,
    /// The store's ID and the server that owns it: [`super::v1::StoreIdentity`].
    StoreIdentity = 6,
    /// The first envelope of a snapshot file: [`super::v1::SnapshotHead`].
    SnapshotHead = 7,
    /// A batch of state records in a snapshot file.
    SnapshotRecords = 8,
    /// The last envelope of a snapshot file: [`super::v1::SnapshotEnd`].
    SnapshotEnd = 9,
    /// The incarnations file: [`super::v1::StoredIncarnations`].
    Incarnations = 10,
    /// The header of a backup: [`super::backup::BackupHead`].
    BackupHead = 11,
    /// The trailer of a backup: [`super::backup::BackupSignature`].
    BackupSignature = 12,
    /// Like `Commands`, followed by the origin of each command.
    AttributedCommands = 13,
    /// The revocations that an agent remembers across restarts.
    AgentRevocations = 14,
    /// A server's encrypted private keys: [`super::keys::EncryptedKeys`].
    EncryptedKeys = 15,
    /// The plaintext of `EncryptedKeys`: a list of file names with their contents.
    KeySlots = 16,
    /// A service that is registered through an agent's HTTP API.
    AgentRegistration = 17,
    /// The encrypted login of a pod agent.
    PodLogin = 18,
    /// The last state of a pod agent's pod.
    PodState = 19,
    /// Like `AgentRegistration`, followed by its definition files and the options of its checks.
    ExtendedRegistration = 20,
    /// The maintenance of an agent's node, and of the instances that are registered through its socket.
    AgentMaintenance = 21,
    // The numbers 64 and 67 are reserved.
    /// Commands that a server forwards to the leader.
    Forward = 65,
    /// The leader's response to forwarded commands.
    Outcomes = 66,
    /// One part of the records that a secondary hands back to a primary.
    Handback = 68,
    /// The origin of each command that a server forwards to the leader.
    Origins = 69,
    /// The CRLs and CRL reports that a datacenter has.
    CrlInventory = 70,
    /// A CRL or CRL report that one datacenter sends to another.
    CrlItem = 71,
    /// A datacenter's description of its role.
    Role = 72,
    /// The history with which a datacenter claims to be the primary.
    PrimaryHistory = 73,
    /// The state from which a primary that awaits a handback has continued.
    Inheritance = 74,
}

/// An error from decoding an envelope.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input is shorter than a header, or than the length that the header declares.
    #[error("truncated data: expected {needed} bytes, found {found}")]
    Truncated {
        /// Number of bytes required.
        needed: usize,
        /// Number of bytes available.
        found: usize,
    },
    /// The input does not start with the envelope's magic number.
    #[error("invalid data format: it starts with {found:#06x} instead of the magic number {MAGIC:#06x}")]
    BadMagic {
        /// The first two bytes.
        found: u16,
    },
    /// The header or the payload is corrupt.
    #[error("checksum mismatch: stored {found:#010x}, computed {computed:#010x}")]
    ChecksumMismatch {
        /// The checksum in the header.
        found: u32,
        /// The checksum computed from the data.
        computed: u32,
    },
    /// The data was written by a newer build.
    #[error(
        "the data uses schema version {found}, but this build only supports up to version {newest}: start a newer \
         carrack"
    )]
    UnknownSchema {
        /// The schema version in the header.
        found: u16,
        /// The newest schema version that this build supports.
        newest: u16,
    },
    /// The envelope holds a different kind of payload than the caller expected.
    #[error("the stored record is of kind {found}, but {} was expected", carrack_authority::text::error_text::variant_words(.expected))]
    WrongKind {
        /// The kind number in the header.
        found: u8,
        expected: Kind,
    },
    /// The header has flags that this build does not know.
    #[error("the stored record's header has unknown flags {found:#04x}")]
    UnknownFlags {
        /// The flags in the header.
        found: u8,
    },
    /// The declared payload length exceeds the limit.
    #[error("the payload length of {length} bytes exceeds the limit of {PAYLOAD_BYTES_MAX} bytes")]
    TooLong {
        /// The length in the header.
        length: usize,
    },
    /// The input continues after the end of the payload.
    #[error("{bytes} unexpected bytes after the payload")]
    TrailingBytes { bytes: usize },
    /// The payload cannot be deserialized as the expected type.
    #[error("cannot deserialize the payload")]
    Payload(#[source] bincode::Error),
}

/// An error from encoding a value into an envelope.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// The value exceeds the maximum payload size or cannot be serialized.
    #[error("the value exceeds the limit of {PAYLOAD_BYTES_MAX} bytes or cannot be serialized")]
    Payload(#[source] bincode::Error),
}

/// Encodes `value` into a new envelope.
pub fn encode<T: Serialize + ?Sized>(kind: Kind, schema: Schema, value: &T) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    encode_with(&mut bytes, kind, schema, value)?;
    Ok(bytes)
}

/// Appends an envelope that contains `value` to `bytes`. On error, `bytes` is left unchanged.
pub fn encode_with<T: Serialize + ?Sized>(
    bytes: &mut Vec<u8>,
    kind: Kind,
    schema: Schema,
    value: &T,
) -> Result<(), EncodeError> {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; HEADER_BYTES]);
    if let Err(error) = options().serialize_into(&mut *bytes, value) {
        bytes.truncate(start);
        return Err(EncodeError::Payload(error));
    }

    let (header, payload) = bytes[start..].split_at_mut(HEADER_BYTES);
    let length = u32::try_from(payload.len()).expect("the payload size limit fits in a u32");
    header[0..2].copy_from_slice(&MAGIC.to_le_bytes());
    header[2..4].copy_from_slice(&schema.0.to_le_bytes());
    header[4] = kind as u8;
    header[6..10].copy_from_slice(&length.to_le_bytes());

    let checksum = checksum(header, payload);
    header[CHECKSUM_OFFSET..].copy_from_slice(&checksum.to_le_bytes());
    Ok(())
}

/// Returns the payload size of `value` in bytes, without encoding it.
pub fn encoded_length<T: Serialize + ?Sized>(value: &T) -> Result<usize, EncodeError> {
    let length = options().serialized_size(value).map_err(EncodeError::Payload)?;
    Ok(usize::try_from(length).expect("the payload size limit fits in a usize"))
}

/// Verifies and decodes an envelope. `bytes` must hold exactly one envelope.
pub fn decode<T: DeserializeOwned>(kind: Kind, bytes: &[u8]) -> Result<T, DecodeError> {
    let (_, payload) = open(kind, bytes)?;
    options().deserialize(payload).map_err(DecodeError::Payload)
}

/// Returns the total size of the envelope at the start of `bytes`. Only the header needs to be present.
pub fn length(bytes: &[u8]) -> Result<usize, DecodeError> {
    Ok(HEADER_BYTES + payload_length(bytes)?)
}

/// Verifies an envelope and returns its schema version and raw payload. `bytes` must hold exactly one envelope.
pub fn open(kind: Kind, bytes: &[u8]) -> Result<(Schema, &[u8]), DecodeError> {
    let length = payload_length(bytes)?;
    let (header, payload) = bytes.split_at(HEADER_BYTES);
    if payload.len() < length {
        return Err(DecodeError::Truncated { needed: HEADER_BYTES + length, found: bytes.len() });
    }
    if payload.len() > length {
        return Err(DecodeError::TrailingBytes { bytes: payload.len() - length });
    }

    check_checksum(header, payload)?;
    let schema = check_header_fields(kind, header)?;
    Ok((schema, payload))
}

/// Returns the payload length from the header, after checking the header size, the magic number and the size limit.
fn payload_length(bytes: &[u8]) -> Result<usize, DecodeError> {
    if bytes.len() < HEADER_BYTES {
        return Err(DecodeError::Truncated { needed: HEADER_BYTES, found: bytes.len() });
    }

    let magic = u16::from_le_bytes([bytes[0], bytes[1]]);
    if magic != MAGIC {
        return Err(DecodeError::BadMagic { found: magic });
    }

    let length = u32::from_le_bytes([bytes[6], bytes[7], bytes[8], bytes[9]]) as usize;
    if length > PAYLOAD_BYTES_MAX {
        return Err(DecodeError::TooLong { length });
    }
    Ok(length)
}

fn check_checksum(header: &[u8], payload: &[u8]) -> Result<(), DecodeError> {
    let found = u32::from_le_bytes([header[10], header[11], header[12], header[13]]);
    let computed = checksum(header, payload);
    if found == computed { Ok(()) } else { Err(DecodeError::ChecksumMismatch { found, computed }) }
}

fn check_header_fields(kind: Kind, header: &[u8]) -> Result<Schema, DecodeError> {
    let schema = Schema(u16::from_le_bytes([header[2], header[3]]));
    let newest = Schema::newest();
    if schema < Schema::FIRST || schema > newest {
        return Err(DecodeError::UnknownSchema { found: schema.0, newest: newest.0 });
    }

    if Kind::from_number(header[4]) != Some(kind) {
        return Err(DecodeError::WrongKind { found: header[4], expected: kind });
    }
    if header[5] != 0 {
        return Err(DecodeError::UnknownFlags { found: header[5] });
    }
    Ok(schema)
}

fn checksum(header: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..CHECKSUM_OFFSET]), payload)
}

fn options() -> impl Options {
    let limit = Parameters::current().envelope_payload_bytes;
    bincode::DefaultOptions::new().with_fixint_encoding().with_limit(limit as u64).reject_trailing_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<u8> {
        encode(Kind::Committed, Schema::FIRST, &(7_u64, "text")).unwrap()
    }

    fn error_of(bytes: &[u8]) -> DecodeError {
        decode::<(u64, String)>(Kind::Committed, bytes).unwrap_err()
    }

    /// Returns the envelope with one header byte changed and the checksum recomputed.
    fn forged(position: usize, value: u8) -> Vec<u8> {
        let mut bytes = sample();
        bytes[position] = value;
        let (header, payload) = bytes.split_at_mut(HEADER_BYTES);
        let sum = checksum(header, payload);
        header[CHECKSUM_OFFSET..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    #[test]
    fn envelope_round_trips() {
        assert_eq!(decode::<(u64, String)>(Kind::Committed, &sample()).unwrap(), (7, "text".to_owned()));
    }

    #[test]
    fn truncation_and_bit_flips_are_detected() {
        let bytes = sample();
        for length in 0..bytes.len() {
            assert!(matches!(error_of(&bytes[..length]), DecodeError::Truncated { .. }), "cut at {length}");
        }

        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            error_of(&damaged);
        }
    }

    #[test]
    fn each_wrong_header_field_has_its_own_error() {
        assert!(matches!(error_of(&forged(0, b'x')), DecodeError::BadMagic { .. }));
        assert!(matches!(error_of(&forged(2, 200)), DecodeError::UnknownSchema { found: 200, .. }));
        assert!(matches!(error_of(&forged(2, 0)), DecodeError::UnknownSchema { found: 0, .. }));
        assert!(matches!(error_of(&forged(4, 5)), DecodeError::WrongKind { found: 5, .. }));
        assert!(matches!(error_of(&forged(5, 1)), DecodeError::UnknownFlags { found: 1 }));
        assert!(matches!(error_of(&forged(9, 0xff)), DecodeError::TooLong { .. }));

        let mut long = sample();
        long.push(0);
        assert!(matches!(error_of(&long), DecodeError::TrailingBytes { bytes: 1 }));

        let mut damaged = sample();
        *damaged.last_mut().unwrap() ^= 1;
        assert!(matches!(error_of(&damaged), DecodeError::ChecksumMismatch { .. }));
    }

    #[test]
    fn a_payload_with_bytes_left_over_is_refused() {
        let bytes = encode(Kind::Committed, Schema::FIRST, &(1_u64, 2_u64)).unwrap();
        assert!(matches!(decode::<u64>(Kind::Committed, &bytes).unwrap_err(), DecodeError::Payload(_)));
    }

    #[test]
    fn encoding_fails_above_the_payload_size_limit() {
        let bytes = vec![0_u8; PAYLOAD_BYTES_MAX + 1];
        assert!(encode(Kind::Committed, Schema::FIRST, &bytes).is_err());
    }

    #[test]
    fn concatenated_envelopes_are_split_by_length() {
        let mut bytes = sample();
        encode_with(&mut bytes, Kind::Purged, Schema::FIRST, &9_u64).unwrap();

        let (first, second) = bytes.split_at(length(&bytes).unwrap());
        assert_eq!(decode::<(u64, String)>(Kind::Committed, first).unwrap().0, 7);
        assert_eq!((length(second).unwrap(), decode::<u64>(Kind::Purged, second).unwrap()), (second.len(), 9));
    }
}

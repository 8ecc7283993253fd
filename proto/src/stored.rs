//! The format of data on disk, also used for messages between the servers of one datacenter. Values are encoded with
//! serde and bincode inside an envelope that holds a schema version, a payload kind and a checksum.
//!
//! Each schema version keeps its own types. The golden bytes of every version must remain decodable.

pub mod backup;
mod digest;
mod entry;
mod envelope;
pub mod keys;
pub mod v1;

pub(crate) use digest::UnorderedDigest;
pub use digest::{state_digest, summary_digest};
pub use entry::decode_entry;
pub use envelope::{
    DecodeError, EncodeError, HEADER_BYTES, Kind, PAYLOAD_BYTES_MAX, Schema, decode, encode, encode_with,
    encoded_length, length, open,
};

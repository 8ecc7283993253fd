//! Storage envelopes and their payloads survive a round trip. The input is tried unchanged, and with its length and
//! checksum corrected so that mutations reach the payload decoder.

#![no_main]

use carrack_authority::{Command, Entry, Outcome, State, state::StateRecord};
use carrack_fuzz::accepted;
use carrack_proto::stored::{self, HEADER_BYTES, Kind, Schema, v1};
use libfuzzer_sys::fuzz_target;
use serde::{Serialize, de::DeserializeOwned};

fuzz_target!(|input: &[u8]| {
    check(input);
    if let Some((header, payload)) = input.split_at_checked(HEADER_BYTES) {
        let length = u32::try_from(payload.len()).expect("the input exceeds 4 GiB");
        let covered = [&header[..6], &length.to_le_bytes()].concat();
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&covered), payload);
        check(&[&covered[..], &checksum.to_le_bytes(), payload].concat());
    }
});

fn check(bytes: &[u8]) {
    accepted(stored::length(bytes));

    // Every decode verifies the checksum first, so try only the types that match the kind byte in the envelope's
    // header.
    let is = |kind: Kind| bytes.get(4) == Some(&(kind as u8));
    macro_rules! try_types {
        ($($kind:ident: $type:ty,)*) => {$(
            if is(Kind::$kind) {
                round_trip::<$type>(Kind::$kind, bytes);
            }
        )*};
    }
    try_types! {
        LogEntry: v1::LogEntry,
        Commands: Entry,
        HighWater: v1::HighWater,
        Committed: v1::LogId,
        Purged: v1::LogId,
        StoreIdentity: v1::StoreIdentity,
        SnapshotHead: v1::SnapshotHead,
        SnapshotEnd: v1::SnapshotEnd,
        Incarnations: v1::StoredIncarnations,
        Forward: Vec<Command>,
        Outcomes: Outcome,
    }

    if is(Kind::SnapshotRecords)
        && let Some(records) = round_trip::<Vec<StateRecord>>(Kind::SnapshotRecords, bytes)
    {
        accepted(State::from_records(records));
    }
}

/// Checks that a decoded value encodes to stable bytes. They may differ from the input, because decoding sorts maps and
/// sets.
fn round_trip<T: Serialize + DeserializeOwned>(kind: Kind, bytes: &[u8]) -> Option<T> {
    let value: T = accepted(stored::decode(kind, bytes))?;
    let encode = |value: &T| stored::encode(kind, Schema::FIRST, value).expect("failed to encode a decoded value");
    let encoded = encode(&value);
    assert_eq!(stored::length(&encoded).ok(), Some(encoded.len()));
    assert_eq!(encode(&stored::decode(kind, &encoded).expect("failed to decode an encoded value")), encoded);
    Some(value)
}

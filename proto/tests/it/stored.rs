//! Golden bytes of each released schema. They must stay decodable, and the current encoder must reproduce them.
//! Never change an existing file.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
};

use bytes::Bytes;
use carrack_authority::{
    access::acl::AccessorId,
    command::{Command, Entry, Proposal},
    id::{Digest, KeyId, NodeId, Serial, StoreId},
    issuance::{Grant, Holder, HolderId, Issuance},
    spiffe::Identity,
    state::{State, StateRecord},
    time::Timestamp,
};
use carrack_proto::stored::{
    Kind, Schema, decode, encode,
    v1::{
        HighWater, Incarnation, KnownIncarnation, LogEntry, LogId, Membership, Payload, SnapshotEnd, SnapshotHead,
        StoreIdentity, StoredIncarnations, Vote,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, kind: Kind, value: &T) {
    let hex = hex(&encode(kind, Schema::FIRST, value).unwrap());
    let path = format!("{}/tests/golden/v1/{name}.hex", env!("CARGO_MANIFEST_DIR"));
    let golden = std::fs::read_to_string(&path).unwrap();

    assert_eq!(hex, golden, "the released file {name}.hex must not change");
    assert_eq!(decode::<T>(kind, &from_hex(&golden)).unwrap(), *value, "{name}");
}

fn hex(bytes: &[u8]) -> String {
    let lines: Vec<String> = bytes.chunks(32).map(hex::encode).collect();
    lines.join("\n") + "\n"
}

fn from_hex(text: &str) -> Vec<u8> {
    hex::decode(String::from_iter(text.split_whitespace())).unwrap()
}

const ID: LogId = LogId { term: 3, leader: 2, index: 0x0102_0304 };

fn membership() -> Membership {
    Membership {
        voters: vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4])],
        members: BTreeMap::from([(1, "a:8300".to_owned()), (5, "[::1]:8300".to_owned())]),
    }
}

#[test]
fn log_entries_match_their_golden_bytes() {
    check("log_entry_blank", Kind::LogEntry, &LogEntry { id: ID, payload: Payload::Blank });
    let commands = Payload::Commands(Bytes::from_static(b"envelope"));
    check("log_entry_commands", Kind::LogEntry, &LogEntry { id: ID, payload: commands });
    check("log_entry_membership", Kind::LogEntry, &LogEntry { id: ID, payload: Payload::Membership(membership()) });
}

#[test]
fn high_water_file_matches_its_golden_bytes() {
    let vote = Vote { term: 9, candidate: 1, is_committed: true };
    let full = HighWater { store: StoreId([7; 16]), vote: Some(vote), last_index: Some(77) };

    check("high_water", Kind::HighWater, &full);
    check("high_water_new", Kind::HighWater, &HighWater { store: StoreId([7; 16]), vote: None, last_index: None });
}

#[test]
fn incarnations_file_matches_its_golden_bytes() {
    let start = |number, id| Incarnation { number, id };
    let others = BTreeMap::from([(2, KnownIncarnation { start: start(5, 0x1234), durable_index: 77 })]);
    let refusal = Some("an old copy".to_owned());

    check(
        "starts",
        Kind::Incarnations,
        &StoredIncarnations { own: start(3, 0xabcd), is_announced: true, refusal, others },
    );
}

#[test]
fn store_metadata_matches_its_golden_bytes() {
    check("store_identity", Kind::StoreIdentity, &StoreIdentity { store: StoreId([0xab; 16]), node: 4 });
    check("committed", Kind::Committed, &ID);
    check("purged", Kind::Purged, &ID);
}

#[test]
fn snapshot_header_and_trailer_match_their_golden_bytes() {
    let head = SnapshotHead { last: Some(ID), membership_at: Some(ID), membership: membership() };
    check("snapshot_head", Kind::SnapshotHead, &head);
    check("snapshot_end", Kind::SnapshotEnd, &SnapshotEnd { records: 12, checksum: 0xdead_beef });
}

fn issuance() -> Issuance {
    let login = AccessorId(Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10));
    Issuance {
        serial: Serial([3; 20]),
        identity: Arc::new(Identity::Spiffe("spiffe://example.org/ns/default/dc/dc1/svc/web".parse().unwrap())),
        grant: Arc::new(Grant::Token(login)),
        public_key: Digest([4; 32]),
        certificate: Digest([5; 32]),
        not_before: Timestamp(1_800_000_000_000),
        not_after: Timestamp(1_800_000_600_000),
        issuer: KeyId([6; 20]),
        holder: Arc::new(Holder { id: HolderId::Login(login), slot: "one".into() }),
        deadline: Timestamp(1_800_000_030_000),
    }
}

#[test]
fn entry_commands_match_their_golden_bytes() {
    let proposal = |command| Proposal { proposer: NodeId(2), command };
    let entry = Entry {
        stamp: Timestamp(1_800_000_000_123),
        proposals: vec![proposal(Command::SetHalt { halted: true }), proposal(Command::RecordIssuance(issuance()))],
    };

    check("commands", Kind::Commands, &entry);
    check("commands_none", Kind::Commands, &Entry { stamp: Timestamp(7), proposals: Vec::new() });
}

#[test]
fn snapshot_records_match_their_golden_bytes() {
    let mut state = State::default();
    state.apply(9, &Entry { stamp: Timestamp(1_800_000_000_123), proposals: Vec::new() });

    let records: Vec<StateRecord> = state.to_records().collect();
    check("snapshot_records", Kind::SnapshotRecords, &records);
}

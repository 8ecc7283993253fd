//! Round trips of every message in both encodings, and golden bytes of the envelopes that feature level 1 uses.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use expect_test::{Expect, expect};
use openraft::BasicNode;
use serde::{Serialize, de::DeserializeOwned};

use super::*;
use crate::network::{WireEncoding, decode};

fn id(index: u64) -> LogId {
    LogId { leader_id: LeaderId { term: 3, node_id: 2 }, index }
}

fn vote() -> Vote {
    Vote { leader_id: LeaderId { term: 4, node_id: 5 }, committed: true }
}

fn membership() -> Membership {
    let node = |port: u64| (port, BasicNode { addr: format!("a:{port}") });
    let voters = vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])];
    Membership::new(voters, BTreeMap::from([node(1), node(2), node(3), node(4)])).unwrap()
}

/// Checks the envelope's payload against its golden bytes, and round-trips the value through both encodings.
fn check<T: Wire + Serialize + DeserializeOwned + Debug>(value: &T, payload: Expect) {
    let envelope = WireEncoding::Envelopes.encode(value).unwrap();
    let hex: String = envelope.envelope[14..].iter().map(|byte| format!("{byte:02x}")).collect();
    payload.assert_eq(&hex);

    let message = WireEncoding::Protobuf.encode(value).unwrap();
    assert_eq!(
        (WireEncoding::from_message(&envelope), WireEncoding::from_message(&message)),
        (WireEncoding::Envelopes, WireEncoding::Protobuf)
    );

    for message in [envelope, message] {
        assert_eq!(format!("{:?}", decode::<T>(message).unwrap()), format!("{value:?}"));
    }
}

#[test]
fn append_messages_round_trip_and_match_their_golden_bytes() {
    let entry = |index, payload| Entry { log_id: id(index), payload };
    let request = AppendEntriesRequest {
        vote: vote(),
        prev_log_id: Some(id(6)),
        entries: vec![
            entry(7, openraft::EntryPayload::Blank),
            entry(8, openraft::EntryPayload::Normal(Commands(Bytes::from_static(b"ab")))),
            entry(9, openraft::EntryPayload::Membership(membership())),
        ],
        leader_commit: None,
    };
    check::<AppendEntriesRequest<TypeConfig>>(
        &request,
        expect![
            "0400000000000000050000000000000001010300000000000000020000000000000006000000000000000300000000000000030000000000000002000000000000000700000000000000000000000300000000000000020000000000000008000000000000000100000002000000000000006162030000000000000002000000000000000900000000000000020000000200000000000000020000000000000001000000000000000200000000000000020000000000000002000000000000000300000000000000040000000000000001000000000000000300000000000000613a3102000000000000000300000000000000613a3203000000000000000300000000000000613a3304000000000000000300000000000000613a3400"
        ],
    );

    check::<AppendResponse>(&AppendResponse::Success, expect!["00000000"]);
    check::<AppendResponse>(
        &AppendResponse::PartialSuccess(Some(id(7))),
        expect!["0100000001030000000000000002000000000000000700000000000000"],
    );
    check::<AppendResponse>(&AppendResponse::Conflict, expect!["02000000"]);
    check::<AppendResponse>(&AppendResponse::HigherVote(vote()), expect!["030000000400000000000000050000000000000001"]);

    check::<StreamAppendResult<TypeConfig>>(&Ok(None), expect!["0000000000"]);
    check::<StreamAppendResult<TypeConfig>>(
        &Ok(Some(id(7))),
        expect!["0000000001030000000000000002000000000000000700000000000000"],
    );
    check::<StreamAppendResult<TypeConfig>>(
        &Err(StreamAppendError::Conflict(id(7))),
        expect!["0100000000000000030000000000000002000000000000000700000000000000"],
    );
    check::<StreamAppendResult<TypeConfig>>(
        &Err(StreamAppendError::HigherVote(vote())),
        expect!["01000000010000000400000000000000050000000000000001"],
    );
}

#[test]
fn vote_and_transfer_messages_round_trip_and_match_their_golden_bytes() {
    let request = VoteMessage { vote: vote(), last_log_id: Some(id(7)), is_transfer: true };
    check::<VoteMessage>(
        &request,
        expect!["04000000000000000500000000000000010103000000000000000200000000000000070000000000000001"],
    );

    let response = VoteResponse { vote: vote(), vote_granted: true, last_log_id: None };
    check::<VoteResponse<TypeConfig>>(&response, expect!["04000000000000000500000000000000010100"]);

    check::<TransferLeaderRequest<TypeConfig>>(
        &TransferLeaderRequest::new(vote(), 2, Some(id(7))),
        expect!["0400000000000000050000000000000001020000000000000001030000000000000002000000000000000700000000000000"],
    );
    check::<TransferLeaderResponse<TypeConfig>>(&Ok(()), expect!["00000000"]);

    let changed = TransferLeaderError::VoteChanged { expected: vote(), actual: vote() };
    check::<TransferLeaderResponse<TypeConfig>>(
        &Err(changed),
        expect!["010000000000000004000000000000000500000000000000010400000000000000050000000000000001"],
    );

    let not_flushed = TransferLeaderError::LogNotFlushed { expected: Some(id(7)), actual: None };
    check::<TransferLeaderResponse<TypeConfig>>(
        &Err(not_flushed),
        expect!["01000000010000000103000000000000000200000000000000070000000000000000"],
    );
}

#[test]
fn snapshot_messages_round_trip_and_match_their_golden_bytes() {
    let last_membership = StoredMembership::new(Some(id(6)), membership());
    let meta = SnapshotMeta { last_log_id: Some(id(7)), last_membership };
    check::<(Vote, SnapshotMeta)>(
        &(vote(), meta),
        expect![
            "040000000000000005000000000000000101030000000000000002000000000000000700000000000000010300000000000000020000000000000006000000000000000200000000000000020000000000000001000000000000000200000000000000020000000000000002000000000000000300000000000000040000000000000001000000000000000300000000000000613a3102000000000000000300000000000000613a3203000000000000000300000000000000613a3304000000000000000300000000000000613a340000000000000000"
        ],
    );

    check::<Bytes>(&Bytes::from_static(b"piece"), expect!["05000000000000007069656365"]);
    check::<SnapshotResponse<TypeConfig>>(
        &SnapshotResponse::new(vote()),
        expect!["0400000000000000050000000000000001"],
    );
}

#[test]
fn message_with_a_missing_field_is_rejected() {
    let refused = |form: Form| {
        let message = Message { envelope: Bytes::new(), form: Some(form) };
        decode::<AppendEntriesRequest<TypeConfig>>(message).unwrap_err().code()
    };

    let vote = Some(vote_to_wire(&vote()));
    let entry = wire::Entry { id: Some(id_to_wire(&id(7))), payload: None };
    let with_unknown_payload = wire::AppendRequest { vote, previous: None, entries: vec![entry], committed: None };
    assert_eq!(
        refused(Form::Append(with_unknown_payload)),
        tonic::Code::InvalidArgument,
        "an unknown payload must not decode as a blank entry"
    );

    assert_eq!(refused(Form::Append(wire::AppendRequest::default())), tonic::Code::InvalidArgument);
    assert_eq!(refused(Form::Vote(wire::VoteRequest::default())), tonic::Code::InvalidArgument);
}

#[test]
fn received_entry_does_not_keep_the_receive_buffer_alive() {
    let buffer = Bytes::from(vec![7; 8192]);
    let payload = Some(entry::Payload::Commands(buffer.slice(..100)));

    let received = entry_from_wire(wire::Entry { id: Some(id_to_wire(&id(1))), payload }).unwrap();
    assert_eq!(crate::type_config::entry_bytes(&received), 100);
    assert!(buffer.is_unique());
}

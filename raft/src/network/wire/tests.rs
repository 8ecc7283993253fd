//! Round trips of every message.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use openraft::BasicNode;

use super::*;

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

fn check<T: Wire + Debug>(value: &T) {
    assert_eq!(format!("{:?}", decode::<T>(encode(value)).unwrap()), format!("{value:?}"));
}

#[test]
fn append_messages_round_trip() {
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
    check::<AppendEntriesRequest<TypeConfig>>(&request);

    check::<StreamAppendResult<TypeConfig>>(&Ok(None));
    check::<StreamAppendResult<TypeConfig>>(&Ok(Some(id(7))));
    check::<StreamAppendResult<TypeConfig>>(&Err(StreamAppendError::Conflict(id(7))));
    check::<StreamAppendResult<TypeConfig>>(&Err(StreamAppendError::HigherVote(vote())));
}

#[test]
fn vote_and_transfer_messages_round_trip() {
    let request = VoteMessage { vote: vote(), last_log_id: Some(id(7)), is_transfer: true };
    check::<VoteMessage>(&request);

    let response = VoteResponse { vote: vote(), vote_granted: true, last_log_id: None };
    check::<VoteResponse<TypeConfig>>(&response);

    check::<TransferLeaderRequest<TypeConfig>>(&TransferLeaderRequest::new(vote(), 2, Some(id(7))));
    check::<TransferLeaderResponse<TypeConfig>>(&Ok(()));

    let changed = TransferLeaderError::VoteChanged { expected: vote(), actual: vote() };
    check::<TransferLeaderResponse<TypeConfig>>(&Err(changed));

    let not_flushed = TransferLeaderError::LogNotFlushed { expected: Some(id(7)), actual: None };
    check::<TransferLeaderResponse<TypeConfig>>(&Err(not_flushed));
}

#[test]
fn snapshot_messages_round_trip() {
    let last_membership = StoredMembership::new(Some(id(6)), membership());
    let meta = SnapshotMeta { last_log_id: Some(id(7)), last_membership };
    check::<(Vote, SnapshotMeta)>(&(vote(), meta));

    check::<Bytes>(&Bytes::from_static(b"piece"));
    check::<SnapshotResponse<TypeConfig>>(&SnapshotResponse::new(vote()));
}

#[test]
fn message_with_a_missing_field_is_rejected() {
    let refused = |form: Form| {
        let message = Message { form: Some(form) };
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

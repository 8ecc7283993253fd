//! Tests of deltas, and of streams that follow the revoked leaves. The server crate tests CRLs, which need keys.

use std::collections::BTreeSet;

use carrack_authority::id::Revision;
use proptest::{collection::vec, prelude::*};
use prost::Message;

use super::{
    delta::{apply, diff},
    *,
};
use crate::{
    agent::{Delta, Edit, FollowResponse, ListUpdate, Revoked, follow_response::Update},
    convert::agent::revoked_from_wire,
};

/// Returns a list with one pseudorandom serial number for each of `numbers`, and few distinct expiry times.
fn revoked(numbers: impl IntoIterator<Item = u64>) -> Revoked {
    let entry = |number: u64| (document::digest(&number.to_be_bytes()).slice(..20), 1_000_000 + number % 3);
    let entries: BTreeSet<_> = numbers.into_iter().map(entry).collect();

    let expiry_cutoff_ms = Some(entries.len() as u64);
    let (serials, until_ms) = entries.into_iter().unzip();
    Revoked { serials, until_ms, expiry_cutoff_ms }
}

fn next_version(previous: Option<&SharedList>, revoked: &Revoked) -> SharedList {
    let revision = previous.map_or(1, |previous| previous.revision().0 + 1);
    SharedList::from_revoked(Revision(revision), revoked, previous)
}

/// Both ends of one stream.
#[derive(Clone, Default)]
struct TestStream {
    cursor: ListCursor,
    receiver: ListReceiver,
}

impl TestStream {
    fn send(&mut self, list: &SharedList, format: ListFormat) -> Update {
        let encoded = list.update_for(&self.cursor, format);
        self.cursor.advance(list.revision());
        FollowResponse::decode(encoded).unwrap().update.unwrap()
    }

    /// Sends a list, checks that the agent rebuilds `expected`, and returns the update.
    fn deliver(&mut self, list: &SharedList, expected: &Revoked) -> ListUpdate {
        let Update::List(update) = self.send(list, ListFormat::Deltas) else { panic!("expected a list update") };
        let ReceivedList::Revoked(received) = self.receiver.receive(&update).unwrap() else { panic!("received a CRL") };

        let expected = revoked_from_wire(expected).unwrap();
        assert_eq!((received.leaves, received.expiry_cutoff), (expected.leaves, expected.expiry_cutoff));
        update
    }
}

/// Returns the first version of a list, and a stream that has received it.
fn subscribed(revoked: &Revoked) -> (SharedList, TestStream) {
    let list = next_version(None, revoked);
    let mut stream = TestStream::default();
    stream.deliver(&list, revoked);
    (list, stream)
}

#[test]
fn a_revocation_and_an_expiry_in_a_long_list_need_one_small_shared_update() {
    let (first, mut stream) = subscribed(&revoked(0..4000));
    let changed = revoked(1..4001);
    let second = next_version(Some(&first), &changed);

    for cursor in [stream.cursor, ListCursor::default()] {
        for format in [ListFormat::Plain, ListFormat::Deltas] {
            assert_eq!(second.update_for(&cursor, format).as_ptr(), second.update_for(&cursor, format).as_ptr());
        }
    }
    assert!(stream.deliver(&second, &changed).encoded_len() < 128);
}

#[test]
fn a_stream_that_lags_by_too_many_versions_receives_the_complete_list() {
    let unchanged = revoked(0..300);
    let (mut list, mut stream) = subscribed(&unchanged);

    for _ in 0..DELTAS_MAX {
        list = next_version(Some(&list), &unchanged);
    }
    assert_eq!(stream.clone().deliver(&list, &unchanged).deltas.len(), DELTAS_MAX);

    list = next_version(Some(&list), &unchanged);
    assert!(stream.deliver(&list, &unchanged).complete.is_some());
}

#[test]
fn a_delta_that_is_larger_than_the_list_is_not_sent() {
    let (first, mut stream) = subscribed(&revoked(0..300));
    let replaced = revoked(300..600);

    assert!(stream.deliver(&next_version(Some(&first), &replaced), &replaced).complete.is_some());
}

#[test]
fn a_mismatch_is_an_error_and_leaves_the_receiver_unchanged() {
    let (first, mut stream) = subscribed(&revoked(0..20));
    let update = stream.clone().deliver(&next_version(Some(&first), &revoked(0..21)), &revoked(0..21));

    let (_, mut other_stream) = subscribed(&revoked(1..21));
    assert_eq!(other_stream.receiver.receive(&update).unwrap_err(), ListError::DigestMismatch);
    assert_eq!(ListReceiver::default().receive(&update).unwrap_err(), ListError::MissingBase);

    let without_deltas = ListUpdate { deltas: Vec::new(), ..update.clone() };
    assert_eq!(stream.receiver.receive(&without_deltas).unwrap_err(), ListError::DigestMismatch);

    let too_many = ListUpdate { deltas: vec![Delta::default(); DELTAS_MAX + 1], ..update.clone() };
    assert!(matches!(stream.receiver.receive(&too_many), Err(ListError::TooLarge { .. })));

    let truncated =
        ListUpdate { complete: Some(vec![0; 9].into()), digest: document::digest(&[0; 9]), ..without_deltas };
    assert!(matches!(stream.receiver.receive(&truncated), Err(ListError::Malformed(_))));

    assert!(stream.receiver.receive(&update).is_ok());
}

#[test]
fn a_delta_cannot_read_outside_of_its_base_or_exceed_the_size_limit() {
    let copy_twice = |copy_offset, copy_length| {
        let edit = Edit { copy_offset, copy_length, ..Edit::default() };
        apply(b"abcd", &Delta { edits: vec![edit; 2] }, 6)
    };

    assert_eq!(copy_twice(1, 3).unwrap(), b"bcdbcd");
    assert_eq!(copy_twice(2, 3), Err(ListError::OutOfRange));
    assert_eq!(copy_twice(u64::MAX, u64::MAX), Err(ListError::OutOfRange));
    assert_eq!(copy_twice(0, 4), Err(ListError::TooLarge { limit: 6, unit: "bytes" }));
}

#[derive(Clone, Debug)]
enum StreamEvent {
    Deliver,
    DeliverPlain,
    Lag,
    Reconnect,
}

fn stream_event() -> impl Strategy<Value = StreamEvent> {
    prop_oneof![
        4 => Just(StreamEvent::Deliver),
        1 => Just(StreamEvent::DeliverPlain),
        4 => Just(StreamEvent::Lag),
        1 => Just(StreamEvent::Reconnect),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_delta_rebuilds_any_rearrangement(
        parts in vec(vec(0..3_u8, 0..100), 6),
        base in vec(0..6_usize, 0..10),
        target in vec(0..6_usize, 0..10),
    ) {
        let join = |indexes: Vec<usize>| Vec::from_iter(indexes.into_iter().flat_map(|index| parts[index].clone()));
        let base = join(base);
        let target = join(target);

        prop_assert_eq!(apply(&base, &diff(&base, &target), target.len()), Ok(target));
    }

    #[test]
    fn a_stream_always_rebuilds_the_servers_list(steps in vec((vec(0..40_u64, 0..12), stream_event()), 1..40)) {
        let mut numbers = BTreeSet::new();
        let (mut list, mut stream) = subscribed(&revoked([]));

        for (toggled, event) in steps {
            numbers = &numbers ^ &BTreeSet::from_iter(toggled);
            let expected = revoked(numbers.iter().copied());
            list = next_version(Some(&list), &expected);

            match event {
                StreamEvent::Deliver => drop(stream.deliver(&list, &expected)),
                StreamEvent::DeliverPlain => {
                    prop_assert_eq!(stream.clone().send(&list, ListFormat::Plain), Update::Revoked(expected));
                }
                StreamEvent::Lag => {}
                StreamEvent::Reconnect => stream = TestStream::default(),
            }
        }
    }
}

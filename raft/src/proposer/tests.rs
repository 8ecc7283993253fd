//! Batching, expiry and retries of proposals.

use carrack_authority::{
    cluster::member::Addresses,
    command::{Entry, Proposal},
    id::FeatureLevel,
    time::Timestamp,
};

use super::{
    batch::ProposalQueue,
    dispatch::encode_entry,
    in_flight::{BatchCompletion, BatchRoute, InFlightBatch},
    *,
};
use crate::network::ForwardResult;

type Outcomes = Vec<oneshot::Receiver<Result<ProposalResult, ProposeError>>>;

fn safe_to_repeat() -> Command {
    let addresses = Addresses { raft: "a:1".to_owned(), grpc: "a:2".to_owned(), wan: None };
    Command::AnnounceServer { node: NodeId(1), addresses, supports: FeatureLevel(1) }
}

fn unsafe_to_repeat() -> Command {
    Command::SetHalt { halted: true }
}

fn pending(
    command: Command,
    bytes: usize,
) -> (PendingProposal, oneshot::Receiver<Result<ProposalResult, ProposeError>>) {
    let (reply, outcome) = oneshot::channel();
    let deadline = Instant::now() + Duration::from_secs(5);
    let proposer = NodeId(2);

    (
        PendingProposal {
            command,
            origin: None,
            bytes,
            proposer,
            is_forwarded: false,
            is_maybe_proposed: false,
            deadline,
            reply,
        },
        outcome,
    )
}

fn in_flight_batch(commands: Vec<Command>) -> (InFlightBatch, Outcomes, mpsc::Receiver<BatchCompletion>) {
    let (sender, completions) = mpsc::channel(1);
    let (pending, outcomes) = commands.into_iter().map(|command| pending(command, 1)).unzip();
    (InFlightBatch::new(BatchRoute::Forward, pending, sender), outcomes, completions)
}

fn retried(completions: &mut mpsc::Receiver<BatchCompletion>) -> Vec<(Command, bool)> {
    let completion = completions.try_recv().unwrap();
    completion.retries.into_iter().map(|pending| (pending.command, pending.is_maybe_proposed)).collect()
}

#[tokio::test]
async fn a_batch_is_bounded_in_number_and_bytes_and_never_empty() {
    let mut waiting = ProposalQueue::default();
    let sizes = [ENTRY_BYTES_MAX + 1, ENTRY_BYTES_MAX, 1].into_iter().chain([0; ENTRY_PROPOSALS_MAX + 1]);
    waiting.extend(sizes.map(|bytes| pending(unsafe_to_repeat(), bytes).0));

    let batches: Vec<usize> =
        std::iter::from_fn(|| Some(waiting.take_batch().len()).filter(|count| *count > 0)).collect();
    assert_eq!(batches, [1, 1, ENTRY_PROPOSALS_MAX, 2]);
}

#[tokio::test]
async fn expired_proposal_reports_whether_it_may_have_been_proposed() {
    let mut waiting = ProposalQueue::default();
    let (never, never_outcome) = pending(safe_to_repeat(), 1);
    let (mut maybe, maybe_outcome) = pending(safe_to_repeat(), 1);
    maybe.is_maybe_proposed = true;
    let deadline = maybe.deadline;
    waiting.extend([never, maybe].into_iter());

    waiting.expire(deadline - Duration::from_secs(1));
    assert_eq!(waiting.len(), 2);

    waiting.expire(deadline);
    assert_eq!(never_outcome.await.unwrap(), Err(ProposeError::NoLeader));
    assert_eq!(maybe_outcome.await.unwrap(), Err(ProposeError::OutcomeUnknown));
    assert!(waiting.is_empty());
}

#[tokio::test]
async fn only_repeatable_commands_are_retried_after_losing_the_leader() {
    let (lost, mut outcomes, mut completions) = in_flight_batch(vec![safe_to_repeat(), unsafe_to_repeat()]);

    drop(lost);
    assert_eq!(retried(&mut completions), [(safe_to_repeat(), true)]);
    assert_eq!(outcomes.pop().unwrap().await.unwrap(), Err(ProposeError::OutcomeUnknown));
}

#[tokio::test]
async fn batch_that_was_never_proposed_is_retried_in_full() {
    let (batch, _outcomes, mut completions) = in_flight_batch(vec![safe_to_repeat(), unsafe_to_repeat()]);

    batch.retry_all();
    assert_eq!(retried(&mut completions), [(safe_to_repeat(), false), (unsafe_to_repeat(), false)]);
}

#[tokio::test]
async fn each_forwarded_command_gets_its_own_result_and_a_missing_result_is_unknown() {
    let commands = vec![unsafe_to_repeat(), unsafe_to_repeat(), unsafe_to_repeat(), unsafe_to_repeat()];
    let (batch, outcomes, mut completions) = in_flight_batch(commands);

    batch.complete_forwarded(vec![
        ForwardResult::Applied(7, Outcome::Done),
        ForwardResult::NotProposed,
        ForwardResult::Unknown,
    ]);

    assert_eq!(retried(&mut completions), [(unsafe_to_repeat(), false)]);
    let results = futures::future::join_all(outcomes).await;
    assert_eq!(results[0], Ok(Ok(ProposalResult { index: 7, outcome: Outcome::Done })));
    assert!(results[1].is_err(), "the test dropped the retried proposal without a reply");
    assert_eq!(results[2], Ok(Err(ProposeError::OutcomeUnknown)));
    assert_eq!(results[3], Ok(Err(ProposeError::OutcomeUnknown)));
}

#[tokio::test]
async fn entry_encoded_from_borrowed_proposals_decodes_as_an_owned_entry() {
    let all = [pending(safe_to_repeat(), 1).0, pending(unsafe_to_repeat(), 1).0];
    let bytes = encode_entry(Timestamp(5), &all, FeatureLevel(1)).unwrap();
    let read: Entry = stored::decode(stored::Kind::Commands, &bytes).unwrap();

    let proposal = |command| Proposal { proposer: NodeId(2), command };
    let expected =
        Entry { stamp: Timestamp(5), proposals: vec![proposal(safe_to_repeat()), proposal(unsafe_to_repeat())] };
    assert_eq!(read, expected);
}

#[tokio::test]
async fn a_full_queue_and_a_large_command_are_refused_at_once() {
    let (proposer, mut queue) = Proposer::new();
    let deadline = Instant::now() + Duration::from_secs(5);

    let waiting: Vec<_> = (0..=QUEUE_MAX)
        .map(|_| Box::pin(proposer.propose(unsafe_to_repeat(), None, NodeId(1), false, deadline)))
        .collect();
    let first = futures::future::select_all(waiting).await;
    assert_eq!((first.0, first.1), (Err(ProposeError::Overloaded), QUEUE_MAX));

    queue.close();
    let stopped = proposer.propose(unsafe_to_repeat(), None, NodeId(1), false, deadline).await;
    assert_eq!(stopped, Err(ProposeError::Stopped));

    let mut addresses = Addresses { raft: String::new(), grpc: String::new(), wan: None };
    addresses.raft = "a".repeat(COMMAND_BYTES_MAX);
    let large = Command::AnnounceServer { node: NodeId(1), addresses, supports: FeatureLevel(1) };
    let refused = proposer.propose(large, None, NodeId(1), false, deadline).await;
    assert!(matches!(refused, Err(ProposeError::TooLarge { .. })));
}

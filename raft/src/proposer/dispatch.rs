//! The task that dispatches queued commands. It appends them to the log on the leader, and forwards them to the leader
//! on other servers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use carrack_authority::{
    audit::Origin,
    command::Command,
    id::{FeatureLevel, NodeId},
    levels::FORCED_LEVEL,
    outcome::Outcome,
    time::Timestamp,
};
use carrack_proto::{
    raft::ForwardRequest,
    stored::{self, Kind, Schema},
};
use openraft::{errors::ClientWriteError, raft::ClientWriteResult};
use serde::Serialize;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until, timeout},
};

use super::{
    InFlightLimits, PendingProposal, ProposalResult, ProposeError, QUEUE_MAX,
    batch::ProposalQueue,
    in_flight::{BatchCompletion, BatchRoute, InFlightBatch},
    leader_probe::LeaderProbe,
    linger::Linger,
};
use crate::{
    applied::{AppliedState, StatePublisher},
    leader_clock::LeaderClock,
    network::{ForwardResult, PeerChannels, encode_commands, was_not_processed},
    replica::Raft,
    status::{Leadership, Role},
    type_config::{Commands, Completion, LeaderId, TypeConfig},
};

/// Delay before retrying commands that a leader rejected. A leadership change ends the delay early. The delay is needed
/// because servers learn of a new leader at different times.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The task that dispatches queued commands.
pub(crate) struct Dispatcher {
    pub(crate) queue: mpsc::Receiver<PendingProposal>,
    pub(crate) raft: Raft,
    pub(crate) channels: Arc<PeerChannels>,
    pub(crate) clock: Arc<LeaderClock>,
    pub(crate) published: Arc<StatePublisher>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) limits: InFlightLimits,
}

/// The runtime state of the dispatcher's loop.
struct DispatchLoop {
    dispatcher: Dispatcher,
    waiting: ProposalQueue,
    completions: mpsc::Sender<BatchCompletion>,
    entries: usize,
    forwards: usize,
    paused_until: Option<Instant>,
    linger: Option<Linger>,
    leader_probe: LeaderProbe,
}

impl Dispatcher {
    /// Runs until the queue is closed.
    pub(crate) async fn run(self) {
        let in_flight_max = self.limits.entries + self.limits.forwards;
        let (completions, mut completed) = mpsc::channel(in_flight_max);
        let mut running = DispatchLoop {
            dispatcher: self,
            waiting: ProposalQueue::default(),
            completions,
            entries: 0,
            forwards: 0,
            paused_until: None,
            linger: None,
            leader_probe: LeaderProbe::default(),
        };

        let mut arrived = Vec::new();
        loop {
            let capacity = QUEUE_MAX.saturating_sub(running.waiting.len());
            let wake_at = running.wake_at();
            tokio::select! {
                biased;
                Some(completion) = completed.recv() => running.complete_batch(completion),
                changed = running.dispatcher.leadership.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    running.paused_until = None;
                }
                count = running.dispatcher.queue.recv_many(&mut arrived, capacity), if capacity > 0 => {
                    if count == 0 {
                        return;
                    }
                    running.waiting.extend(arrived.drain(..));
                }
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            }

            running.dispatch().await;
        }
    }
}

impl DispatchLoop {
    /// Returns the next time at which the loop must wake without an event: a deadline, a retry or a leader probe.
    fn wake_at(&self) -> Option<Instant> {
        let can_forward = self.forwards < self.dispatcher.limits.forwards;
        let leader_probe_at = self.leader_probe.wake_at().filter(|_| can_forward);
        let linger_until = self.linger.map(|linger| linger.deadline);
        let resume_at = self.paused_until.or(linger_until).or(leader_probe_at).filter(|_| !self.waiting.is_empty());
        self.waiting.next_deadline().into_iter().chain(resume_at).min()
    }

    fn complete_batch(&mut self, completion: BatchCompletion) {
        match completion.route {
            BatchRoute::Entry => self.entries -= 1,
            BatchRoute::Forward => self.forwards -= 1,
        }

        let now = Instant::now();
        if completion.retries.is_empty() {
            self.linger =
                Linger::after_batch(completion.size + self.waiting.len(), now - completion.dispatched_at, now);
            self.leader_probe.reset();
            return;
        }

        self.waiting.requeue(completion.retries);
        self.paused_until = Some(now + RETRY_DELAY);
        if completion.route == BatchRoute::Forward {
            self.leader_probe.mark_stuck(self.dispatcher.leadership.borrow().leader, now);
        }
    }

    async fn dispatch(&mut self) {
        let now = Instant::now();
        self.waiting.expire(now);

        if self.paused_until.is_some_and(|until| until > now) {
            return;
        }
        self.paused_until = None;

        self.linger.take_if(|linger| linger.is_over(self.waiting.len(), now));
        if self.linger.is_some() {
            return;
        }

        let leadership = self.dispatcher.leadership.borrow().clone();
        if leadership.role == Role::Leader {
            self.leader_probe.reset();
            self.write_entries().await;
            return;
        }

        self.probe_for_leader(&leadership, now);
        if let Some((node, address)) = leadership.leader_and_address() {
            self.waiting.fail_if(|pending| pending.is_forwarded, ProposeError::NotLeader);
            self.waiting.fail_if(|pending| !pending.command.is_forwardable(), ProposeError::NotLeader);
            self.forward(node, &address);
        }
    }

    /// Forwards one command to a server that may be the leader, if commands have been stuck for too long.
    fn probe_for_leader(&mut self, leadership: &Leadership, now: Instant) {
        if leadership.leader.is_none() && !self.waiting.is_empty() {
            self.leader_probe.mark_stuck(None, now);
        }

        if self.forwards >= self.dispatcher.limits.forwards {
            return;
        }
        let Some((node, address)) = self.leader_probe.next_target(leadership, now) else { return };
        if let Some(pending) = self.waiting.take_for_probe() {
            tracing::debug!(node, "probing for the leader by forwarding a command to another server");
            self.send(node, &address, vec![pending]);
        }
    }

    async fn write_entries(&mut self) {
        while self.entries < self.dispatcher.limits.entries && !self.waiting.is_empty() {
            // The leader accepts no commands until it has committed its first timestamp.
            let Some((leader, stamp)) = self.dispatcher.clock.stamp() else { return };
            let applied = self.dispatcher.published.current();
            let batch = refuse_above_level(&applied, self.waiting.take_batch());
            if batch.is_empty() {
                continue;
            }

            let flight = InFlightBatch::new(BatchRoute::Entry, batch, self.completions.clone());
            self.entries += 1;
            match encode_entry(stamp, flight.pending(), applied.state.cluster().feature_level()) {
                Ok(bytes) => write(&self.dispatcher.raft, leader, bytes, flight).await,
                Err(error) => {
                    // This should not happen: each command's size was checked on arrival, and a batch is far below the
                    // envelope size limit.
                    tracing::error!(%error, "a Raft log entry cannot be encoded");
                    drop(flight);
                }
            }
        }
    }

    fn forward(&mut self, node: u64, address: &str) {
        while self.forwards < self.dispatcher.limits.forwards && !self.waiting.is_empty() {
            let batch = self.waiting.take_batch();
            self.send(node, address, batch);
        }
    }

    fn send(&mut self, node: u64, address: &str, batch: Vec<PendingProposal>) {
        let flight = InFlightBatch::new(BatchRoute::Forward, batch, self.completions.clone());
        self.forwards += 1;

        let channels = self.dispatcher.channels.clone();
        let address = address.to_owned();
        let wait_max = self.dispatcher.limits.forward_timeout;
        tokio::spawn(async move { forward(&channels, node, &address, wait_max, flight).await });
    }
}

/// Rejects the commands that need a higher feature level than the datacenter's, because some server may be unable to
/// decode them. Returns the rest. This is the first such check for forwarded commands.
fn refuse_above_level(applied: &AppliedState, batch: Vec<PendingProposal>) -> Vec<PendingProposal> {
    let mut writable = Vec::with_capacity(batch.len());
    for pending in batch {
        match applied.state.cluster().check_level(&pending.command) {
            Ok(()) => writable.push(pending),
            Err(refused) => {
                pending.finish(Ok(ProposalResult { index: applied.index, outcome: Outcome::Rejected(refused) }));
            }
        }
    }
    writable
}

/// A borrowed version of [`carrack_authority::command::Entry`] that avoids copying the commands. It serializes to the
/// same bytes.
#[derive(Serialize)]
struct BorrowedEntry<'a> {
    stamp: Timestamp,
    proposals: Vec<BorrowedProposal<'a>>,
}

#[derive(Serialize)]
struct BorrowedProposal<'a> {
    proposer: NodeId,
    command: &'a Command,
}

pub(super) fn encode_entry(
    stamp: Timestamp,
    pending: &[PendingProposal],
    level: FeatureLevel,
) -> Result<Bytes, stored::EncodeError> {
    let proposals =
        pending.iter().map(|pending| BorrowedProposal { proposer: pending.proposer, command: &pending.command });
    let entry = BorrowedEntry { stamp, proposals: proposals.collect() };

    // The higher schema tells a server with an older release that it needs a newer one.
    let is_forced = pending.iter().any(|pending| matches!(pending.command, Command::ForceFeatureLevel));
    let level = if is_forced { level.max(FORCED_LEVEL) } else { level };

    let bytes = match origins(pending) {
        Some(origins) => stored::encode(Kind::AttributedCommands, Schema::for_level(level), &(entry, origins)),
        None => stored::encode(Kind::Commands, Schema::for_level(level), &entry),
    };

    // The entry stays in memory until the log is purged, so it must not keep the vector's spare capacity.
    Ok(Bytes::copy_from_slice(&bytes?))
}

/// Returns the origin of each proposal, or `None` if no proposal has one.
fn origins(pending: &[PendingProposal]) -> Option<Vec<Option<&Origin>>> {
    let origins = pending.iter().map(|pending| pending.origin.as_deref());
    origins.clone().any(|origin| origin.is_some()).then(|| origins.collect())
}

/// Submits a log entry to openraft. The proposals in the batch `flight` receive their outcomes when the entry is
/// applied.
async fn write(raft: &Raft, leader: LeaderId, bytes: Bytes, flight: InFlightBatch) {
    let completion = Completion::new(move |result: ClientWriteResult<TypeConfig>| match result {
        Ok(response) => flight.complete_applied(response.log_id.index, response.data.outcomes),
        Err(ClientWriteError::ForwardToLeader(_) | ClientWriteError::PreconditionFailed(_)) => flight.retry_all(),
        Err(ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::ChangeMembershipError(_)) => drop(flight),
    });

    let written = raft.write(Commands(bytes)).with_leader(leader).responder(completion).await;
    if let Err(error) = written {
        tracing::warn!(%error, "openraft has stopped");
    }
}

/// Forwards a batch to the leader and waits for the results.
async fn forward(channels: &Arc<PeerChannels>, node: u64, address: &str, wait_max: Duration, flight: InFlightBatch) {
    let (commands, origins) = match encode_forwarded(flight.pending()) {
        Ok(encoded) => encoded,
        Err(error) => {
            tracing::error!(%error, "cannot encode commands for forwarding to the leader");
            return;
        }
    };

    let now = Instant::now();
    let wait = flight.pending().iter().map(|pending| pending.deadline.duration_since(now)).max().unwrap_or_default();
    let wait = wait.min(wait_max);
    let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);

    let mut client = channels.control(node, address);
    let request = ForwardRequest { commands, wait_ms, origins };
    // The leader responds by its deadline at the latest, so wait only slightly longer than that.
    match timeout(wait + RETRY_DELAY, client.forward(request)).await {
        Ok(Ok(response)) => match stored::decode::<Vec<ForwardResult>>(Kind::Outcomes, &response.get_ref().outcomes) {
            Ok(results) => flight.complete_forwarded(results),
            Err(error) => {
                tracing::error!(%error, leader = node, "cannot decode the leader's response to forwarded commands")
            }
        },
        Ok(Err(status)) if was_not_processed(&status) => {
            tracing::debug!(status = %carrack_ports::error_chain::describe(&status), leader = node, "forwarded commands were rejected or did not reach the leader");
            flight.retry_all();
        }
        Ok(Err(status)) => {
            tracing::debug!(status = %carrack_ports::error_chain::describe(&status), leader = node, "forwarding commands to the leader failed; their outcome is unknown")
        }
        Err(_) => tracing::debug!(leader = node, "timed out waiting for the leader's response to forwarded commands"),
    }
}

/// Encodes the commands of a batch and their origins. The origins are empty if no command has one.
fn encode_forwarded(pending: &[PendingProposal]) -> Result<(Bytes, Bytes), stored::EncodeError> {
    let commands: Vec<&Command> = pending.iter().map(|pending| &pending.command).collect();
    let commands = encode_commands(&commands)?;

    let origins = match origins(pending) {
        Some(origins) => stored::encode(Kind::Origins, Schema::FIRST, &origins)?,
        None => Vec::new(),
    };

    Ok((commands, origins.into()))
}

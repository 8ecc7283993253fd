//! openraft's state machine. It decodes and applies a batch of log entries, publishes one new version of the state, and
//! only then responds to the proposers. A caller that receives an outcome therefore sees its effect in the published
//! state.

use std::{collections::BTreeSet, io, sync::Arc};

use carrack_authority::{
    id::FeatureLevel,
    outcome::{Outcome, WatchKey},
    state::State,
};
use carrack_proto::stored;
use futures::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, OptionalSend,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};

use crate::{
    applied::StatePublisher,
    ports::{ApplyObserver, AuditSink, CommittedChange, FatalHook},
    snapshot::{Builder, Snapshot, SnapshotData, Snapshots},
    state_digests::StateDigests,
    type_config::{Entry, EntryOutcomes, LogId, SnapshotMeta, StoredMembership, TypeConfig},
};

pub(crate) struct StateMachine {
    state: State,
    /// The highest feature level that this server can apply.
    supports: FeatureLevel,
    last: Option<LogId>,
    membership: StoredMembership,
    published: Arc<StatePublisher>,
    snapshots: Snapshots,
    digests: Arc<StateDigests>,
    observer: Option<Arc<dyn ApplyObserver>>,
    audit: Option<Arc<dyn AuditSink>>,
    fatal: FatalHook,
}

impl StateMachine {
    /// Creates the state machine from a snapshot, or with an empty state if there is none.
    pub(crate) fn new(
        loaded: Option<(SnapshotMeta, State)>,
        supports: FeatureLevel,
        snapshots: Snapshots,
        digests: Arc<StateDigests>,
        observer: Option<Arc<dyn ApplyObserver>>,
        fatal: FatalHook,
    ) -> Self {
        let (meta, state) = loaded.unwrap_or_default();
        let (index, term) = index_and_term(meta.last_log_id);
        let published = Arc::new(StatePublisher::new(index, term, state.clone()));
        if let Some(observer) = &observer {
            observer.installed(index, &state);
        }

        let last = meta.last_log_id;
        let membership = meta.last_membership;
        Self { state, supports, last, membership, published, snapshots, digests, observer, audit: None, fatal }
    }

    /// Reports all changes from now on to `audit`. `log_end` is the last index of the Raft log.
    pub(crate) fn set_audit_sink(&mut self, audit: Arc<dyn AuditSink>, log_end: u64) {
        audit.opened(index_and_term(self.last).0, &self.state, log_end);
        self.audit = Some(audit);
    }

    /// Returns the publisher through which readers access the applied state.
    pub(crate) fn published(&self) -> Arc<StatePublisher> {
        self.published.clone()
    }

    fn apply_entry(
        &mut self,
        entry: Entry,
        touched: &mut BTreeSet<WatchKey>,
        changes: &mut Vec<CommittedChange>,
    ) -> Result<Vec<Outcome>, io::Error> {
        let log_id = entry.log_id;
        let outcomes = match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership);
                Vec::new()
            }
            EntryPayload::Normal(commands) => {
                let (commands, mut origins) = stored::decode_entry(&commands.0).map_err(|error| {
                    (self.fatal)(&format!("Raft log entry {} cannot be applied: {error}", log_id.index));
                    io::Error::new(io::ErrorKind::InvalidData, error)
                })?;
                if let Some(needs) = commands.proposals.iter().map(|proposal| proposal.command.level()).max() {
                    self.check_level(&format!("Raft log entry {}", log_id.index), needs)?;
                }

                let before = self.state.now();
                let mut transitions = self.audit.as_ref().map(|_| Vec::new());
                let mut applied = self.state.apply_audited(log_id.index, &commands, transitions.as_mut());
                changes.extend(transitions.into_iter().flatten().map(|transition| CommittedChange {
                    proposal: commands.proposals[transition.position].clone(),
                    origin: origins.get_mut(transition.position).and_then(Option::take),
                    transition,
                }));

                self.digests.on_entry_applied(log_id.index, before, &self.state);
                touched.append(&mut applied.touched);
                if let Some(observer) = &self.observer {
                    observer.applied(log_id.index, &commands, &applied.outcomes, &self.state);
                }

                self.check_level("the datacenter", self.state.cluster().feature_level())?;
                applied.outcomes
            }
        };

        self.last = Some(log_id);
        Ok(outcomes)
    }

    /// Exits the process if `needs` is above this server's feature level. Continuing would make its state diverge from
    /// that of the other servers.
    fn check_level(&self, what: &str, needs: FeatureLevel) -> Result<(), io::Error> {
        if needs <= self.supports {
            return Ok(());
        }

        let supports = self.supports;
        let text = format!(
            "{what} needs feature level {needs}, but this carrack release only supports level {supports}: start a \
             newer one"
        );
        (self.fatal)(&text);
        Err(io::Error::other(text))
    }

    fn publish(&self, touched: Option<&BTreeSet<WatchKey>>) {
        let (index, term) = index_and_term(self.last);
        self.published.publish(index, term, self.state.clone(), touched);
    }
}

fn index_and_term(last: Option<LogId>) -> (u64, u64) {
    last.map_or((0, 0), |last| (last.index, last.leader_id.term))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut touched = BTreeSet::new();
        let mut responses: Vec<(ApplyResponder<TypeConfig>, EntryOutcomes)> = Vec::new();

        while let Some((entry, responder)) = entries.try_next().await? {
            let mut changes = Vec::new();
            let outcomes = self.apply_entry(entry, &mut touched, &mut changes)?;

            if let Some(audit) = &self.audit {
                for change in changes {
                    audit.applied(change).await;
                }
            }
            if let Some(responder) = responder {
                responses.push((responder, EntryOutcomes { outcomes }));
            }
            // Yield regularly, so that catching up on a long log does not starve heartbeat handling on this thread.
            tokio::task::consume_budget().await;
        }

        self.publish(Some(&touched));
        for (responder, response) in responses {
            responder.send(response);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let meta = SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() };
        self.snapshots.builder(meta, self.state.clone()).after_checkpoint_of(self.audit.clone())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> Result<(), io::Error> {
        let loaded = match snapshot {
            SnapshotData::Received(received) => self.snapshots.commit_received(*received).await,
            SnapshotData::Stored(stored) => self.snapshots.load(stored).await,
        };
        let (found, state) = loaded.map_err(io::Error::other)?;
        if found != *meta {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the snapshot's content does not match the metadata in the install request",
            ));
        }
        self.check_level("the leader's snapshot", state.cluster().feature_level())?;

        if let Some(audit) = &self.audit {
            audit.installed(index_and_term(self.last).0 + 1..=index_and_term(meta.last_log_id).0, &state).await;
        }

        self.state = state;
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();

        if let Some(observer) = &self.observer {
            observer.installed(index_and_term(self.last).0, &self.state);
        }
        self.publish(None);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.current())
    }
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use carrack_authority::{command::Entry as Commands, id::NodeId, time::Timestamp};
    use carrack_ports::{Directory, NamedThreads};
    use carrack_proto::stored::{HEADER_BYTES, Kind, Schema};

    use super::*;
    use crate::type_config::{Commands as Bytes, LeaderId};

    async fn machine(directory: &std::path::Path) -> (StateMachine, Arc<Mutex<Vec<String>>>) {
        let files = Arc::new(Directory::open(directory).unwrap());
        let (snapshots, loaded) = Snapshots::open(files, Arc::new(NamedThreads)).await.unwrap();

        let fatal_errors = Arc::new(Mutex::new(Vec::new()));
        let reasons = fatal_errors.clone();
        let fatal: FatalHook = Arc::new(move |reason| reasons.lock().push(reason.to_owned()));

        let digests = Arc::new(StateDigests::new(NodeId(1), std::time::Duration::from_secs(60)));
        (StateMachine::new(loaded, FeatureLevel::SUPPORTED, snapshots, digests, None, fatal), fatal_errors)
    }

    fn entry(index: u64, bytes: Vec<u8>) -> Result<EntryResponder<TypeConfig>, io::Error> {
        let log_id = LogId { leader_id: LeaderId { term: 3, node_id: 1 }, index };
        Ok((Entry { log_id, payload: EntryPayload::Normal(Bytes(bytes.into())) }, None))
    }

    fn stamp(stamp: u64) -> Vec<u8> {
        let commands = Commands { stamp: Timestamp(stamp), proposals: Vec::new() };
        stored::encode(Kind::Commands, Schema::FIRST, &commands).unwrap()
    }

    #[tokio::test]
    async fn batch_of_entries_is_published_as_one_version() {
        let directory = tempfile::tempdir().unwrap();
        let (mut machine, _) = machine(directory.path()).await;
        let published = machine.published();
        let before = published.current();

        machine.apply(futures::stream::iter([entry(4, stamp(10)), entry(5, stamp(20))])).await.unwrap();
        let after = published.current();

        assert_eq!((before.index, before.state.now()), (0, Timestamp::EPOCH));
        assert_eq!((after.index, after.term, after.state.now()), (5, 3, Timestamp(20)));
    }

    #[tokio::test]
    async fn entry_with_a_newer_schema_is_fatal_and_is_not_applied() {
        let directory = tempfile::tempdir().unwrap();
        let (mut machine, fatal_errors) = machine(directory.path()).await;

        let mut newer = stamp(30);
        newer[2] = 200;
        let (header, payload) = newer.split_at_mut(HEADER_BYTES);
        let sum = crc32c::crc32c_append(crc32c::crc32c(&header[..10]), payload);
        header[10..].copy_from_slice(&sum.to_le_bytes());

        machine.apply(futures::stream::iter([entry(7, newer)])).await.unwrap_err();

        let reasons = fatal_errors.lock();
        assert!(reasons[0].contains("entry 7") && reasons[0].contains("schema version 200"), "{reasons:?}");
        assert_eq!(machine.published().current().index, 0);
    }
}

//! Rebuilds a state one record at a time, so that a snapshot is never in memory both as records and as a state.

use std::{collections::BTreeSet, sync::Arc};

use super::{InvalidSnapshot, StateHead, StateRecord, contradiction};
use crate::{
    issuance::{Holder, IssuanceLog},
    state::State,
};

/// The highest counter value accepted from a snapshot. No real counter reaches it, and incrementing it cannot overflow.
const COUNTER_MAX: u64 = u64::MAX / 2;

/// A state that is being restored from snapshot records.
#[derive(Default)]
pub struct StateBuilder {
    /// `None` until the header record has arrived.
    state: Option<State>,
    holders: BTreeSet<Arc<Holder>>,
}

impl StateBuilder {
    /// Adds the next record. The builder must be discarded after an error.
    pub fn push(&mut self, record: StateRecord) -> Result<(), InvalidSnapshot> {
        if let Some(state) = &mut self.state {
            return state.put_record(record, &mut self.holders);
        }
        let StateRecord::Head(head) = record else { return Err(InvalidSnapshot::NoHead) };
        let counters = [head.next_node.0, head.mesh_activation, head.server_activation, head.issuance_length];
        if let Some(last) = counters.into_iter().find(|counter| *counter > COUNTER_MAX) {
            return Err(contradiction("the snapshot header", format!("the counter {last} exceeds {COUNTER_MAX}")));
        }
        self.state = Some(State::from_head(&head));
        Ok(())
    }

    /// Runs the checks that need all records, and returns the state.
    pub fn finish(self) -> Result<State, InvalidSnapshot> {
        let mut state = self.state.ok_or(InvalidSnapshot::NoHead)?;
        state.revisions.rebuild_uppercase_revisions(&state.access);
        if let Some(sequence) = state.issuance.issuances.names_without_record() {
            return Err(contradiction(
                format!("the DNS name list of issuance record {sequence}"),
                "the issuance record does not exist",
            ));
        }
        if state.cluster.identity.is_none() && state.to_records().nth(1).is_some() {
            return Err(contradiction(
                "a missing datacenter record",
                "the snapshot contains other records, which require a datacenter record",
            ));
        }
        Ok(state)
    }
}

impl State {
    fn from_head(head: &StateHead) -> Self {
        let mut state = Self { index: head.index, ..Self::default() };
        state.cluster.now = head.now;
        state.cluster.next_node = head.next_node.0;
        state.roots.config = head.config;
        state.issuance.issuances = IssuanceLog::with_head(head.issuance_head, head.issuance_length);
        state.roots.mesh.activation = head.mesh_activation;
        state.roots.server.activation = head.server_activation;
        state.access.acl.bootstrapped = head.acl_bootstrapped;
        state
    }
}

//! Tracks each server's Raft role and term, and records changes in the trace.

use std::collections::BTreeMap;

use carrack_raft::Role;

use super::shared::RunContext;
use crate::trace::{EventDetail, Kind};

/// The last observed Raft role and term of each running server.
#[derive(Default)]
pub(super) struct RoleTracker(BTreeMap<String, (Role, u64)>);

impl RoleTracker {
    /// Adds a trace event for each server whose role or term has changed since the last call.
    pub(super) fn record_changes(&mut self, shared: &RunContext) {
        for (host, server) in &shared.servers {
            let Some(context) = server.context() else {
                self.0.remove(host);
                continue;
            };

            let leadership = context.replica.subscribe();
            let role = leadership.borrow().role;
            let term = leadership.borrow().term;
            if self.0.get(host) != Some(&(role, term)) {
                self.0.insert(host.clone(), (role, term));
                let description = match role {
                    Role::Learner => "is a learner",
                    Role::Follower => "is a follower",
                    Role::Candidate => "is a candidate",
                    Role::Leader => "is the leader",
                    Role::Stopped => "has stopped Raft",
                };
                shared.note_detail(
                    host,
                    Kind::Leader,
                    EventDetail::Role(role, term),
                    format!("{description} in term {term}"),
                );
            }
        }
    }
}

//! Tracks each server's Raft role and term, and records changes in the trace.

use std::collections::BTreeMap;

use carrack_raft::Role;

use super::shared::RunContext;
use crate::trace::{EventDetail, Kind};

/// The last observed Raft role and term of each running server.
#[derive(Default)]
pub(super) struct RoleTracker(BTreeMap<String, (Role, u64)>);

impl RoleTracker {
    /// Notes the roles that have changed since the last call.
    pub(super) fn follow(&mut self, shared: &RunContext) {
        for (host, server) in &shared.servers {
            let Some(context) = server.context() else {
                self.0.remove(host);
                continue;
            };
            let leadership = context.replica.subscribe();
            let (role, term) = (leadership.borrow().role, leadership.borrow().term);
            if self.0.get(host) != Some(&(role, term)) {
                self.0.insert(host.clone(), (role, term));
                let does = match role {
                    Role::Learner => "learns",
                    Role::Follower => "follows",
                    Role::Candidate => "asks for votes",
                    Role::Leader => "leads",
                    Role::Stopped => "has left consensus",
                };
                shared.note_detail(host, Kind::Leader, EventDetail::Role(role, term), format!("{does} in term {term}"));
            }
        }
    }
}

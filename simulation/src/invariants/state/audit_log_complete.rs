//! Invariant: a server's audit log records each new token, policy, role and intention that the server applied exactly
//! once, across crashes. Its hash chain is intact. A server whose disk has failed may have gaps, but it never records a
//! committed change twice.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{Command, Outcome};
use carrack_base::data_directory::AUDIT;
use carrack_server::audit::{
    record::{LogName, Record},
    verify::Verifier,
};

use crate::{
    disk::DiskEvent,
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
};

const NAME: &str = "audit_log_complete";
/// A change that was applied this recently may still be waiting for the periodic flush of the audit log.
const FLUSHED_WITHIN_MICROS: u64 = 5_000_000;

/// Identifies a command by the Raft index of its log entry and its position within that entry.
type ChangeId = (u64, usize);

#[derive(Default)]
pub(crate) struct AuditLogComplete {
    /// The audited changes that each host has applied, each with the time at which the host last applied it.
    applied: BTreeMap<String, BTreeMap<ChangeId, u64>>,
    /// The hosts whose disks have failed or lost data. Their audit logs may have gaps.
    faulty: BTreeSet<String>,
}

impl Invariant for AuditLogComplete {
    fn on_disk_event(&mut self, _context: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        let has_lost_files = matches!(event, DiskEvent::Crashed { files, .. } if !files.is_empty());
        if has_lost_files
            || matches!(event, DiskEvent::FaultInjected { .. } | DiskEvent::Wiped { .. } | DiskEvent::Restored)
        {
            self.faulty.insert(host.into());
        }
    }

    fn on_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (position, (proposal, outcome)) in applied.commands.proposals.iter().zip(&*applied.outcomes).enumerate() {
            // Count only commands that certainly change an object, because a no-op has no audit record.
            let is_change = match &proposal.command {
                command if let Some(token) = command.token() => {
                    applied.before.access().acl().token(token.accessor, applied.before.now()).is_none()
                }
                Command::PutPolicy { policy, .. } => applied.before.access().acl().policy(policy.id).is_none(),
                Command::PutRole { role, .. } => applied.before.access().acl().role(role.id).is_none(),
                Command::PutIntention { intention, .. } => {
                    applied.before.access().intentions().find_by_key(intention.key()).is_none()
                }
                _ => false,
            };

            if is_change && *outcome == Outcome::Done {
                let changes = self.applied.entry(applied.host.to_string()).or_default();
                changes.insert((applied.index, position), context.shared.clock.micros());
            }
        }
    }

    fn on_run_end(&mut self, context: &InvariantContext<'_>) {
        let settled = context.shared.clock.micros().saturating_sub(FLUSHED_WITHIN_MICROS);
        for (host, changes) in self.applied.iter().filter(|(host, _)| context.views.contains_key(*host)) {
            let files = context.shared.servers[host].disk.view().written.files.remove(AUDIT).unwrap_or_default();
            let text: String = files.values().map(|bytes| String::from_utf8_lossy(bytes)).collect();

            let is_faulty = self.faulty.contains(host);
            let expected = changes.iter().filter(|(_, at)| **at < settled && !is_faulty).map(|(id, _)| *id);
            for problem in problems(&text, expected, is_faulty) {
                context.shared.violate(NAME, format!("the audit log of {host}: {problem}"));
            }
        }
    }
}

fn problems(text: &str, expected: impl Iterator<Item = ChangeId>, is_faulty: bool) -> Vec<String> {
    let mut verifier = Verifier::default();
    let mut recorded = BTreeSet::new();
    let mut problems = Vec::new();

    for line in text.lines() {
        verifier.check(line, &"simulated disk");
        if let Some(id) = Record::parse(line).and_then(|record| record.change_id()).filter(|id| !recorded.insert(*id)) {
            problems.push(format!("command {} of entry {} is recorded twice", id.2, id.1));
        }
    }

    let recorded: BTreeSet<_> = recorded
        .into_iter()
        .filter(|id| id.3 != LogName::Denials)
        .map(|(_, index, position, _)| (index, position))
        .collect();
    let missing = expected.filter(|id| !recorded.contains(id));
    problems.extend(
        missing.map(|(index, position)| format!("command {position} of entry {index} was applied but not recorded")),
    );

    problems.extend(verifier.finish().problems.into_iter().filter(|_| !is_faulty));
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_repeated_record_is_a_violation() {
        let line = serde_json::to_string(&Record { index: Some(7), position: Some(1), ..Record::default() }).unwrap();
        assert_eq!(problems(&line, [(7, 1)].into_iter(), true), [""; 0]);
        assert_eq!(problems(&line, [(7, 2)].into_iter(), true), ["command 2 of entry 7 was applied but not recorded"]);
        assert_eq!(
            problems(&format!("{line}\n{line}"), [].into_iter(), true),
            ["command 1 of entry 7 is recorded twice"]
        );
    }
}

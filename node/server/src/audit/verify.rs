//! Verifies the hash chains of audit logs, and compares them with heads that were saved earlier.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::id::Digest;
use serde::{Deserialize, Serialize};

use super::record::{LogName, NO_RECORD, Record};

/// Maximum number of problems that are listed. Further ones are only counted.
const PROBLEMS_MAX: usize = 100;
/// Maximum number of chains: far more than the servers that a federation has had.
const CHAINS_MAX: usize = 10_000;

/// The extent of one hash chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Head {
    pub datacenter: String,
    pub server: String,
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    pub node_id: Option<u64>,
    pub log: LogName,
    /// The oldest record that is still in the files.
    pub first_sequence: u64,
    pub sequence: u64,
    pub hash: String,
}

/// The result of a verification.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Report {
    pub heads: Vec<Head>,
    #[serde(default)]
    pub problems: Vec<String>,
    /// The findings that do not indicate tampering, such as a replaced server.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub notes: BTreeSet<String>,
}

/// The datacenter, server and log of a chain.
type ChainId = (String, String, LogName);

/// Verifies lines in the order in which they are stored. The lines of different chains may be interleaved.
#[derive(Default)]
pub struct Verifier {
    chains: BTreeMap<ChainId, Head>,
    /// The saved heads that have not been reached yet.
    saved: BTreeMap<ChainId, Head>,
    /// The chain of the previous line of the current file or log.
    current: Option<ChainId>,
    /// The number of damaged lines since the last intact one.
    damaged: u64,
    /// The datacenter and the ID of each of its servers, if a server has reported them. They override the IDs in the
    /// records, which an attacker with access to the files can forge.
    members: Option<(String, BTreeMap<String, u64>)>,
    /// The chains with a record that contradicts the saved head.
    contradicted: BTreeSet<ChainId>,
    notes: BTreeSet<String>,
    problems: Vec<String>,
    problem_count: usize,
}

fn describe((datacenter, server, log): &ChainId) -> String {
    format!("the {log} log of {datacenter}/{server}")
}

impl Verifier {
    pub fn new(saved: impl IntoIterator<Item = Head>) -> Self {
        let saved = saved.into_iter().map(|head| ((head.datacenter.clone(), head.server.clone(), head.log), head));
        Self { saved: saved.collect(), ..Self::default() }
    }

    /// Sets the current servers of a datacenter, by name.
    pub fn set_members(&mut self, datacenter: String, node_ids: BTreeMap<String, u64>) {
        self.members = Some((datacenter, node_ids));
    }

    /// Marks the start of another log, so that a damaged line is not attributed to the previous one.
    pub fn start_log(&mut self) {
        self.current = None;
        self.damaged = 0;
    }

    /// Checks the next line. `location` says where it is stored.
    pub fn check(&mut self, line: &str, location: &dyn std::fmt::Display) {
        let Some((record, hash)) = Record::parse_verified(line) else { return self.report_damage(line, location) };
        let id = (record.datacenter.clone(), record.server.clone(), record.log);
        let follows_damage = std::mem::take(&mut self.damaged) > 0;

        if self.starts_replacement(&id, &record) {
            self.chains.remove(&id);
            self.note(format!("{}/{} started new logs, as it does after a rejoin with an empty disk", id.0, id.1));
        }
        if let Some(problem) = self.link_problem(&id, &record).filter(|_| !follows_damage) {
            self.report(format!("in {}, {problem} ({location})", describe(&id)));
        }
        self.compare_with_saved(&id, &record, hash);

        if self.chains.len() >= CHAINS_MAX && !self.chains.contains_key(&id) {
            return self.report(format!("the input has more than {CHAINS_MAX} different logs ({location})"));
        }

        let Record { datacenter, server, node_id, log, sequence, .. } = record;
        let node_id = self.members.as_ref().and_then(|(_, ids)| ids.get(&server).copied()).or(node_id);
        let first_sequence = self.chains.get(&id).map_or(sequence, |head| head.first_sequence.min(sequence));
        self.chains.insert(
            id.clone(),
            Head { datacenter, server, node_id, log, first_sequence, sequence, hash: hash.to_string() },
        );
        self.current = Some(id);
    }

    /// No field of a damaged line can be trusted, so its sequence number is derived from the line before it if possible.
    fn report_damage(&mut self, line: &str, location: &dyn std::fmt::Display) {
        self.damaged += 1;
        let record = match (self.current.as_ref().and_then(|id| self.chains.get_key_value(id)), Record::parse(line)) {
            (Some((id, head)), _) => {
                format!("record {} in {}", head.sequence.saturating_add(self.damaged), describe(id))
            }
            (None, Some(parsed)) => {
                format!("record {} in {}", parsed.sequence, describe(&(parsed.datacenter, parsed.server, parsed.log)))
            }
            (None, None) => "the oldest record".into(),
        };
        self.report(format!("{record} was changed or damaged: it does not match its hash ({location})"));
    }

    /// Returns whether a record is the first of a new server that has the name of the chain's server.
    fn starts_replacement(&self, id: &ChainId, record: &Record) -> bool {
        let is_first = record.sequence == 1 && record.previous == NO_RECORD.to_string();
        // One server's own files never contain two chains.
        let may_be_new =
            |head: &Head| self.members.is_none() && (head.node_id.is_none() || head.node_id != record.node_id);
        is_first && self.chains.get(id).is_some_and(may_be_new)
    }

    fn link_problem(&self, id: &ChainId, record: &Record) -> Option<String> {
        let sequence = record.sequence;
        let Some(head) = self.chains.get(id) else {
            let is_wrong = sequence == 1 && record.previous != NO_RECORD.to_string();
            return is_wrong.then(|| "record 1 has a predecessor, so the records were renumbered".into());
        };

        let last = head.sequence;
        let next = head.sequence.saturating_add(1);
        Some(match sequence.checked_sub(next) {
            Some(0) if record.previous == head.hash => return None,
            Some(0) => format!("record {last} was replaced: record {sequence} has another hash for it"),
            Some(1) => format!("record {next} was removed or moved"),
            Some(_) => format!("records {next} to {} were removed or moved", sequence - 1),
            None => format!("record {sequence} is out of order: it follows record {last}"),
        })
    }

    fn compare_with_saved(&mut self, id: &ChainId, record: &Record, hash: Digest) {
        let Some(saved) = self.saved.get(id) else { return };
        let found = match record.sequence.checked_sub(saved.sequence) {
            Some(0) => hash.to_string(),
            Some(1) => record.previous.clone(),
            _ => return,
        };

        if saved.hash == found {
            self.saved.remove(id);
            self.contradicted.remove(id);
        } else {
            self.contradicted.insert(id.clone());
        }
    }

    /// Returns whether the server of a saved head has since been removed, or replaced by one with the same name.
    fn is_replaced(&self, saved: &Head) -> bool {
        let current = match &self.members {
            Some((datacenter, _)) if *datacenter != saved.datacenter => return false,
            Some((_, ids)) if !ids.contains_key(&saved.server) => return true,
            Some((_, ids)) => ids.get(&saved.server).copied(),
            None => {
                let is_same = |head: &&Head| (&head.datacenter, &head.server) == (&saved.datacenter, &saved.server);
                self.chains.values().filter(is_same).filter_map(|head| head.node_id).max()
            }
        };
        saved.node_id.zip(current).is_some_and(|(saved, current)| saved < current)
    }

    /// Adds a finding that does not indicate tampering.
    pub fn note(&mut self, note: String) {
        self.notes.extend((self.notes.len() < PROBLEMS_MAX).then_some(note));
    }

    /// Adds a problem that prevented the verification of a log.
    pub fn report(&mut self, problem: String) {
        self.problem_count += 1;
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        }
    }

    pub fn finish(mut self) -> Report {
        for (id, saved) in std::mem::take(&mut self.saved) {
            if self.is_replaced(&saved) {
                self.note(format!(
                    "{}/{} was removed or replaced after its heads were saved, so they were not compared",
                    id.0, id.1
                ));
                continue;
            }

            if self.contradicted.contains(&id) {
                let sequence = saved.sequence;
                let log = describe(&id);
                self.report(format!(
                    "record {sequence} in {log} differs from the saved head, so the log was rewritten or replaced"
                ));
                continue;
            }

            let cause = match self.chains.get(&id) {
                None => "the log is empty or was not read".into(),
                Some(head) if head.sequence < saved.sequence => {
                    format!("the log ends at record {}, so it was truncated", head.sequence)
                }
                Some(head) => {
                    format!("the oldest record is {}, so the saved one was deleted or rotated out", head.first_sequence)
                }
            };
            self.report(format!(
                "the saved head, record {}, is missing from {}: {cause}",
                saved.sequence,
                describe(&id)
            ));
        }

        let unlisted = self.problem_count - self.problems.len();
        self.problems.extend((unlisted > 0).then(|| format!("{unlisted} more problems are not listed")));
        Report { heads: self.chains.into_values().collect(), problems: self.problems, notes: self.notes }
    }
}

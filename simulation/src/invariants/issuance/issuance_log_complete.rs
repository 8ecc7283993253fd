//! Invariant: every certificate that a client received has exactly one record in the issuance log. No record covers two
//! certificates. Sequence numbers have no gaps, and the hash chain matches the one computed from the committed
//! commands. The format is defined in `carrack_authority::issuance`, and the idea comes from Certificate Transparency
//! (RFC 9162 section 2).

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome,
    id::{Digest, Serial},
    issuance::{EMPTY_HEAD, Issuance, link},
    time::Timestamp,
    x509::{CertificateFacts, leaf_name::LeafName},
};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, ClientEvent, InstalledSnapshot},
};

const NAME: &str = "issuance_log_complete";

/// The fields of an issuance log record that this invariant checks.
#[derive(Clone, Copy)]
struct Record {
    sequence: u64,
    certificate: Digest,
    not_after: Timestamp,
}

pub(crate) struct IssuanceLogComplete {
    records: BTreeMap<Serial, Record>,
    received: BTreeMap<Serial, Digest>,
    /// The expected head and length of the issuance log's hash chain after each Raft entry, by Raft log index.
    heads: BTreeMap<u64, (Digest, u64)>,
    head: Digest,
    length: u64,
    /// The highest cluster time so far. Issuance records that had expired by then stay deleted, even if an operator has
    /// since set cluster time back.
    latest: Timestamp,
}

impl Default for IssuanceLogComplete {
    fn default() -> Self {
        let (records, received, heads) = Default::default();
        Self { records, received, heads, head: EMPTY_HEAD, length: 0, latest: Timestamp::EPOCH }
    }
}

impl Invariant for IssuanceLogComplete {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let mut now =
            applied.before.cluster().clock().to_cluster_time(applied.commands.stamp).max(applied.before.now());
        self.latest = self.latest.max(now);

        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if let (Command::SetTimeBack { .. }, Outcome::Done) = (&proposal.command, outcome) {
                now = applied.after.now();
            }
            if let (Some((issuance, names)), Outcome::Recorded { sequence }) = (proposal.command.leaf(), outcome)
                && let Err(text) = self.record((applied.index, now), (issuance, &names), *sequence)
            {
                context.shared.violate(NAME, format!("entry {}: {text}", applied.index));
            }
        }

        self.heads.insert(applied.index, (self.head, self.length));
    }

    fn on_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let log = applied.after.issuance().log();
        self.compare(context, applied.index, &applied.host, (log.head(), log.length()));
    }

    fn on_snapshot_install(&mut self, context: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        let log = installed.state.issuance().log();
        self.compare(context, installed.index, &installed.host, (log.head(), log.length()));
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let (ClientEvent::LeafReceived { certificate, .. } | ClientEvent::AgentLeafReceived { certificate, .. }) =
            event
        else {
            return;
        };
        let Ok(facts) = CertificateFacts::read(certificate.as_bytes()) else { return };

        if self.received.insert(facts.serial, certificate.digest()).is_some() {
            context.shared.violate(NAME, format!("clients received two leaves with serial {}", facts.serial));
        }
        self.check_recorded(context, &facts.serial, certificate.digest());
    }

    fn on_run_end(&mut self, context: &InvariantContext<'_>) {
        for (host, view) in context.views {
            let is_core = context.shared.servers.get(host).is_some_and(|server| server.is_core());
            let is_behind = self.heads.keys().next_back() > Some(&view.applied);
            if !is_core || is_behind {
                continue;
            }

            for serial in self.received.keys() {
                let Some(record) = self.records.get(serial) else { continue };
                let is_live = record.not_after >= view.state.now().max(self.latest);
                let found = view.state.issuance().log().find(serial).map(|found| found.sequence);
                if is_live && found != Some(record.sequence) {
                    let text = format!(
                        "the issuance log of {host} has sequence number {found:?} for leaf {serial}, expected {}",
                        record.sequence
                    );
                    context.shared.violate(NAME, text);
                }
            }
        }
    }
}

impl IssuanceLogComplete {
    fn record(
        &mut self,
        (index, now): (u64, Timestamp),
        (issuance, names): (&Issuance, &BTreeSet<LeafName>),
        sequence: u64,
    ) -> Result<(), String> {
        let serial = issuance.serial;
        if let Some(former) = self.records.get(&serial) {
            let is_same = former.sequence == sequence && former.certificate == issuance.certificate;
            return if is_same {
                Ok(())
            } else {
                Err(format!(
                    "serial {serial} has two records, with sequence numbers {} and {sequence}",
                    former.sequence
                ))
            };
        }

        if sequence != self.length + 1 {
            return Err(format!("a record has sequence number {sequence}, expected {}", self.length + 1));
        }

        self.length = sequence;
        self.head = link(&self.head, sequence, index, now, issuance, names);
        let certificate = issuance.certificate;
        let not_after = issuance.not_after;
        self.records.insert(serial, Record { sequence, certificate, not_after });
        Ok(())
    }

    fn compare(&self, context: &InvariantContext<'_>, index: u64, host: &str, found: (Digest, u64)) {
        let expected = self.heads.range(..=index).next_back().map_or((EMPTY_HEAD, 0), |(_, head)| *head);
        if found != expected {
            let text = format!(
                "after entry {index}, the issuance log of {host} has (head, length) {found:?}, expected {expected:?} \
                 from the committed commands"
            );
            context.shared.violate(NAME, text);
        }
    }

    /// Checks that a leaf that a client received is in the issuance log. A server returns a leaf only after its record
    /// is committed.
    fn check_recorded(&self, context: &InvariantContext<'_>, serial: &Serial, certificate: Digest) {
        match self.records.get(serial) {
            Some(record) if record.certificate == certificate => {}
            Some(_) => {
                context.shared.violate(NAME, format!("the record of leaf {serial} is for a different certificate"))
            }
            None => {
                context.shared.violate(NAME, format!("a client received leaf {serial}, which has no issuance record"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::Command;

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, issuance, received};

    fn record(records: &[(u8, u64)]) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut invariant = IssuanceLogComplete::default();
        for (index, (serial, sequence)) in records.iter().enumerate() {
            let command = Command::RecordIssuance(issuance(*serial));
            let outcome = Outcome::Recorded { sequence: *sequence };
            invariant.on_first_apply(&fixture.context(), &applied("a", index as u64 + 1, &[command], &[outcome]));
        }
        fixture
    }

    #[test]
    fn allows_consecutive_sequence_numbers_and_a_retry() {
        record(&[(1, 1), (2, 2), (1, 1), (3, 3)]).assert_holds();
    }

    #[test]
    fn detects_a_gap_and_a_duplicate_record() {
        record(&[(1, 1), (2, 3)]).assert_violated(NAME);
        record(&[(1, 1), (1, 2)]).assert_violated(NAME);
    }

    #[test]
    fn detects_a_hash_chain_that_does_not_match_the_commands() {
        let fixture = InvariantFixture::new();
        let mut invariant = IssuanceLogComplete::default();
        let command = Command::RecordIssuance(issuance(1));
        let entry = applied("a", 1, &[command], &[Outcome::Recorded { sequence: 1 }]);

        invariant.on_apply(&fixture.context(), &entry);
        fixture.assert_holds();

        invariant.on_first_apply(&fixture.context(), &entry);
        invariant.on_apply(&fixture.context(), &entry);
        fixture.assert_violated(NAME);
    }

    #[test]
    fn detects_a_leaf_without_a_record() {
        let fixture = InvariantFixture::new();
        let mut invariant = IssuanceLogComplete::default();

        invariant.on_client_event(&fixture.context(), &received(0));
        fixture.assert_violated(NAME);
    }
}

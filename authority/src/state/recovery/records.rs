//! Converts this part's tables to and from snapshot records, and compares them for the audit log.

use std::mem::replace;

use super::RecoveryState;
use crate::{
    recovery::command::RecoveryRecord,
    state::{
        InvalidSnapshot, StateRecord,
        differences::{Differences, Subject},
        records::{
            ensure_unique, push,
            sections::{Section, Sections, unless_default},
        },
    },
};

impl RecoveryState {
    pub(in crate::state) fn list_records<'a>(&'a self, sections: &mut Sections<'a>) {
        let Self {
            staged_restore,
            takeover,
            former_takeovers,
            awaited_handbacks,
            has_handback_hold,
            former_position,
            switchover,
            declined_switchover,
            history,
            primary_succession_key,
            promotion_certificate,
            spent_tokens,
            rollback,
            primary_rollback,
            former_copy,
            has_replication_hold,
            lossy_resync,
            unverified_copy,
            lost_changes,
            unlisted_lost_changes,
        } = self;

        sections.add(Section::StagedRestore, staged_restore.values().cloned().map(StateRecord::StagedChunk));
        sections.add(Section::Takeover, takeover.iter().cloned().map(StateRecord::Takeover));
        sections.add(Section::AwaitedHandbacks, awaited_handbacks.iter().cloned().map(StateRecord::AwaitedHandback));
        sections.add(Section::FormerPosition, former_position.map(StateRecord::FormerPosition));
        sections.add(Section::FormerTakeovers, former_takeovers.iter().cloned().map(StateRecord::FormerTakeover));
        sections.add(Section::HandbackHold, has_handback_hold.then_some(StateRecord::HandbackHold));
        sections.add(Section::Switchover, switchover.clone().map(StateRecord::Switchover));

        let values = [
            unless_default(history).map(RecoveryRecord::History),
            primary_succession_key.clone().map(RecoveryRecord::PrimarySuccessionKey),
            promotion_certificate.clone().map(RecoveryRecord::PromotionCertificate),
            rollback.clone().map(RecoveryRecord::Rollback),
            former_copy.clone().map(RecoveryRecord::FormerCopy),
            lossy_resync.clone().map(RecoveryRecord::LossyResync),
            unless_default(unlisted_lost_changes).map(RecoveryRecord::UnlistedLostChanges),
            declined_switchover.clone().map(RecoveryRecord::DeclinedSwitchover),
            has_replication_hold.then_some(RecoveryRecord::ReplicationHold),
            primary_rollback.map(RecoveryRecord::PrimaryRollback),
            unverified_copy.clone().map(RecoveryRecord::UnverifiedCopy),
        ];
        let lost = lost_changes.iter().cloned().map(RecoveryRecord::LostChange);
        let spent = spent_tokens.iter().copied().map(RecoveryRecord::SpentToken);
        sections
            .add(Section::Recovery, values.into_iter().flatten().chain(lost).chain(spent).map(StateRecord::Recovery));
    }

    pub(in crate::state) fn load_record(&mut self, record: StateRecord) -> Result<(), InvalidSnapshot> {
        match record {
            StateRecord::StagedChunk(staged) => {
                ensure_unique("a chunk of a restore", self.staged_restore.insert(staged.chunk.number, staged))
            }
            StateRecord::Takeover(takeover) => ensure_unique("the takeover", self.takeover.replace(takeover)),
            StateRecord::AwaitedHandback(name) => {
                ensure_unique("an awaited handback", self.awaited_handbacks.insert(name))
            }
            StateRecord::FormerPosition(position) => {
                ensure_unique("the position in the former primary's log", self.former_position.replace(position))
            }
            StateRecord::FormerTakeover(takeover) => push(&mut self.former_takeovers, takeover),
            StateRecord::HandbackHold => {
                ensure_unique("the handback hold", replace(&mut self.has_handback_hold, true).then_some(()))
            }
            StateRecord::Switchover(switchover) => ensure_unique("the switchover", self.switchover.replace(switchover)),
            StateRecord::Recovery(record) => self.load_recovery_record(record),
            _ => unreachable!("`State::put_record` passes each record to its owner"),
        }
    }

    fn load_recovery_record(&mut self, record: RecoveryRecord) -> Result<(), InvalidSnapshot> {
        match record {
            RecoveryRecord::History(history) => {
                ensure_unique("the history of primaries", unless_default(&replace(&mut self.history, history)))
            }
            RecoveryRecord::PrimarySuccessionKey(key) => {
                ensure_unique("the primary's succession key", self.primary_succession_key.replace(key))
            }
            RecoveryRecord::PromotionCertificate(certificate) => {
                ensure_unique("the promotion certificate", self.promotion_certificate.replace(certificate))
            }
            RecoveryRecord::Rollback(rollback) => ensure_unique("the rollback", self.rollback.replace(rollback)),
            RecoveryRecord::FormerCopy(copy) => {
                ensure_unique("the position of the former copy", self.former_copy.replace(copy))
            }
            RecoveryRecord::LossyResync(resync) => {
                ensure_unique("the resynchronization", self.lossy_resync.replace(resync))
            }
            RecoveryRecord::LostChange(lost) => ensure_unique("a lost change", self.lost_changes.insert(lost)),
            RecoveryRecord::UnlistedLostChanges(count) => ensure_unique(
                "the count of lost changes",
                unless_default(&replace(&mut self.unlisted_lost_changes, count)),
            ),
            RecoveryRecord::DeclinedSwitchover(id) => {
                ensure_unique("the declined switchover", self.declined_switchover.replace(id))
            }
            RecoveryRecord::SpentToken(secret) => push(&mut self.spent_tokens, secret),
            RecoveryRecord::ReplicationHold => {
                ensure_unique("the replication hold", replace(&mut self.has_replication_hold, true).then_some(()))
            }
            RecoveryRecord::PrimaryRollback(time) => {
                ensure_unique("the primary's rollback", self.primary_rollback.replace(time))
            }
            RecoveryRecord::UnverifiedCopy(copy) => {
                ensure_unique("the unverified copy", self.unverified_copy.replace(copy))
            }
        }
    }

    pub(in crate::state) fn compare(&self, after: &Self, differences: &mut Differences) {
        let both = [self, after];

        differences.value(Subject::Switchover, both.map(|part| part.switchover.clone()), StateRecord::Switchover);
        differences.value(Subject::Takeover, both.map(|part| part.takeover.clone()), StateRecord::Takeover);

        // Only a new rollback is a change. Each handback also updates the record.
        if self.rollback.as_ref().map(|rollback| rollback.at) != after.rollback.as_ref().map(|rollback| rollback.at) {
            let rollbacks = both.map(|part| part.rollback.clone().map(RecoveryRecord::Rollback));
            differences.value(Subject::Rollback, rollbacks, StateRecord::Recovery);
        }
    }
}

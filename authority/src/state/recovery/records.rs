//! Converts this part's tables to and from snapshot records, and compares them for the audit log.

use super::RecoveryState;
use crate::state::{
    InvalidSnapshot, StateRecord,
    differences::{Differences, Subject},
    records::{
        ensure_unique, push,
        sections::{Section, Sections},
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
        } = self;

        sections.add(Section::StagedRestore, staged_restore.values().cloned().map(StateRecord::StagedChunk));
        sections.add(Section::Takeover, takeover.iter().cloned().map(StateRecord::Takeover));
        sections.add(Section::AwaitedHandbacks, awaited_handbacks.iter().cloned().map(StateRecord::AwaitedHandback));
        sections.add(Section::FormerPosition, former_position.map(StateRecord::FormerPosition));
        sections.add(Section::FormerTakeovers, former_takeovers.iter().cloned().map(StateRecord::FormerTakeover));
        sections.add(Section::HandbackHold, has_handback_hold.then_some(StateRecord::HandbackHold));
        sections.add(Section::Switchover, switchover.clone().map(StateRecord::Switchover));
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
                ensure_unique("the handback hold", std::mem::replace(&mut self.has_handback_hold, true).then_some(()))
            }
            StateRecord::Switchover(switchover) => ensure_unique("the switchover", self.switchover.replace(switchover)),
            _ => unreachable!("`State::put_record` passes each record to its owner"),
        }
    }

    pub(in crate::state) fn compare(&self, after: &Self, differences: &mut Differences) {
        let both = [self, after];

        differences.value(Subject::Switchover, both.map(|part| part.switchover.clone()), StateRecord::Switchover);
        differences.value(Subject::Takeover, both.map(|part| part.takeover.clone()), StateRecord::Takeover);
    }
}

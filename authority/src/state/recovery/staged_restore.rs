//! Collects the chunks of a restore until it is committed.

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use super::RecoveryState;
use crate::{
    outcome::{Outcome, Rejection},
    recovery::restore::{RESTORE_CHUNKS_MAX, RestoreChunk, STAGED_RESTORE_TTL, StagedChunk},
    state::{ApplyContext, check},
};

impl RecoveryState {
    /// Stages a chunk. The first chunk of a restore discards any other staged restore.
    pub(in crate::state) fn stage_restore(
        &mut self,
        change: &ApplyContext,
        chunk: &Arc<RestoreChunk>,
    ) -> Result<Outcome, Rejection> {
        let staged = self.staged_chunks_of(chunk.restore);
        if chunk.number < staged {
            return Ok(Outcome::Done);
        }
        if chunk.number > staged {
            return Err(interrupted());
        }

        if staged == 0 {
            self.staged_restore.clear();
        }
        check::has_capacity("chunks in a restore", self.staged_restore.len(), RESTORE_CHUNKS_MAX)?;
        self.staged_restore.insert(chunk.number, StagedChunk { chunk: chunk.clone(), staged_at: change.now });
        Ok(Outcome::Done)
    }

    fn staged_chunks_of(&self, restore: Uuid) -> u64 {
        let last = self.staged_restore.get_max().filter(|(_, staged)| staged.chunk.restore == restore);
        last.map_or(0, |(number, _)| number.saturating_add(1))
    }

    pub(in crate::state) fn expire_staged_restore(&mut self, change: &ApplyContext) {
        if self.staged_restore.get_max().is_some_and(|(_, last)| last.staged_at.plus(STAGED_RESTORE_TTL) < change.now) {
            self.staged_restore.clear();
        }
    }

    pub(in crate::state) fn check_fully_staged(&self, restore: Uuid, chunks: u64) -> Result<(), Rejection> {
        if chunks > 0 && self.staged_chunks_of(restore) == chunks { Ok(()) } else { Err(interrupted()) }
    }

    pub(in crate::state) fn take_staged_restore(&mut self) -> OrdMap<u64, StagedChunk> {
        std::mem::take(&mut self.staged_restore)
    }
}

fn interrupted() -> Rejection {
    let reason = "its staged changes expired or were replaced by another restore; nothing was changed, so run it again";
    check::invalid("the restore", reason)
}

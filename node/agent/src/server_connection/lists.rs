//! Applies the CRLs and revoked leaves that arrive as deltas, and falls back to complete lists after a mismatch.

use std::time::Duration;

use carrack_authority::revocation::crl::{CRLS_MAX, Crl};
use carrack_base::{log, telemetry::labels::DeltaOutcome};
use carrack_proto::{
    agent::ListUpdate,
    lists::{ListError, ReceivedList},
};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::Session;
use crate::state_cache::Topic;

/// How long after a mismatch new streams request no deltas, so that a persistent fault cannot cause a reconnect loop.
const FALLBACK_DURATION: Duration = Duration::from_secs(3600);

/// The time at which the agent last failed to rebuild a list.
#[derive(Default)]
pub(super) struct DeltaFallback(Mutex<Option<Instant>>);

impl DeltaFallback {
    fn start(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub(super) fn is_active(&self) -> bool {
        let started_at = *self.0.lock();
        started_at.is_some_and(|started_at| started_at.elapsed() < FALLBACK_DURATION)
    }
}

impl Session<'_> {
    pub(super) fn handle_list(&mut self, update: &ListUpdate, topic: Option<&Topic>) -> Result<(), Status> {
        // The subscription was cancelled in the meantime. The next one starts with a complete list.
        let is_crl = !update.crl_signer.is_empty();
        if !is_crl && topic != Some(&Topic::Revoked) {
            return Ok(());
        }

        let list = self.lists.receive(update).map_err(|error| self.fall_back(&error))?;
        if !update.deltas.is_empty() {
            let outcome = if is_crl { DeltaOutcome::RebuiltCrl } else { DeltaOutcome::RebuiltRevokedLeaves };
            self.link.metrics.count_list_delta(outcome);
            log::debug!(deltas = update.deltas.len(), is_crl, "rebuilt a revocation list");
        }

        match list {
            ReceivedList::Crl(crl) => self.add_changed_crl(crl)?,
            ReceivedList::Revoked(revoked) => self.link.state_cache.update_revoked(&Topic::Revoked, revoked),
        }
        Ok(())
    }

    pub(super) fn add_changed_crl(&mut self, crl: Crl) -> Result<(), Status> {
        if self.changed_crls.len() >= CRLS_MAX {
            return Err(Status::internal(format!("the server sent more than {CRLS_MAX} CRLs")));
        }

        self.changed_crls.push(crl);
        Ok(())
    }

    /// Returns the status that closes the stream. If it stayed open, the agent would acknowledge an incomplete set.
    fn fall_back(&self, error: &ListError) -> Status {
        log::warn!(server = self.server, %error, "cannot rebuild a revocation list; reconnecting to request complete lists");
        self.link.metrics.count_list_delta(DeltaOutcome::Mismatch);
        self.link.delta_fallback.start();
        Status::internal(format!("cannot rebuild a revocation list: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deltas_are_requested_again_an_hour_after_a_mismatch() {
        let fallback = DeltaFallback::default();
        assert!(!fallback.is_active());

        fallback.start();
        assert!(fallback.is_active());

        tokio::time::advance(FALLBACK_DURATION).await;
        assert!(!fallback.is_active());
    }
}

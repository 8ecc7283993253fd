//! Detects and limits clients that renew a leaf in a loop. Both count the leaves of one holder and identity, so a
//! fleet that shares a token is not affected. They read the issuance log, so they cover all servers of the datacenter.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    State,
    issuance::{Grant, Holder, IssuanceRecord},
    spiffe::Identity,
    time::Timestamp,
};

/// The status reports a client with this many renewals within [`REPORT_WINDOW`].
const REPORT_THRESHOLD: usize = 50;
const REPORT_WINDOW: Duration = Duration::from_secs(600);
const LIMIT_WINDOW: Duration = Duration::from_secs(3600);
/// Maximum number of records that one check reads.
const SCANNED_MAX: usize = 20_000;
/// Maximum number of tokens that the status names.
const NAMED_MAX: usize = 10;

/// The setting `ca.client_renewals_per_hour`. Zero means no limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RenewalLimit {
    pub(super) per_hour: u64,
}

impl RenewalLimit {
    pub(super) fn check(
        self,
        state: &State,
        identity: &Identity,
        holder: &Holder,
        now: Timestamp,
    ) -> Result<(), IssueError> {
        let log = state.issuance().log();
        if self.per_hour == 0 || log.current_of(holder, identity).is_none() {
            return Ok(());
        }

        let records = recent(log.for_identity(&Arc::new(identity.clone())).rev(), now.minus(LIMIT_WINDOW));
        let mut own = records.filter(|record| *record.issuance.holder == *holder);
        let Some(oldest) = own.nth(usize::try_from(self.per_hour - 1).unwrap_or(usize::MAX)) else { return Ok(()) };

        let reason = format!(
            "this client has received {} certificates for {identity} within an hour (ca.client_renewals_per_hour); \
             check why it renews so often",
            self.per_hour
        );
        Err(IssueError::RateLimited { reason, retry_after: oldest.recorded_at.plus(LIMIT_WINDOW).since(now) })
    }
}

/// Describes the tokens and ACME credentials that have a client in a renewal loop.
pub fn problems(state: &State, now: Timestamp) -> Vec<String> {
    let mut renewals = BTreeMap::<_, usize>::new();
    for record in recent(state.issuance().log().before(state.issuance().log().length() + 1), now.minus(REPORT_WINDOW)) {
        if let (Grant::Token(accessor), Some(_)) = (&*record.issuance.grant, record.successor()) {
            *renewals.entry((*accessor, &record.issuance.holder, &record.issuance.identity)).or_default() += 1;
        }
    }
    renewals.retain(|(accessor, ..), count| {
        *count >= REPORT_THRESHOLD && state.access().acl().token(*accessor, now).is_some()
    });

    let messages = renewals.into_iter().take(NAMED_MAX).map(|((accessor, _, identity), count)| {
        let kind = if state.access().acme().credential(accessor).is_some() { "ACME credential" } else { "token" };
        format!(
            "a client with the {kind} {accessor} has renewed its certificate for {identity} {count} times in {} \
             minutes: check its renewal schedule, and that it can store the certificate",
            REPORT_WINDOW.as_secs() / 60
        )
    });
    messages.collect()
}

fn recent<'a>(
    newest_first: impl Iterator<Item = &'a IssuanceRecord>,
    since: Timestamp,
) -> impl Iterator<Item = &'a IssuanceRecord> {
    newest_first.take(SCANNED_MAX).take_while(move |record| record.recorded_at > since)
}

//! Admits CRL subscribers, and reports which of them enforce a revocation.

use std::{fmt::Display, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::{KeyId, Revision, Serial},
    plan::{
        crl::{gap, start_gap},
        root_crl::unlisted_issuers,
        sign_crl::{is_withdrawn, unlisted_revocations},
        waits::{Presence, Waits},
    },
    revocation::crl::{
        CrlCommand, LATE_AFTER,
        subscriber::{Subscriber, SubscriberId, SubscriberList},
    },
    roots::{party::ProgramToken, root::Root},
    text::error_text::counted,
    time::Timestamp,
    x509::crl::CRL_ENTRIES_MAX,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_client::ca::{CrlDatacenter, CrlEnforcement, CrlSubscriberEntry, UnlistedSerial};
use tokio::time::{Instant, sleep};

use super::ServiceError;
use crate::context::ServerContext;

/// How long the first subscriber of a datacenter waits until the other datacenters have confirmed it.
const START_WAIT: Duration = Duration::from_secs(5);
/// How long a CRL may lack a revoked certificate before the status reports that.
const SIGNING_GRACE: Duration = Duration::from_secs(5);
const SIGNING_POLL_INTERVAL: Duration = Duration::from_millis(50);
const SUBSCRIBERS_PER_PAGE: usize = 1000;
/// Maximum number of issuers with an outdated CRL that the status names.
const ISSUERS_NAMED_MAX: usize = 16;

/// Records a subscriber or its progress, and returns the earliest revision that it may enforce. `commit` proposes a
/// command on behalf of the authenticated agent or token, and returns its log index.
pub async fn subscribe<F: Future<Output = Result<u64, ServiceError>>>(
    server: &ServerContext,
    subscriber: Subscriber,
    token: Option<ProgramToken>,
    commit: impl FnOnce(Command) -> F,
) -> Result<Revision, ServiceError> {
    // Another server may have sent the acknowledged set. After a restore, no server reaches its revision.
    let caught_up = server.replica.wait_index(subscriber.acknowledged.0, Instant::now() + START_WAIT).await;
    let mut applied = caught_up.unwrap_or_else(|| server.replica.state());

    if applied.state.updated_subscriber(&subscriber, token)?.is_some() {
        let command = match token {
            Some(token) => CrlCommand::SubscribeWithToken(subscriber, token),
            None => CrlCommand::Subscribe(subscriber),
        };
        let index = commit(Command::Crl(command)).await?;

        let lagging = || ServiceError::Unavailable("this server has not applied the CRL subscription yet".into());
        applied = server.replica.wait_index(index, Instant::now() + START_WAIT).await.ok_or_else(lagging)?;
    }

    let deadline = Instant::now() + START_WAIT;
    while let Some(gap) = start_gap(&applied.state) {
        if Instant::now() >= deadline {
            return Err(ServiceError::Conflict(gap.to_string()));
        }
        let revision = Revision(applied.state.index());
        applied = server
            .replica
            .wait_for(WatchKey::CrlSubscribers, revision, deadline)
            .await
            .map_err(|_| ServiceError::Busy)?;
    }
    Ok(applied.state.revisions().crl_revision())
}

/// Waits until the CRLs list the revocations that `state` has, so that a reader sees its own revocation. The server of
/// an issuer may be down, so each revocation is awaited only until the status would report it.
pub async fn wait_for_signing(server: &ServerContext, state: &State) {
    let (started, now) = (Instant::now(), server.now());
    for (serial, revoked_at) in unlisted_revocations(state).into_values().flatten() {
        let deadline = started + SIGNING_GRACE.saturating_sub(now.since(revoked_at));
        while Instant::now() < deadline
            && server.replica.state().state.revocation().crls().listed_since(&serial).is_none()
        {
            sleep(SIGNING_POLL_INTERVAL).await;
        }
    }
}

/// Returns one page of this datacenter's subscribers.
pub fn subscribers(state: &State, after: Option<&str>) -> Vec<CrlSubscriberEntry> {
    let page = state
        .revocation()
        .crls()
        .subscribers()
        .after(after.map(|id| SubscriberId(id.into())))
        .take(SUBSCRIBERS_PER_PAGE);

    let entry = |subscriber: &Subscriber| CrlSubscriberEntry {
        id: subscriber.id.to_string(),
        is_current: subscriber.acknowledged >= state.revisions().crl_revision(),
        acknowledged: subscriber.acknowledged.0,
        subscribed_at: subscriber.subscribed_at.floor_to_second().to_string(),
        expires_at: subscriber.expires_at.floor_to_second().to_string(),
    };
    page.map(entry).collect()
}

/// Reports which subscribers of this datacenter reject all of `serials`. Without any, reports which have the current
/// set of CRLs.
pub fn enforcement(server: &ServerContext, state: &State, serials: &[Serial]) -> CrlEnforcement {
    let mut result = CrlEnforcement { datacenter: server.identity.datacenter.to_string(), ..CrlEnforcement::default() };
    let mut needed = if serials.is_empty() { state.revisions().crl_revision() } else { Revision::default() };

    for serial in serials {
        let issuer = state.issuance().log().find(serial).map(|record| record.issuance.issuer);
        if issuer.is_some_and(|issuer| is_withdrawn(state, &issuer)) {
            result.withdrawn.push(serial.to_string());
            needed = needed.max(state.revisions().crl_revision());
        } else if let Some(revision) = state.revocation().crls().listed_since(serial) {
            needed = needed.max(revision);
        } else {
            let reason = issuer.map(|issuer| match state.revocation().revoked_leaves().find_by_serial(serial) {
                Some(_) => unlisted_reason(state, &issuer),
                None => "the issuing datacenter has no revocation for it".into(),
            });
            result.unlisted.push(UnlistedSerial { serial_number: serial.to_string(), reason });
            needed = Revision(u64::MAX);
        }
    }

    let pending = SubscriberList::from_iter(state.revocation().crls().subscribers().behind(needed));
    result.subscribers = state.revocation().crls().subscribers().count() as u64;
    result.enforcing = result.subscribers - pending.count;
    result.pending = pending.named.iter().map(SubscriberId::to_string).collect();

    result.other_datacenters = Vec::from_iter(state.federation().datacenters().map(|other| CrlDatacenter {
        name: other.name.to_string(),
        has_subscribers:
            state.revocation().subscribed_datacenters(state.cluster()).any(|(name, _)| *name == other.name),
    }));
    result
}

/// Explains why the CRL of a local issuer lacks a revoked certificate.
fn unlisted_reason(state: &State, issuer: &KeyId) -> String {
    let cause = match state.issuance().issuer(issuer).and_then(|issuer| state.cluster().member(issuer.node)) {
        None => "the issuer's server has been removed".into(),
        Some(_) if state.revocation().crls().find(issuer).is_some_and(|crl| crl.serials.len() >= CRL_ENTRIES_MAX) => {
            format!("the CRL is full at {CRL_ENTRIES_MAX} entries")
        }
        Some(server) => format!("only server {} can sign that CRL, so check that it is running", server.name),
    };

    format!("{cause}. {}", issuer_advice(issuer))
}

/// Recommends the command that has verifiers reject all certificates of an issuer.
pub(super) fn issuer_advice(issuer: impl Display) -> String {
    format!(
        "`carrack ca withdraw --issuer {issuer}` renews the issuer's certificates, and then has verifiers reject all \
         of the old ones"
    )
}

/// Describes the revoked and withdrawn issuers that the CRL of `root` does not list.
fn incomplete_root_crl(state: &State, root: &Root, now: Timestamp) -> Option<String> {
    let id = root.material.id;
    let unlisted = unlisted_issuers(state, &id);
    let (issuer, _) = unlisted.iter().find(|(_, (_, revoked_at))| now.since(*revoked_at) >= SIGNING_GRACE)?;

    let remedy = if state.cluster().primary().is_some() {
        "`carrack status` in the primary datacenter shows the reason".into()
    } else if root.material.is_key_lost() {
        format!("The root's key is lost: run `carrack ca restore-key`, or `carrack ca revoke --root {id}`")
    } else {
        "The CA provider must be available to sign it. A CRL from Vault is published 5 minutes later".into()
    };

    Some(format!(
        "the CRL of root {id} does not list issuer {issuer} yet, so subscribers that use GnuTLS accept that issuer's \
         certificates. {remedy}"
    ))
}

/// Describes the revoked certificates that no CRL lists, and whose issuer this datacenter does not know.
fn untraced_revocations(state: &State, now: Timestamp) -> Option<String> {
    // Any of them may belong to a revoked issuer, which the status reports until its root is replaced.
    if state.revocation().revoked_issuers().all().any(|issuer| state.roots().mesh().find(&issuer.root).is_some()) {
        return None;
    }

    let oldest_root = state.roots().mesh().bundle().iter().map(|root| root.created).min()?;
    let reports = Vec::from_iter(
        state.federation().datacenters().filter_map(|other| state.revocation().crls().report_of(&other.name)),
    );
    let mut untraced = state.revocation().revoked_leaves().all().filter(|revocation| {
        let may_be_valid = oldest_root < revocation.created && now < revocation.until;
        let is_overdue = now.since(revocation.revoked_at) >= LATE_AFTER;
        may_be_valid
            && is_overdue
            && state.issuance().log().find(&revocation.serial).is_none()
            && state.revocation().crls().listed_since(&revocation.serial).is_none()
            && !reports.iter().any(|report| report.withdrawn_serials.contains(&revocation.serial))
    });

    let first = untraced.next()?;
    let serial = &first.serial;
    let until = first.until.floor_to_second();
    Some(format!(
        "the CRLs lack {}, such as {serial}, so the CRL subscribers do not enforce that. This datacenter has no \
         record of the issuance: check the status of the issuing datacenter. If a recovery has lost the record, \
         rotate the root and run `carrack ca revoke --root` for the old one. A mistyped serial number needs no \
         action, and is reported until {until}",
        counted(1 + untraced.count() as u64, "revoked certificate")
    ))
}

/// Returns the warning for a compromise response that replaces the root.
pub(super) fn emergency_warning(state: &State, now: Timestamp) -> Option<String> {
    state.revocation().has_crl_subscribers(state.cluster()).then(|| {
        let late = Waits::new(state, now, &Presence::default()).of_late_subscribers();
        format!(
            "the new root waits at most 30 s for the CRL subscribers, and only for connected ones. The others reject \
             new certificates until they have loaded its CRLs{}; `carrack status` names those that remain cut off",
            late.map(|late| format!(" (already late: {})", late.parties)).unwrap_or_default()
        )
    })
}

/// Returns the problems with the set of CRLs.
pub(crate) fn problems(state: &State, now: Timestamp) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !state.revocation().has_crl_subscribers(state.cluster()) {
        return problems;
    }

    if state.revocation().crls().is_started() {
        let text = gap(state).map(|gap| format!("the CRL subscribers may reject valid certificates: {gap}"));
        problems.extend(Code::CrlIncomplete.each(text));
    } else if state.revocation().crls().subscribers().count() > 0 {
        let text = start_gap(state).map(|gap| format!("new CRL subscribers get no CRLs yet: {gap}"));
        problems.extend(Code::CrlIncomplete.each(text));
    }

    let mut unlisted = unlisted_revocations(state);
    unlisted.retain(|_, serials| serials.values().any(|revoked_at| now.since(*revoked_at) >= SIGNING_GRACE));
    problems.extend(Code::CrlIncomplete.each(unlisted.iter().take(ISSUERS_NAMED_MAX).filter_map(
        |(issuer, serials)| {
            Some(format!(
                "the CRL of issuer {issuer} lacks {}, such as {}, so the CRL subscribers do not enforce that: {}",
                counted(serials.len() as u64, "revoked certificate"),
                serials.keys().next()?,
                unlisted_reason(state, issuer)
            ))
        },
    )));
    problems.extend(Code::CrlIncomplete.each(untraced_revocations(state, now)));

    let roots = state.roots().mesh().bundle();
    problems.extend(Code::CrlIncomplete.each(roots.iter().filter_map(|root| incomplete_root_crl(state, root, now))));
    problems
}

//! Revokes one leaf, or all leaves of an identity or a token. A secondary commits the revocations of its own leaves,
//! and the primary commits all others. Each `state` must come from the session's committed view.

use carrack_authority::{
    Command, Rejection, State,
    id::Serial,
    issuance::BACKDATING,
    revocation::{BULK_REVOCATIONS_MAX, REVOCATIONS_PER_BATCH_MAX, Revocation, SMALL_REVOCATION_MAX},
    roots::ca_config::LEAF_TTL_MAX,
    time::Timestamp,
};
use carrack_client::ca::{LeafRevocations, RevokedLeaf, UnreachedDatacenter};
use futures::future::join_all;

use super::{ServiceError, Session, compromise::exposure::trusted_removed_datacenters, crl::issuer_advice};
use crate::federation::leaf_revocations::{FoundLeaf, LeafSelector, REVOKED_AT_ONCE_MAX};

/// The datacenter that committed the revocation of one leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommittedRevocation {
    /// The primary committed the revocation, and replicates it to every secondary.
    InPrimary,
    /// This secondary revoked its own leaf. Other datacenters accept the leaf until the primary has the revocation.
    InSecondary { not_after: Timestamp },
}

/// Revokes one leaf. Only the issuing datacenter knows when a leaf expires, so the leaf of another datacenter needs
/// `requested_expiry`. A secondary rejects the revocation of such a leaf with `Rejection::InSecondary`.
pub async fn revoke(
    session: &dyn Session,
    state: &State,
    serial: Serial,
    requested_expiry: Option<Timestamp>,
    reason: &str,
) -> Result<CommittedRevocation, ServiceError> {
    let recorded_expiry = state.issuance().log().find(&serial).map(|record| record.issuance.not_after);
    let is_primary = state.cluster().primary().is_none();
    let commits_in_secondary = !is_primary && recorded_expiry.is_some();

    let not_after = match (requested_expiry, recorded_expiry) {
        (Some(requested), Some(recorded)) => requested.max(recorded),
        // The state machine rejects a time in the past.
        (Some(requested), None) if requested < state.now() => requested,
        (Some(requested), None) => requested.max(latest_expiry(state, &serial, session.now())),
        (None, Some(recorded)) => recorded,
        (None, None) => {
            return Err(ServiceError::Invalid(
                "NotAfter is missing, and no unexpired leaf with this serial is in this datacenter's issuance log: \
                 if another datacenter issued it, revoke it there, or give its expiry time (`carrack leaf revoke \
                 --until`)"
                    .into(),
            ));
        }
    };

    if commits_in_secondary {
        session.propose(Command::RevokeLeaves(vec![Revocation::new(serial, not_after, reason)])).await?;
        Ok(CommittedRevocation::InSecondary { not_after })
    } else {
        session.propose(Command::RevokeLeaf { serial, until: not_after, reason: reason.to_owned() }).await?;
        Ok(CommittedRevocation::InPrimary)
    }
}

/// Returns the latest expiry of a leaf that is not in this datacenter's issuance log. The leaf can only outlive this
/// time if `LeafCertTTL` was higher when it was issued. Its own datacenter then extends the revocation.
fn latest_expiry(state: &State, serial: &Serial, now: Timestamp) -> Timestamp {
    let earlier = state.revocation().revoked_leaves().find_by_serial(serial);
    let issued_by = earlier.map_or(now, |revocation| revocation.revoked_at.min(now));

    let consul_ttl = state.access().migration().map(|migration| migration.leaf_ttl).unwrap_or_default();
    let ttl = state.roots().ca_config().config.leaf_ttl.max(consul_ttl);

    issued_by.plus(LEAF_TTL_MAX.min(ttl + BACKDATING))
}

/// Revokes the unexpired leaves that match `selector`. The primary searches every datacenter. A secondary revokes only
/// its own leaves, so the caller must also send the request to the primary.
pub async fn revoke_all(
    session: &dyn Session,
    state: &State,
    selector: &LeafSelector,
    reason: &str,
) -> Result<LeafRevocations, ServiceError> {
    let mut report = LeafRevocations::default();
    let own_leaves = selector.search(state, session.now());
    commit_revocations(session, own_leaves, reason, &mut report).await?;
    if state.cluster().primary().is_some() {
        return Ok(report);
    }

    let channels = &session.server().federation.wan;
    let searches =
        join_all(state.federation().datacenters().map(|secondary| selector.search_in(channels, secondary))).await;
    for (secondary, search) in state.federation().datacenters().zip(searches) {
        match search {
            Ok((leaves, _)) => commit_revocations(session, leaves, reason, &mut report).await?,
            Err(error) => {
                let unreached = UnreachedDatacenter { name: secondary.name.to_string(), reason: error.to_string() };
                report.unreached_datacenters.push(unreached);
            }
        }
    }

    report.unreached_datacenters.extend(unsearchable_datacenters(state));
    Ok(report)
}

/// Returns the removed datacenters whose certificates verifiers still accept.
pub(super) fn unsearchable_datacenters(state: &State) -> impl Iterator<Item = UnreachedDatacenter> {
    let still_accepted =
        trusted_removed_datacenters(state).filter(|removed| !state.accepted_issuers_of(removed).is_empty());

    still_accepted.map(|removed| UnreachedDatacenter {
        name: removed.name.to_string(),
        reason: "it has been removed; see `carrack ca revoke --datacenter`".into(),
    })
}

/// Revokes the leaves of one datacenter, and adds them to `report`. Only newly revoked leaves count towards the limit.
async fn commit_revocations(
    session: &dyn Session,
    leaves: Vec<FoundLeaf>,
    reason: &str,
    report: &mut LeafRevocations,
) -> Result<(), ServiceError> {
    let applied = session.server().replica.state();
    let is_unrevoked =
        |leaf: &FoundLeaf| applied.state.revocation().revoked_leaves().find_by_serial(&leaf.serial).is_none();

    // A search omits revoked leaves first, so a full result without any of them may have omitted unrevoked leaves.
    report.is_truncated |= leaves.len() == REVOKED_AT_ONCE_MAX && leaves.iter().all(is_unrevoked);

    let mut revocations = Vec::new();
    for leaf in leaves {
        if is_unrevoked(&leaf) {
            if report.newly_revoked == REVOKED_AT_ONCE_MAX {
                report.is_truncated = true;
                continue;
            }
            report.newly_revoked += 1;
            revocations.push(Revocation::new(leaf.serial, leaf.not_after, reason));
        } else if report.revoked.len() >= REVOKED_AT_ONCE_MAX {
            continue;
        }

        report.revoked.push(RevokedLeaf::from(leaf));
    }

    propose_in_batches(session, &revocations).await
}

/// Commits revocations. A large number of them stops with an error at the reserve of the table.
async fn propose_in_batches(session: &dyn Session, revocations: &[Revocation]) -> Result<(), ServiceError> {
    let may_use_reserve = revocations.len() <= SMALL_REVOCATION_MAX;
    let mut applied = session.server().replica.state();
    let mut remaining = revocations;

    while !remaining.is_empty() {
        let capacity = if may_use_reserve { remaining.len() } else { applied.state.revocation().unreserved_capacity() };
        if capacity == 0 {
            return Err(reserve_reached(remaining.len()).into());
        }

        let (batch, rest) = remaining.split_at(remaining.len().min(capacity).min(REVOCATIONS_PER_BATCH_MAX));
        let proposed = session.propose(Command::RevokeLeaves(batch.to_vec())).await?;

        applied = session.latest_state_after(proposed.index).await;
        remaining = rest;
    }
    Ok(())
}

pub(crate) fn reserve_reached(unrevoked: usize) -> Rejection {
    let what = format!(
        "at least {unrevoked} matching certificates are NOT revoked. Delete their token, and find their issuers with \
         `carrack leaf list --format json`. {}. The rest of the revocation table is reserved for single certificates, \
         so more bulk revocations",
        issuer_advice("ID")
    );
    Rejection::LimitReached { what, limit: BULK_REVOCATIONS_MAX as u64 }
}

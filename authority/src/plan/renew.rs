//! Computes renewal times, and plans the requests with which a server keeps its issuers and its server certificate
//! valid.

use std::time::Duration;

use crate::{
    State,
    cluster::member::Addresses,
    id::{FeatureLevel, KeyId, NodeId},
    issuance::issuer::{Issuer, IssuerPhase},
    roots::root::RootPhase,
    time::Timestamp,
    x509::validity::Validity,
};

/// Returns a certificate's renewal time, which is at 45 to 55 % of its lifetime. The jitter comes from the key in
/// `spread`, so that certificates issued together are not renewed together.
pub fn renew_at(not_before: Timestamp, not_after: Timestamp, spread: &[u8]) -> Timestamp {
    let lifetime = not_after.since(not_before);
    let byte = spread.first().copied().unwrap_or(128);
    let per_mille = 450 + u32::from(byte) * 100 / 255;
    not_before.plus(lifetime / 1000 * per_mille)
}

/// Returns the renewal time of a CA or server certificate. Its lifetime is counted from the signing time, without the
/// backdating.
fn renew_own_at(not_before: Timestamp, not_after: Timestamp, spread: &[u8]) -> Timestamp {
    renew_at(Validity { not_before, not_after }.signed_at(), not_after, spread)
}

/// Returns the time at which a server requests a replacement for `issuer`.
pub fn issuer_renewal_time(issuer: &Issuer) -> Timestamp {
    renew_own_at(issuer.not_before, issuer.not_after, &issuer.id.0)
}

/// The status of a server's issuer under one active or prepared root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnIssuerStatus {
    /// The server has a live issuer that is not due for renewal.
    Valid {
        issuer: KeyId,
        /// The time at which the server requests the next issuer.
        renew_at: Timestamp,
    },
    /// The server must request an issuer, because it has none, renewal is due, or the private key is lost.
    Request {
        /// The root that should sign the issuer.
        root: KeyId,
    },
    /// The server's request is in the log, and the leader has not signed it yet.
    Wait {
        /// The key in the pending request.
        key: KeyId,
    },
}

/// Returns the status of the server's issuer under each root that can sign, starting with the active root. `has_key`
/// reports whether the server has an issuer's private key.
///
/// A secondary skips its locally active root if the primary has already activated another one, because the primary no
/// longer signs with the old root.
pub fn own_issuers(
    state: &State,
    node: NodeId,
    now: Timestamp,
    has_key: impl Fn(&KeyId) -> bool,
) -> Vec<OwnIssuerStatus> {
    let roots = state.roots().mesh().bundle();
    let is_superseded = state.roots().pending_activation().is_some();
    let signing = roots.iter().filter(|root| match root.phase {
        // An expired root cannot sign, and a request under it would block the request under the next root.
        _ if root.material.not_after <= now => false,
        RootPhase::Prepared => true,
        RootPhase::Active => !is_superseded,
        RootPhase::Retired => false,
    });

    let statuses = signing.map(|root| (root, own_issuer(state, node, now, &root.material.id, &has_key)));
    // A request under a root whose key is lost would never be signed.
    let usable = statuses
        .filter(|(root, status)| !root.material.is_key_lost() || matches!(status, OwnIssuerStatus::Valid { .. }));
    usable.map(|(_, status)| status).collect()
}

/// Returns the root under which the server should request an issuer now. A server can have only one pending request,
/// because a new request replaces the previous one.
///
/// `is_backing_off` reports whether the server is backing off from a root. Such a root is skipped, so that it does not
/// block the others.
pub fn next_root_to_request(statuses: &[OwnIssuerStatus], is_backing_off: impl Fn(&KeyId) -> bool) -> Option<KeyId> {
    if statuses.iter().any(|status| matches!(status, OwnIssuerStatus::Wait { .. })) {
        return None;
    }

    statuses.iter().find_map(|status| match status {
        OwnIssuerStatus::Request { root } => Some(*root).filter(|root| !is_backing_off(root)),
        OwnIssuerStatus::Valid { .. } | OwnIssuerStatus::Wait { .. } => None,
    })
}

fn own_issuer(
    state: &State,
    node: NodeId,
    now: Timestamp,
    root: &KeyId,
    has_key: impl Fn(&KeyId) -> bool,
) -> OwnIssuerStatus {
    let request = state.issuance().issuer_requests().find(|request| request.node == node && request.root == *root);
    if let Some(request) = request.filter(|request| has_key(&request.key)) {
        return OwnIssuerStatus::Wait { key: request.key };
    }

    let live = state.issuance().issuers().filter(|issuer| {
        issuer.node == node && issuer.root == *root && issuer.phase == IssuerPhase::Live && has_key(&issuer.id)
    });
    // A server has two live issuers while the newer one waits for the CRL subscribers.
    match live.max_by_key(|issuer| issuer.created) {
        Some(issuer) => {
            let renew_at = issuer_renewal_time(issuer);
            let is_drained = state.revocation().is_issuer_drained(&issuer.id);

            if renew_at <= now || is_replaceable_future_issuer(state, issuer, now) || is_drained {
                OwnIssuerStatus::Request { root: *root }
            } else {
                OwnIssuerStatus::Valid { issuer: issuer.id, renew_at }
            }
        }
        None => OwnIssuerStatus::Request { root: *root },
    }
}

/// Returns whether an issuer is not valid yet by the servers' clocks, while a newly signed one would be. This happens
/// after clocks that were ahead have been corrected. A new issuer does not help if the root is not valid yet either, or
/// if cluster time is too far ahead.
fn is_replaceable_future_issuer(state: &State, issuer: &Issuer, now: Timestamp) -> bool {
    let clocks = state.cluster().clock().to_wall_time(now);
    let Some(root) = state.roots().mesh().find(&issuer.root) else { return false };

    let bounds = Validity { not_before: root.material.not_before, not_after: root.material.not_after };
    let (from, ttl) = state.cluster().clock().ca_validity(now, state.roots().ca_config().config.intermediate_ttl);
    let replacement = bounds.for_ca_or_server(from, ttl);
    let is_replacement_valid = replacement.is_ok_and(|replacement| replacement.not_before <= clocks);

    issuer.not_before > clocks && is_replacement_valid
}

/// The next step that a server takes to keep its own member record up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnRecordStep {
    /// Nothing needs to be done before `renew_at`.
    UpToDate {
        /// The renewal time of the server certificate.
        renew_at: Timestamp,
    },
    /// Announce the server's addresses and supported feature level.
    Announce,
    /// Request a server certificate.
    RequestCertificate,
    /// Wait for the leader to sign the pending request.
    WaitForCertificate,
    /// The server has been removed and no longer has a record.
    Removed,
}

/// Plans the next step for the server's own member record, given its current addresses and supported feature level.
pub fn own_record(
    state: &State,
    node: NodeId,
    now: Timestamp,
    addresses: &Addresses,
    supports: FeatureLevel,
) -> OwnRecordStep {
    let Some(member) = state.cluster().member(node) else { return OwnRecordStep::Removed };
    if member.addresses != *addresses || member.supports != supports {
        return OwnRecordStep::Announce;
    }
    if member.request.is_some() {
        return OwnRecordStep::WaitForCertificate;
    }

    match (&member.certificate, state.roots().server().active()) {
        (Some(certificate), Some(root)) if certificate.root == root.material.id => {
            // Cluster time was set back. A new certificate does not help while its root is not valid yet either.
            let is_postdated = certificate.not_before > now && root.material.not_before <= now;

            let renew_at = renew_own_at(certificate.not_before, certificate.not_after, &certificate.public_key.0);
            if renew_at <= now || is_postdated {
                OwnRecordStep::RequestCertificate
            } else {
                OwnRecordStep::UpToDate { renew_at }
            }
        }
        _ => OwnRecordStep::RequestCertificate,
    }
}

/// Returns whether a server reuses its key when it requests a certificate. It does so if the only reason for the
/// request is a new server CA root. Peers that missed the new root then still recognize the server by its key.
pub fn keeps_key(state: &State, node: NodeId, now: Timestamp) -> bool {
    let active = state.roots().server().active().map(|root| root.material.id);
    let certificate = state.cluster().member(node).and_then(|member| member.certificate.as_ref());
    certificate.is_some_and(|certificate| {
        let renew_at = renew_own_at(certificate.not_before, certificate.not_after, &certificate.public_key.0);
        Some(certificate.root) != active && renew_at > now
    })
}

/// The longest time that a task sleeps before it checks again. Clocks are slewed, and a restart must not depend on one
/// long sleep.
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

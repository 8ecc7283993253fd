//! Handlers that revoke one leaf, or all leaves of an identity or a token, in every datacenter. The caller's token is
//! never sent to a secondary.

use std::{collections::BTreeSet, time::Duration};

use axum::{
    body::{Bytes, to_bytes},
    http::{Request, StatusCode},
    response::Response,
};
use carrack_authority::{
    Command,
    acl::AccessorId,
    levels::LEAF_REVOCATIONS,
    revocation::{REVOCATIONS_PER_BATCH_MAX, Revocation},
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::log;
use carrack_client::ca::{
    BulkRevocationRequest, LeafRevocationRequest, LeafRevocations, RevokedLeaf, UnreachedDatacenter,
};
use carrack_server::{
    federation::leaf_revocations::{FoundLeaf, LeafOwner, LeafSelector, REVOKED_AT_ONCE_MAX},
    service::{compromise::exposure::trusted_removed_datacenters, parse_uuid},
};
use futures::future::join_all;
use serde_json::json;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::timeout;

use super::leaves::serial;
use crate::http::{
    error::HttpError,
    forwarding::outbound::{FORWARDED_RESPONSE_BYTES_MAX, ForwardableRequest},
    request::{
        context::{RequestContext, StateView},
        parameters::PresentedSecret,
    },
    response::Reply,
};

/// How long the revocation of a secondary's own leaf waits for the primary.
const FORWARD_WAIT: Duration = Duration::from_secs(3);
/// The responses of a primary that runs an older release, or is below the feature level.
const UNSUPPORTED: [StatusCode; 3] = [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED, StatusCode::CONFLICT];

/// `PUT /v1/carrack/revocation`: revokes a leaf in all datacenters. A secondary commits the revocation of
/// its own leaf, and the primary commits all others. Only the issuing datacenter knows when a leaf expires, so the
/// request must give `NotAfter` for the leaf of another one.
pub(crate) async fn revoke(request: RequestContext, body: LeafRevocationRequest) -> Reply<bool> {
    let LeafRevocationRequest { serial_number: number, not_after: until, reason } = body;
    let number = number.ok_or_else(|| HttpError::BadRequest("SerialNumber is missing".into()))?;
    let serial = serial(&number)?;
    let until = until.map(|text| {
        let date = OffsetDateTime::parse(&text, &Rfc3339);
        date.map(Timestamp::from_date_time).map_err(|_| {
            HttpError::BadRequest("NotAfter must be an RFC 3339 time, such as 2027-01-31T12:00:00Z".into())
        })
    });
    let view = request.committed_view().await?;
    let recorded = view.state().issuances().find(&serial).map(|record| record.issuance.not_after);
    let is_local = recorded.is_some() && view.state().primary().is_some() && view.state().supports(LEAF_REVOCATIONS);
    let until = match (until.transpose()?, recorded) {
        (Some(until), recorded) => recorded.map_or(until, |recorded| recorded.max(until)),
        (None, Some(recorded)) if is_local || view.state().primary().is_none() => recorded,
        (None, Some(recorded)) => {
            return Err(HttpError::BadRequest(format!(
                "NotAfter is missing: revocations are written in the primary datacenter, which does not know this \
                 leaf's expiry time; set NotAfter to {recorded}"
            )));
        }
        (None, None) => {
            return Err(HttpError::BadRequest(
                "NotAfter is missing, and no unexpired leaf with this serial is in this datacenter's issuance log: \
                 if another datacenter issued it, revoke it there, or give its expiry time (`carrack leaf revoke \
                 --until`)"
                    .into(),
            ));
        }
    };
    if !is_local {
        request.propose(Command::RevokeLeaf { serial, until, reason }).await?;
        return request.respond_true();
    }
    request.propose(Command::RevokeLeaves(vec![Revocation::new(serial, until, &reason)])).await?;
    if is_from_primary(&request) {
        return request.respond_true();
    }
    // The leader forwards the revocation in any case. This also reaches an older primary, and its audit log.
    let body = json!({ "SerialNumber": number, "NotAfter": until.to_string(), "Reason": reason });
    let sent = timeout(FORWARD_WAIT, send_to_primary(&request, &view, body.to_string().into())).await;
    if !sent.is_ok_and(|sent| sent.is_ok_and(|response| response.status().is_success())) {
        log::warn!(%serial, "revoked a certificate in this datacenter; the leader forwards that to the primary");
    }
    request.respond_true()
}

/// Returns whether the primary has forwarded the request with a digest, which cannot be sent back.
const fn is_from_primary(request: &RequestContext) -> bool {
    matches!(request.parameters.secret, Some(PresentedSecret::Digest(_)))
}

/// Sends the request on to the primary, with another body.
async fn send_to_primary(request: &RequestContext, view: &StateView, body: Bytes) -> Result<Response, HttpError> {
    let Some(primary) = view.state().primary().filter(|_| view.token().is_ok_and(|token| !token.is_local)) else {
        return Err(HttpError::PermissionDenied("the token is local to this datacenter".into()));
    };
    let head = Request::put(request.route.path).body(()).map_err(|error| HttpError::Internal(error.to_string()))?;
    let forwarded = ForwardableRequest::new(head.into_parts().0, body, request.trail.source.clone());
    forwarded.forward_to(&request.api_state, request.route, &request.parameters, primary.as_str()).await
}

/// `PUT /v1/carrack/revocations`: revokes the unexpired leaves of an identity or a token. A secondary revokes its own
/// leaves first. The primary then searches every datacenter.
pub(crate) async fn revoke_all(request: RequestContext, body: BulkRevocationRequest) -> Reply<LeafRevocations> {
    let (selector, reason) = read_selector(body)?;
    let view = request.committed_view().await?;
    let state = view.state();
    if !state.supports(LEAF_REVOCATIONS) {
        state.require_primary("a revocation")?;
        state.require(LEAF_REVOCATIONS)?;
    }
    if is_from_primary(&request) && view.token().is_ok_and(|token| !token.is_local) {
        state.require_primary("a revocation")?;
    }
    let mut result = LeafRevocations::default();
    commit(&request, selector.search(state, request.now()), &reason, &mut result).await?;
    let unreached = |name: &Name, reason: String| UnreachedDatacenter { name: name.to_string(), reason };
    if state.primary().is_none() {
        let channels = &request.api_state.context.wan;
        let found = join_all(state.datacenters().map(|other| selector.search_in(channels, other))).await;
        for (other, found) in state.datacenters().zip(found) {
            match found {
                Ok(leaves) => commit(&request, leaves, &reason, &mut result).await?,
                Err(reason) => result.unreached_datacenters.push(unreached(&other.name, reason)),
            }
        }
        let removed =
            trusted_removed_datacenters(state).filter(|removed| !state.accepted_issuers_of(removed).is_empty());
        result.unreached_datacenters.extend(
            removed.map(|it| unreached(&it.name, "it has been removed; see `carrack ca revoke --datacenter`".into())),
        );
        return request.json(&result);
    }
    let response = match send_to_primary(&request, &view, request.body.clone()).await {
        // The primary cannot search other datacenters yet, so the client must revoke each leaf itself.
        Ok(response) if UNSUPPORTED.contains(&response.status()) => return Ok(response.into()),
        Ok(response) => read_response(response).await,
        Err(error) => Err(error.to_string()),
    };
    match response {
        Ok(all) => {
            let own = BTreeSet::from_iter(result.revoked.iter().map(|leaf| leaf.serial_number.clone()));
            result.revoked.extend(all.revoked.into_iter().filter(|leaf| !own.contains(&leaf.serial_number)));
            result.is_truncated |= all.is_truncated;
            result.unreached_datacenters = all.unreached_datacenters;
            result.unreached_datacenters.retain(|it| it.name != request.api_state.context.identity.datacenter.as_str());
        }
        Err(reason) => {
            let reason = format!("only the primary can search it: {reason}");
            result.unreached_datacenters.extend(state.datacenters().map(|it| unreached(&it.name, reason.clone())));
        }
    }
    request.json(&result)
}

fn read_selector(body: BulkRevocationRequest) -> Result<(LeafSelector, String), HttpError> {
    let bad = |error: &dyn ToString| HttpError::BadRequest(error.to_string());
    let BulkRevocationRequest { spiffe_id, accessor_id, namespace, reason } = body;
    let owner = match (spiffe_id, accessor_id) {
        (Some(id), None) => LeafOwner::Identity(id.parse().map_err(|error| bad(&error))?),
        (None, Some(id)) => {
            LeafOwner::Token(AccessorId(parse_uuid(&id).ok_or_else(|| bad(&"AccessorID is not a UUID"))?))
        }
        _ => return Err(bad(&"the revocation must have either SpiffeID or AccessorID")),
    };
    let namespace = namespace.map(|name| Name::parse_namespace(&name)).transpose().map_err(|error| bad(&error))?;
    Ok((LeafSelector { owner, namespace }, reason))
}

/// Revokes the leaves of one datacenter, and adds them to `result`. Only newly revoked leaves count towards the limit.
async fn commit(
    request: &RequestContext,
    leaves: Vec<FoundLeaf>,
    reason: &str,
    result: &mut LeafRevocations,
) -> Result<(), HttpError> {
    let applied = request.api_state.context.replica.state();
    let is_new = |leaf: &FoundLeaf| applied.state.revocations().find_by_serial(&leaf.serial).is_none();
    result.is_truncated |= leaves.len() == REVOKED_AT_ONCE_MAX && leaves.iter().all(is_new);
    let mut new = Vec::new();
    for leaf in leaves {
        if is_new(&leaf) && result.newly_revoked == REVOKED_AT_ONCE_MAX {
            result.is_truncated = true;
        } else if is_new(&leaf) || result.revoked.len() < REVOKED_AT_ONCE_MAX {
            result.newly_revoked += usize::from(is_new(&leaf));
            new.extend(is_new(&leaf).then(|| Revocation::new(leaf.serial, leaf.not_after, reason)));
            let (serial_number, not_after) = (leaf.serial.to_string(), leaf.not_after.to_string());
            result.revoked.push(RevokedLeaf { serial_number, identity: leaf.identity, not_after });
        }
    }
    for batch in new.chunks(REVOCATIONS_PER_BATCH_MAX) {
        request.propose(Command::RevokeLeaves(batch.to_vec())).await?;
    }
    Ok(())
}

async fn read_response(response: Response) -> Result<LeafRevocations, String> {
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, FORWARDED_RESPONSE_BYTES_MAX).await.map_err(|error| error.to_string())?;
    if !parts.status.is_success() {
        return Err(String::from_utf8_lossy(&body).trim().to_owned());
    }
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}

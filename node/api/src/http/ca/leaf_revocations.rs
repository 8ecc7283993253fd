//! Handlers that revoke one leaf, or all leaves of an identity or a token, in every datacenter. The caller's token is
//! never sent to a secondary.

use std::{collections::BTreeSet, time::Duration};

use axum::{
    body::{Bytes, to_bytes},
    http::{Request, StatusCode},
    response::Response,
};
use carrack_authority::{access::acl::AccessorId, spiffe::Name, time::Timestamp};
use carrack_base::{identifiers::parse_uuid, log};
use carrack_client::ca::{BulkRevocationRequest, LeafRevocationRequest, LeafRevocations, UnreachedDatacenter};
use carrack_http::{error::HttpError, request::parameters::PresentedSecret, response::Reply, serial_number::serial};
use carrack_server::{
    federation::leaf_revocations::{LeafOwner, LeafSelector},
    service::leaf_revocation::{self, CommittedRevocation},
};
use serde_json::json;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::timeout;

use crate::http::{
    forwarding::outbound::{FORWARDED_RESPONSE_BYTES_MAX, ForwardableRequest},
    request::context::{RequestContext, StateView},
};

/// How long the revocation of a secondary's own leaf waits for the primary.
const FORWARD_WAIT: Duration = Duration::from_secs(3);

/// `PUT /v1/carrack/revocation`: revokes a leaf in all datacenters.
pub(crate) async fn revoke(request: RequestContext, body: LeafRevocationRequest) -> Reply<bool> {
    let LeafRevocationRequest { serial_number, not_after, reason } = body;
    let serial_number = serial_number.ok_or_else(|| HttpError::BadRequest("SerialNumber is missing".into()))?;
    let serial = serial(&serial_number)?;

    let view = request.committed_view().await?;
    let requested_expiry = not_after.as_deref().map(parse_not_after).transpose()?;
    let committed = leaf_revocation::revoke(&request, view.state(), serial, requested_expiry, &reason).await?;

    if let CommittedRevocation::InSecondary { not_after } = committed
        && !is_from_primary(&request)
    {
        // The leader forwards the revocation in any case. This request also reaches the primary's audit log.
        let body = json!({ "SerialNumber": serial_number, "NotAfter": not_after.to_string(), "Reason": reason });
        let sent = timeout(FORWARD_WAIT, send_to_primary(&request, &view, body.to_string().into())).await;
        if !sent.is_ok_and(|sent| sent.is_ok_and(|response| response.status().is_success())) {
            log::warn!(%serial, "revoked a certificate in this datacenter; the leader forwards that to the primary");
        }
    }

    request.respond_true()
}

fn parse_not_after(text: &str) -> Result<Timestamp, HttpError> {
    OffsetDateTime::parse(text, &Rfc3339)
        .map(Timestamp::from_date_time)
        .map_err(|_| HttpError::BadRequest("NotAfter must be an RFC 3339 time, such as 2027-01-31T12:00:00Z".into()))
}

/// Returns whether the primary has forwarded the request with a digest, which cannot be sent back.
const fn is_from_primary(request: &RequestContext) -> bool {
    matches!(request.parameters.secret, Some(PresentedSecret::Digest(_)))
}

/// Sends the request on to the primary, with another body.
async fn send_to_primary(request: &RequestContext, view: &StateView, body: Bytes) -> Result<Response, HttpError> {
    let Some(primary) = view.state().cluster().primary().filter(|_| view.token().is_ok_and(|token| !token.is_local))
    else {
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

    // This request cannot be sent back, so only the primary can complete it for a global token.
    if is_from_primary(&request) && view.token().is_ok_and(|token| !token.is_local) {
        state.cluster().require_primary("a revocation")?;
    }

    let mut result = leaf_revocation::revoke_all(&request, state, &selector, &reason).await?;
    if state.cluster().primary().is_none() {
        return request.json(&result);
    }

    let response = match send_to_primary(&request, &view, request.body.clone()).await {
        // The client must learn that the primary has refused, for example at the reserve of the revocation table.
        Ok(response) if response.status() == StatusCode::CONFLICT => return Ok(response.into()),
        Ok(response) => read_response(response).await,
        Err(error) => Err(error.to_string()),
    };

    match response {
        Ok(from_primary) => {
            let local_serials = BTreeSet::from_iter(result.revoked.iter().map(|leaf| leaf.serial_number.clone()));
            result
                .revoked
                .extend(from_primary.revoked.into_iter().filter(|leaf| !local_serials.contains(&leaf.serial_number)));
            result.is_truncated |= from_primary.is_truncated;
            result.unreached_datacenters = from_primary.unreached_datacenters;
            result
                .unreached_datacenters
                .retain(|datacenter| datacenter.name != request.api_state.context.identity.datacenter.as_str());
        }
        Err(reason) => {
            let reason = format!("only the primary can search it: {reason}");
            for datacenter in state.federation().datacenters() {
                let unreached = UnreachedDatacenter { name: datacenter.name.to_string(), reason: reason.clone() };
                result.unreached_datacenters.push(unreached);
            }
        }
    }

    request.json(&result)
}

fn read_selector(body: BulkRevocationRequest) -> Result<(LeafSelector, String), HttpError> {
    let bad_request = |error: &dyn ToString| HttpError::BadRequest(error.to_string());
    let BulkRevocationRequest { spiffe_id, accessor_id, namespace, reason } = body;

    let owner = match (spiffe_id, accessor_id) {
        (Some(id), None) => LeafOwner::Identity(id.parse().map_err(|error| bad_request(&error))?),
        (None, Some(id)) => {
            LeafOwner::Token(AccessorId(parse_uuid(&id).ok_or_else(|| bad_request(&"AccessorID is not a UUID"))?))
        }
        _ => return Err(bad_request(&"the revocation must have either SpiffeID or AccessorID")),
    };
    let namespace =
        namespace.map(|name| Name::parse_namespace(&name)).transpose().map_err(|error| bad_request(&error))?;
    Ok((LeafSelector { owner, namespace }, reason))
}

async fn read_response(response: Response) -> Result<LeafRevocations, String> {
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, FORWARDED_RESPONSE_BYTES_MAX).await.map_err(|error| error.to_string())?;
    if !parts.status.is_success() {
        return Err(String::from_utf8_lossy(&body).trim().to_owned());
    }
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}

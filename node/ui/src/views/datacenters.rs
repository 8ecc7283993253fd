//! Collects the status of every datacenter.

use carrack_authority::spiffe::{Name, SpiffeId};
use carrack_client::{
    endpoints::{READ_FEDERATION, READ_REMOTE_STATUS, READ_STATUS},
    federation::FederationResponse,
    status::StatusResponse,
};
use futures::future::join_all;
use serde::Serialize;

use super::search::term::SearchTerm;
use crate::{api::Failure, limits::Limit, visit::Visit};

#[derive(Serialize)]
pub(super) struct Datacenter {
    pub(super) name: String,
    pub(super) is_primary: bool,
    /// The leader's status if it is available, because only the leader knows reachability and lag. `None` after an
    /// error.
    pub(super) status: Option<StatusResponse>,
    /// The status of the server that responded first, unless it is `status`.
    #[serde(skip)]
    pub(super) follower_status: Option<StatusResponse>,
    pub(super) error: Option<String>,
}

/// Returns the names of the datacenters that the token is valid in, with the primary first, and the primary's name.
pub(super) async fn names(visit: &Visit<'_>) -> Result<(Vec<String>, String), Failure> {
    let FederationResponse { primary, datacenters, .. } = visit.api.get(&READ_FEDERATION, &[]).await?;

    let has_others = primary != visit.datacenter() || datacenters.iter().any(|other| other.name != visit.datacenter());
    if visit.token.local && has_others {
        visit.api.limits.add(Limit::OneDatacenter);
    }

    // The secret of a local token must not be sent to another datacenter.
    let others = datacenters.into_iter().filter(|_| !visit.token.local);
    let mut names = Vec::from_iter(others.map(|datacenter| datacenter.name).chain([visit.datacenter().to_owned()]));
    names.sort_by_key(|name| (*name != primary, name.clone()));
    Ok((names, primary))
}

/// Returns whether another site's link selects a third datacenter. A secondary forwards such a request with the token's
/// secret, so only the user may make that choice.
pub(crate) fn is_token_exposed_by_link(visit: &Visit<'_>) -> bool {
    let applied = visit.ui.context.replica.state();
    let Some(primary) = applied.state.cluster().primary() else { return false };
    if !visit.request.is_from_other_site() {
        return false;
    }

    // The search for certificates also takes the datacenter from a SPIFFE ID.
    let service = SearchTerm::parse(visit.field("service"));
    let identified = service.spiffe_id.as_ref().and_then(SpiffeId::datacenter).map_or("", Name::as_str);

    let trusted = ["", visit.datacenter(), primary.as_str()];
    [visit.field("dc"), visit.field("destination_dc"), identified].iter().any(|selected| !trusted.contains(selected))
}

pub(super) async fn all(visit: &Visit<'_>) -> Result<Vec<Datacenter>, Failure> {
    let (names, primary) = names(visit).await?;
    Ok(join_all(names.into_iter().map(|name| read(visit, name == primary, name))).await)
}

async fn read(visit: &Visit<'_>, is_primary: bool, name: String) -> Datacenter {
    // The remote endpoint does not send the user's token to a secondary.
    let route = if is_primary || name == visit.datacenter() { &READ_STATUS } else { &READ_REMOTE_STATUS };
    let (mut status, error) = match visit.api.get(route, &[("dc", &name)]).await {
        Ok(status) => (Some(status), None),
        Err(failure) => (None, Some(failure.message)),
    };

    let mut follower_status = None;
    // If the leader does not respond, the follower's status reports that as a problem.
    if let Some(StatusResponse { leader: Some(leader), node_name, .. }) = &status
        && *node_name != leader.node_name
        && let Ok(leader_status) = visit.api.get(route, &[("dc", &name), ("server", &leader.node_name)]).await
    {
        follower_status = status.replace(leader_status);
    }

    Datacenter { name, is_primary, status, follower_status, error }
}

//! Collects the status of every datacenter.

use futures::future::join_all;
use serde::Serialize;
use serde_json::Value;

use crate::{
    api::{Failure, items, text},
    visit::Visit,
};

const STATUS: &str = "/v1/carrack/status";
/// The same status, for which a secondary does not receive the user's token.
const REMOTE_STATUS: &str = "/v1/carrack/remote/status";

#[derive(Serialize)]
pub(super) struct Datacenter {
    pub(super) name: String,
    pub(super) is_primary: bool,
    /// The leader's status if it is available, because only the leader knows reachability and lag. Null after an error.
    pub(super) status: Value,
    /// The status of the server that responded first, unless it is `status`.
    #[serde(skip)]
    pub(super) follower_status: Value,
    pub(super) error: Option<String>,
}

/// Returns the names of the datacenters that the token is valid in, with the primary first, and the primary's name.
pub(super) async fn names(visit: &Visit<'_>) -> Result<(Vec<String>, String), Failure> {
    let federation = visit.api.get("/v1/carrack/federation", &[]).await?;
    let primary = text(&federation["Primary"]).to_owned();
    // The secret of a local token must not be sent to another datacenter.
    let others = items(&federation["Datacenters"]).iter().filter(|_| visit.token["Local"] != true);
    let mut names = Vec::from_iter(others.map(|it| text(&it["Name"])).chain([visit.datacenter()]).map(str::to_owned));
    names.sort_by_key(|name| (*name != primary, name.clone()));
    Ok((names, primary))
}

pub(super) async fn all(visit: &Visit<'_>) -> Result<Vec<Datacenter>, Failure> {
    let (names, primary) = names(visit).await?;
    Ok(join_all(names.into_iter().map(|name| read(visit, name == primary, name))).await)
}

async fn read(visit: &Visit<'_>, is_primary: bool, name: String) -> Datacenter {
    let route = if is_primary || name == visit.datacenter() { STATUS } else { REMOTE_STATUS };
    let (mut status, error) = match visit.api.get(route, &[("dc", &name)]).await {
        Ok(status) => (status, None),
        Err(failure) => (Value::Null, Some(failure.message)),
    };
    let (leader, mut follower_status) = (text(&status["Leader"]["NodeName"]).to_owned(), Value::Null);
    // If the leader does not respond, the follower's status reports that as a problem.
    if !leader.is_empty()
        && status["NodeName"] != leader
        && let Ok(of_leader) = visit.api.get(route, &[("dc", &name), ("server", &leader)]).await
    {
        follower_status = std::mem::replace(&mut status, of_leader);
    }
    Datacenter { name, is_primary, status, follower_status, error }
}

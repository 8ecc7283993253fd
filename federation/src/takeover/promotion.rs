//! Decides whether a secondary may be promoted.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Rejection, State,
    federation::Datacenter,
    recovery::{history::PrimaryHistory, promotion::RoleReport},
    roots::root::Root,
    spiffe::Name,
};
use futures::future::{BoxFuture, join, join_all};
use tokio::time::timeout;

/// The timeout for connecting to another datacenter and receiving its role.
const ROLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client that queries other datacenters under this server's own identity.
pub trait RolePort: Send + Sync {
    /// Returns whether any server of `datacenter` accepts a new connection from this server.
    fn is_reachable<'a>(&'a self, datacenter: &'a Datacenter) -> BoxFuture<'a, bool>;

    /// Returns whether the servers of `datacenter` respond, but reject this datacenter as unknown.
    fn is_unknown_to<'a>(&'a self, datacenter: &'a Datacenter) -> BoxFuture<'a, bool>;

    /// Returns the role of `datacenter`, or `None` if the query fails.
    fn role<'a>(&'a self, datacenter: &'a Datacenter) -> BoxFuture<'a, Option<Role>>;
}

/// Another datacenter's response to a query for its role.
#[derive(Clone, Debug)]
pub struct Role {
    /// Whether the datacenter acts as a primary, according to one server's possibly stale state.
    pub is_primary: bool,
    /// The linearizable report, or `None` if the datacenter has no leader, or is too old to send one.
    pub report: Option<RoleReport>,
}

/// Like [`RolePort::role`], with a timeout.
pub async fn query_role(port: &dyn RolePort, datacenter: &Datacenter) -> Option<Role> {
    timeout(ROLE_TIMEOUT, port.role(datacenter)).await.ok().flatten()
}

/// The checks that a review skips.
#[derive(Clone, Copy, Debug)]
pub struct ReviewOptions {
    /// A plan tolerates a running primary.
    pub is_plan: bool,
    /// Whether the operator accepts that the other datacenters ignore a forbidden promotion.
    pub is_without_fencing: bool,
}

/// A promotion that is allowed, or will be once the primary has stopped.
pub struct Promotion {
    /// The root under which the datacenter will issue.
    pub root: Arc<Root>,
    pub primary: Arc<Datacenter>,
    /// Whether the primary must first be stopped.
    pub is_primary_reachable: bool,
    /// The primary's history, if the primary is this datacenter's own secondary. It then stays a member.
    pub mutual_history: Option<PrimaryHistory>,
}

#[derive(Debug, thiserror::Error)]
pub enum PromotionError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("this secondary has no record of its primary yet")]
    UnknownPrimary,
    #[error(
        "the primary `{0}` is reachable, and a federation must have only one primary; stop its servers first, or run \
         `carrack federation switchover`"
    )]
    PrimaryReachable(Name),
    #[error(
        "datacenter `{other}` has already been promoted, and a federation must have only one primary; run `carrack \
         federation token --datacenter {own}` there, and restart one server here with `--join-primary TOKEN`"
    )]
    OtherPromoted { other: Name, own: Name },
    #[error(
        "the primary has forbidden the promotion of `{0}`, so the other datacenters would ignore it. Promote another \
         secondary, or run `carrack federation allow-promotion {0}` in the primary. If you accept that the primary \
         keeps issuing when it returns, add --without-fencing"
    )]
    Forbidden(Name),
}

/// Checks with every reachable datacenter that this one may become the primary.
pub async fn review(port: &dyn RolePort, state: &State, options: ReviewOptions) -> Result<Promotion, PromotionError> {
    if state.cluster().primary().is_none() {
        let reason = "this datacenter is already the primary; run the command against a server of the secondary that \
                      should replace it";
        return Err(Rejection::Invalid { what: "the promotion".into(), reason: reason.into() }.into());
    }

    let root = state.root_after_promotion()?;
    let primary = state.cluster().primary().and_then(|name| state.federation().datacenter(name));
    let (primary, own) = primary.zip(state.cluster().identity()).ok_or(PromotionError::UnknownPrimary)?;

    if state.federation().forbidden_promotions().contains(&own.datacenter) && !options.is_without_fencing {
        return Err(PromotionError::Forbidden(own.datacenter.clone()));
    }

    let (is_primary_reachable, mut promoted) =
        join(port.is_reachable(primary), promoted_secondaries(port, state)).await;
    promoted.retain(|other| state.claim_refusal(other).is_none());
    if let Some(other) = promoted.into_iter().next() {
        return Err(PromotionError::OtherPromoted { other, own: own.datacenter.clone() });
    }

    let mutual_history = if is_primary_reachable { history_if_mutual(port, state, primary).await } else { None };
    let is_primary_reachable = is_primary_reachable && mutual_history.is_none();
    if is_primary_reachable && !options.is_plan {
        return Err(PromotionError::PrimaryReachable(primary.name.clone()));
    }

    Ok(Promotion { root, primary: primary.clone(), is_primary_reachable, mutual_history })
}

/// Returns the history of `primary` if it is this datacenter's secondary, so that the federation has no primary.
async fn history_if_mutual(port: &dyn RolePort, state: &State, primary: &Datacenter) -> Option<PrimaryHistory> {
    let own = state.cluster().identity()?;
    let report = query_role(port, primary).await?.report?;

    (report.primary?.cluster == own.id).then_some(report.history)
}

/// Returns the other secondaries that respond and act as a primary.
async fn promoted_secondaries(port: &dyn RolePort, state: &State) -> Vec<Name> {
    let others = state.federation().datacenters().filter(|datacenter| !datacenter.is_primary);
    let queries = others.map(|other| async move {
        let role = query_role(port, other).await;
        role.is_some_and(|role| role.is_primary).then(|| other.name.clone())
    });

    join_all(queries).await.into_iter().flatten().collect()
}

//! Removes all compromised roots in one request, and plans the removal of roots. Runs in the primary.

use std::sync::Arc;

use carrack_authority::{
    Command, Rejection, State,
    id::KeyId,
    plan::waits::{Renewal, Wait, Waits},
    roots::root::{Root, RootPhase},
};
use carrack_base::log;
use carrack_client::ca::{RootRevocation, RootRevocations, RootRevocationsRequest};

use super::exposure::key_id;
use crate::{
    context::ServerContext,
    service::{ServiceError, Session},
    status::{alerts, lagging_parties, waits::descriptions::describe},
};

/// Maximum number of destroyed hosts that are named for one root or issuer.
pub(crate) const GONE_HOLDERS_MAX: usize = 16;

/// Removes each selected root that passes the checks of a single revocation, and reports why the others remain.
pub async fn revoke(session: &dyn Session, request: RootRevocationsRequest) -> Result<RootRevocations, ServiceError> {
    let view = session.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("the mesh CA's roots")?;

    let selected = select(state, &request)?;
    let mut roots: Vec<_> = selected.iter().map(|root| assess(session.server(), state, root, request.force)).collect();

    for (root, entry) in selected.iter().zip(&mut roots) {
        if !request.plan && entry.blocker.is_none() {
            log::warn!(
                root = entry.root_id,
                is_forced = request.force,
                accessor = view.accessor.map(log::display),
                "an operator is revoking a root"
            );
            remove(session, root.material.id, &request).await?;
            entry.revoked = true;
        }
    }

    let mut blocked = selected.iter().zip(&roots).filter(|(_, entry)| entry.blocker.is_some()).peekable();
    let is_waiting =
        blocked.peek().is_some() && blocked.all(|(root, _)| drains_by_itself(session.server(), state, root));
    if is_waiting {
        session.trail().set_pending();
    }
    Ok(RootRevocations { roots, waiting: is_waiting })
}

fn select(state: &State, request: &RootRevocationsRequest) -> Result<Vec<Arc<Root>>, ServiceError> {
    match (&request.root_id, request.compromised) {
        (None, true) => Ok(state.exposed_roots()),
        (Some(id), false) => {
            let id = key_id("RootID", id)?;
            let root = state.roots().mesh().find(&id).ok_or_else(|| {
                ServiceError::NotFound(format!("the trust bundle has no root {id}; `carrack ca roots` lists its roots"))
            })?;
            Ok(vec![root.clone()])
        }
        _ => Err(ServiceError::Invalid("set either RootID or Compromised".into())),
    }
}

async fn remove(session: &dyn Session, root: KeyId, request: &RootRevocationsRequest) -> Result<(), ServiceError> {
    let command = Command::RevokeRoot { root, reason: request.reason.clone(), is_forced: request.force };

    match session.propose(command).await {
        Ok(proposed) => drop(session.latest_state_after(proposed.index).await),
        // The leader, or the forced removal of a root that this one has cross-signed, was faster.
        Err(ServiceError::Rejected(Rejection::NotFound { .. })) => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

fn assess(context: &ServerContext, state: &State, root: &Root, is_forced: bool) -> RootRevocation {
    let id = root.material.id;

    let own = state.own_progress(|_| false);
    let reports = state.federation().datacenters().filter_map(|other| state.roots().progress_of(&other.name));
    let counts = reports.map(|report| &report.progress).chain([&own]).filter_map(|progress| progress.for_root(&id));

    RootRevocation {
        root_id: id.to_string(),
        revoked: false,
        blocker: find_blocker(context, state, root, is_forced),
        in_use_count: counts.map(|counts| counts.current).fold(0, u64::saturating_add),
        gone_holders: gone_holders(context, state, id),
    }
}

fn find_blocker(context: &ServerContext, state: &State, root: &Root, is_forced: bool) -> Option<String> {
    if root.phase != RootPhase::Retired {
        return Some(format!("it is still {}", root.phase.as_str()));
    }

    match state.check_may_revoke(root, is_forced) {
        Ok(()) if is_forced => return None,
        Ok(()) => {}
        Err(rejection) => return Some(state.usage_of_root(root).unwrap_or_else(|| rejection.to_string())),
    }

    // As in the leader's own removal, the programs get a short time to load their renewed certificates.
    let now = context.now();
    let reloads = Waits::new(state, now, &context.wait_presence()).of_removal(root);
    reloads.into_iter().find(Wait::is_blocking).map(|wait| describe(&wait, now))
}

/// Returns whether a running rotation and connected holders suffice to make the root removable.
fn drains_by_itself(context: &ServerContext, state: &State, root: &Root) -> bool {
    if lagging_parties::is_exposed_root_held(context, state) {
        return false;
    }
    if root.phase != RootPhase::Retired {
        return alerts::is_replacement_unattended(context, state);
    }

    let presence = context.wait_presence();
    let waits = Waits::new(state, context.now(), &presence);
    waits.renewals(root.material.id).all(|(_, renewal)| matches!(renewal, Renewal::Awaited(_)))
}

/// Names the destroyed hosts of all datacenters whose last certificates are under a root.
pub(crate) fn gone_holders(context: &ServerContext, state: &State, root: KeyId) -> Vec<String> {
    let own = state.issuance().gone_holders(|issuer| issuer.root == root);
    let mut holders: Vec<String> = own.into_iter().take(GONE_HOLDERS_MAX).map(ToString::to_string).collect();

    for secondary in state.federation().datacenters() {
        let Some(report) = context.status.reports.latest(secondary, context.now()) else { continue };

        let under_root = report.gone_holders.iter().filter(|holder| *holder.root == root.0[..]);
        holders.extend(under_root.map(|holder| format!("{} in datacenter {}", holder.id, secondary.name)));
    }

    holders.truncate(GONE_HOLDERS_MAX);
    holders
}

//! Reports the roots of the certificates that this server renews for its local clients and its listeners.

use std::{collections::BTreeSet, sync::Arc};

use carrack_agent::{leaf_cache::LeafCache, trust_report::DRAIN_CHECK_INTERVAL};
use carrack_authority::{
    State, WatchKey,
    id::KeyId,
    roots::{
        party::{LoadedTrust, PartyId, PartyReport, REPORT_INTERVAL},
        root::Ca,
    },
    time::Timestamp,
};
use tokio::time::{Instant, sleep_until};

use crate::{agent_feed::party_reports, context::ServerContext};

/// Reports until the future is dropped.
pub async fn report_held_leaves(context: &ServerContext, leaves: &LeafCache) {
    const ROOTS: WatchKey = WatchKey::Roots(Ca::Mesh);

    loop {
        let applied = context.replica.state();
        let revision = applied.state.modified(&ROOTS);
        let roots = renewed_roots(context, &applied.state, leaves);
        drop(applied);

        let deadline = Instant::now() + if roots.len() > 1 { DRAIN_CHECK_INTERVAL } else { REPORT_INTERVAL };
        if !roots.is_empty() {
            let id = PartyId::Server(context.identity.name.clone());
            let trust = Arc::new(LoadedTrust { renewed: Some(roots), ..LoadedTrust::default() });
            let report = PartyReport { id, trust, expires_at: Timestamp::EPOCH, token: None };
            party_reports::receive(context, report, BTreeSet::new());
        }

        if context.replica.wait_for(ROOTS, revision, deadline).await.is_err() {
            // The limit on watchers has been reached, so fall back to polling.
            sleep_until(deadline).await;
        }
    }
}

/// Always includes the active root, so that renewals are expected until this server has seen an activation.
fn renewed_roots(context: &ServerContext, state: &State, leaves: &LeafCache) -> BTreeSet<KeyId> {
    let listeners = context.issuance.linkerd.iter().map(|linkerd| &linkerd.leaf).chain(&context.federation.bundle_leaf);

    let mut roots = leaves.roots();
    roots.extend(listeners.filter_map(|leaf| leaf.root(state)));
    roots.extend(state.roots().mesh().active().map(|root| root.material.id));
    roots
}

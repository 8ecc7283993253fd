//! Builds the messages that this server sends to every agent. Each is built once and shared by all streams.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::{
    State, WatchKey,
    cluster::{agent_settings::AgentSettings, member::Member},
    id::{KeyId, Revision},
    plan::reissue::early_renewal_windows,
    revocation::crl::CrlRecord,
    roots::root::{Ca, Root},
    spiffe::Name,
};
use carrack_base::log;
use carrack_proto::{
    agent,
    convert::agent::{BundleUpdate, bundle_to_wire},
    lists::SharedList,
};
use futures::future::select_all;
use tokio::{
    sync::watch,
    time::{Duration, Instant},
};

use crate::{context::ServerContext, settings::Settings};

/// Timeout of one wait for a state change.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The encoded updates of each CRL, by signer.
pub type SharedCrls = BTreeMap<KeyId, Arc<SharedList>>;

/// The state that is sent to every agent.
#[derive(Clone, Debug, Default)]
pub struct SharedMessages {
    /// The trust bundle and the revision of its last change. `None` until the datacenter is initialized.
    pub bundle: Option<(Revision, Arc<agent::Bundle>)>,
    /// Whether this server is being removed. Its agents must move to another server before it stops receiving updates.
    pub is_leaving: bool,
    /// The CRLs for the agents that request them. They come from the same state as the trust bundle.
    pub crls: SharedCrls,
    pub crl_revision: Revision,
    /// The distributed settings of all agents. Each stream selects the values for its agent.
    pub agent_settings: Vec<AgentSettings>,
}

/// The tables that the shared messages are built from.
const WATCHED: [WatchKey; 7] = [
    WatchKey::Roots(Ca::Mesh),
    WatchKey::Roots(Ca::Server),
    WatchKey::RevokedIssuers,
    WatchKey::Members,
    WatchKey::ServiceNames,
    WatchKey::JwtKeys,
    WatchKey::FederatedBundles,
];
/// Maximum number of services whose DNS name changes are sent to agents. Services with older changes get their new
/// names at the next regular renewal.
const RENAMED_MAX: usize = 256;

/// Keeps the shared messages up to date until `stopped` becomes true.
pub async fn publish_shared_messages(
    context: Arc<ServerContext>,
    sender: watch::Sender<Arc<SharedMessages>>,
    mut stopped: watch::Receiver<bool>,
) {
    let replica = &context.replica;
    let work = async {
        loop {
            let state = replica.state().state.clone();
            publish(&sender, &state, &context);

            let deadline = Instant::now() + WATCH_TIMEOUT;
            let keys = WATCHED.iter().chain(&[WatchKey::Crls, WatchKey::AgentSettings]);
            let changes = keys.map(|key| Box::pin(replica.wait_for(*key, state.modified(key), deadline)));
            let changed = select_all(changes);

            // An old state keeps a copy of everything that has changed since.
            drop(state);
            if let (Err(error), ..) = changed.await {
                log::warn!(%error, "cannot watch the replicated state for changes; updates to agents are delayed");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    };

    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

fn publish(sender: &watch::Sender<Arc<SharedMessages>>, state: &State, context: &ServerContext) {
    let bundle = bundle(state, &context.settings).map(|bundle| Arc::new(bundle_to_wire(&bundle)));
    let revision = WATCHED.iter().map(|key| state.modified(key)).max().unwrap_or_default();
    let bundle = bundle.map(|bundle| (revision, bundle));
    let is_leaving = state.cluster().member(context.identity.node).is_some_and(|member| member.is_leaving);

    let previous = sender.borrow().clone();
    let crls = share_crls(state.revocation().crls().all(), &previous.crls);
    let crl_revision = state.revisions().crl_revision();
    let agent_settings = Vec::from_iter(state.cluster().agent_settings().cloned());

    sender.send_if_modified(|messages| {
        // The revision comes from the tables, so every server reports the same revision for the same bundle. An agent
        // that switches servers uses it to detect a lagging server.
        let revision_of =
            |bundle: &Option<(Revision, Arc<agent::Bundle>)>| bundle.as_ref().map(|(revision, _)| *revision);
        let has_changed = revision_of(&messages.bundle) != revision_of(&bundle)
            || messages.crl_revision != crl_revision
            || messages.agent_settings != agent_settings;
        if has_changed {
            *messages = Arc::new(SharedMessages { bundle, is_leaving, crls, crl_revision, agent_settings });
        }
        has_changed
    });
}

/// Encodes the CRLs that have changed since `previous`, and reuses the others.
fn share_crls<'a>(records: impl Iterator<Item = &'a CrlRecord>, previous: &SharedCrls) -> SharedCrls {
    let share = |record: &CrlRecord| match previous.get(&record.crl.signer) {
        Some(list) if list.revision() == record.modified => list.clone(),
        outdated => Arc::new(SharedList::from_crl(record, outdated.map(Arc::as_ref))),
    };
    records.map(|record| (record.crl.signer, share(record))).collect()
}

/// Builds the bundle message: the data that verifiers trust, and the addresses of this datacenter's servers. Returns
/// `None` until the datacenter is initialized.
pub fn bundle(state: &State, settings: &Settings) -> Option<BundleUpdate> {
    let cluster = state.cluster().identity()?;
    let is_staying = |member: &&Arc<Member>| !member.is_leaving;
    let without_key = |root: &Arc<Root>| {
        let mut root = Root::clone(root);
        root.material.sealed_key = None;
        root
    };

    Some(BundleUpdate {
        default_policy: settings.default_policy,
        cluster: cluster.id,
        trust_domain: cluster.trust_domain.clone(),
        primary: state.cluster().primary().unwrap_or(&cluster.datacenter).clone(),
        roots: state.roots().mesh().bundle().iter().map(without_key).collect(),
        server_roots: state.roots().server_trust_anchors(),
        servers: state.cluster().members().filter(is_staying).map(|member| member.addresses.grpc.clone()).collect(),
        revoked_issuers: state.revocation().revoked_issuers().clone(),
        issuers: state.shared_issuer_certificates(),
        leaving: early_renewal_windows(state, settings.renewals_per_second),
        deleted_namespaces: state
            .access()
            .deleted_namespaces()
            .filter_map(|name| Name::parse_namespace(name).ok())
            .collect(),
        renamed: state
            .issuance()
            .named_services()
            .latest()
            .take(RENAMED_MAX)
            .map(|record| (record.service.clone(), record.modified))
            .collect(),
        jwt_keys: state.issuance().jwt_keys().map(|key| key.public_key.clone()).collect(),
        federated_bundles: state
            .federation()
            .federated_bundles()
            .filter(|bundle| !bundle.document.is_empty())
            .map(|bundle| (bundle.trust_domain.clone(), bundle.document.clone()))
            .collect(),
        sequence: state.roots().bundle_sequence(),
        revoked_keys: state.rejected_keys(),
        expiry_cutoff: state.cluster().expiry_cutoff(),
    })
}

#[cfg(test)]
mod tests;

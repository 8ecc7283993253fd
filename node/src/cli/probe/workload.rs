//! One simulated workload of the prober. It watches its certificate and its agent's trust bundle with blocking queries,
//! and rebuilds its TLS configuration whenever either changes.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::spiffe::TrustDomain;
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory, server_keys::ServerCredential},
    tls::workload::Workload,
};
use carrack_client::{
    Request,
    ca::{AgentLeaf, RootsResponse},
    endpoints::{LIST_AGENT_ROOTS, READ_AGENT_LEAF},
};
use carrack_ports::error_chain::format_chain;
use serde::de::DeserializeOwned;
use tokio::{task::JoinSet, time::sleep};

use super::Target;
use crate::cli::client::{BLOCKING_WAIT, Client};

/// Delay between queries. It bounds the request rate if an agent's responses never block.
const PAUSE: Duration = Duration::from_millis(20);
/// Delay before the next query after an error or an unchanged response.
const RETRY: Duration = Duration::from_millis(500);

/// A workload whose certificate and trust bundle are being watched.
pub(super) struct WatchedWorkload {
    target: Target,
    state: Mutex<WorkloadState>,
}

#[derive(Default)]
struct WorkloadState {
    leaf: Option<AgentLeaf>,
    roots: Option<RootsResponse>,
    /// The TLS configuration built from `leaf` and `roots`.
    workload: Option<Arc<Workload>>,
    leaf_error: Option<String>,
    roots_error: Option<String>,
    /// The error from building the TLS configuration, if that failed.
    unusable: Option<String>,
}

impl WatchedWorkload {
    /// Starts watching a workload's certificate and trust bundle through a client for its agent.
    pub(super) fn start(target: Target, client: Client, tasks: &mut JoinSet<()>) -> Arc<Self> {
        let service = target.service().unresolved().local().to_owned();
        let (leaf, roots) = (move || READ_AGENT_LEAF.request().variable(&service), || LIST_AGENT_ROOTS.request());
        // The leaf route takes the namespace from a header, not from the path.
        let client = match target.service().namespace() {
            Some(namespace) => client.in_namespace(namespace),
            None => client,
        };
        let (followed, client) = (Arc::new(Self { target, state: Mutex::default() }), Arc::new(client));
        let (of_roots, roots_client) = (followed.clone(), client.clone());
        tasks.spawn(async move { of_roots.watch_route(&roots_client, roots, WorkloadState::update_roots).await });
        let of_leaf = followed.clone();
        tasks.spawn(async move { of_leaf.watch_route(&client, leaf, WorkloadState::update_leaf).await });
        followed
    }

    pub(super) fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the workload's TLS configuration, or `None` until it has both a certificate and a trust bundle.
    pub(super) fn workload(&self) -> Option<Arc<Workload>> {
        self.with_state(|state| state.workload.clone())
    }

    /// Returns the error that prevents the workload from getting or updating its certificate or trust bundle, if any.
    pub(super) fn error(&self) -> Option<String> {
        let error = self.with_state(|state| {
            let errors = [&state.leaf_error, &state.roots_error, &state.unusable];
            errors.into_iter().flatten().next().cloned()
        });
        error.map(|why| format!("{}: {why}", self.target))
    }

    fn with_state<T>(&self, look: impl FnOnce(&mut WorkloadState) -> T) -> T {
        look(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn watch_route<T: DeserializeOwned>(
        &self,
        client: &Client,
        request: impl Fn() -> Request<T>,
        take: fn(&mut WorkloadState, Result<T, String>),
    ) {
        let mut known = None;
        loop {
            let pause = match client.read_changed(request(), known.as_deref(), BLOCKING_WAIT).await {
                Ok((response, hash)) => {
                    let is_new = hash.is_some() && hash != known;
                    self.with_state(|state| take(state, Ok(response)));
                    known = hash;
                    if is_new { PAUSE } else { RETRY }
                }
                Err(error) => {
                    // Forget the hash so that the next query returns immediately, even with unchanged content, and
                    // clears the error.
                    known = None;
                    self.with_state(|state| take(state, Err(format_chain(&error))));
                    RETRY
                }
            };
            sleep(pause).await;
        }
    }
}

impl WorkloadState {
    fn update_leaf(&mut self, response: Result<AgentLeaf, String>) {
        self.leaf_error = match response {
            Ok(leaf) => {
                self.leaf = Some(leaf);
                self.unusable = self.rebuild().err();
                None
            }
            Err(why) => Some(why),
        };
    }

    fn update_roots(&mut self, response: Result<RootsResponse, String>) {
        self.roots_error = match response {
            Ok(roots) => {
                self.roots = Some(roots);
                self.unusable = self.rebuild().err();
                None
            }
            Err(why) => Some(why),
        };
    }

    /// Rebuilds the TLS configuration. On error, the previous configuration stays in use.
    fn rebuild(&mut self) -> Result<(), String> {
        let (Some(leaf), Some(roots)) = (&self.leaf, &self.roots) else { return Ok(()) };
        let text = |error: &dyn std::error::Error| format_chain(error);
        let trust_domain = roots.trust_domain.parse::<TrustDomain>().map_err(|error| text(&error))?;
        let key = AwsLcKeyFactory.import(leaf.private_key_pem.expose()).map_err(|error| text(&error))?;
        let credential = ServerCredential { key, chain_pem: leaf.cert_pem.clone() };
        let bundle: String = roots.roots.iter().map(|root| format!("{}\n", root.root_cert.trim_end())).collect();
        let workload = Workload::new(credential, &bundle, trust_domain).map_err(|error| text(&error))?;
        self.workload = Some(Arc::new(workload));
        Ok(())
    }
}

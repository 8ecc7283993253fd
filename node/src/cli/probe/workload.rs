//! One simulated workload of the prober. It watches its certificate and its agent's trust bundle with blocking queries,
//! and rebuilds its TLS configuration whenever either changes.

use std::{sync::Arc, time::Duration};

use carrack_authority::spiffe::TrustDomain;
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    tls::{identity::ServerCredential, workload::Workload},
};
use carrack_cli::client::{BLOCKING_WAIT, Client};
use carrack_client::{
    Request,
    ca::{AgentLeaf, RootsResponse},
    endpoints::{LIST_AGENT_ROOTS, READ_AGENT_LEAF},
};
use carrack_ports::error_chain::format_chain;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{task::JoinSet, time::sleep};

use super::Target;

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
        let leaf_request = move || READ_AGENT_LEAF.request().variable(&service);
        let roots_request = || LIST_AGENT_ROOTS.request();

        // The leaf route takes the namespace from a header, not from the path.
        let client = match target.service().namespace() {
            Some(namespace) => client.in_namespace(namespace),
            None => client,
        };
        let watched = Arc::new(Self { target, state: Mutex::default() });
        let client = Arc::new(client);

        let roots_watcher = watched.clone();
        let roots_client = client.clone();
        tasks.spawn(async move {
            roots_watcher.watch_route(&roots_client, roots_request, WorkloadState::update_roots).await
        });

        let leaf_watcher = watched.clone();
        tasks.spawn(async move { leaf_watcher.watch_route(&client, leaf_request, WorkloadState::update_leaf).await });

        watched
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
        error.map(|reason| format!("{}: {reason}", self.target))
    }

    fn with_state<T>(&self, access: impl FnOnce(&mut WorkloadState) -> T) -> T {
        access(&mut self.state.lock())
    }

    async fn watch_route<T: DeserializeOwned>(
        &self,
        client: &Client,
        request: impl Fn() -> Request<T>,
        update: fn(&mut WorkloadState, Result<T, String>),
    ) {
        let mut known_hash = None;
        loop {
            let pause = match client.read_changed(request(), known_hash.as_deref(), BLOCKING_WAIT).await {
                Ok((response, hash)) => {
                    let is_new = hash.is_some() && hash != known_hash;
                    self.with_state(|state| update(state, Ok(response)));
                    known_hash = hash;
                    if is_new { PAUSE } else { RETRY }
                }
                Err(error) => {
                    // Forget the hash so that the next query returns immediately, even with unchanged content, and
                    // clears the error.
                    known_hash = None;
                    self.with_state(|state| update(state, Err(format_chain(&error))));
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
            Err(reason) => Some(reason),
        };
    }

    fn update_roots(&mut self, response: Result<RootsResponse, String>) {
        self.roots_error = match response {
            Ok(roots) => {
                self.roots = Some(roots);
                self.unusable = self.rebuild().err();
                None
            }
            Err(reason) => Some(reason),
        };
    }

    /// Rebuilds the TLS configuration. On error, the previous configuration stays in use.
    fn rebuild(&mut self) -> Result<(), String> {
        let (Some(leaf), Some(roots)) = (&self.leaf, &self.roots) else { return Ok(()) };

        let describe = |error: &dyn std::error::Error| format_chain(error);
        let trust_domain = roots.trust_domain.parse::<TrustDomain>().map_err(|error| describe(&error))?;
        let key = AwsLcKeyFactory.import(leaf.private_key_pem.expose()).map_err(|error| describe(&error))?;
        let credential = ServerCredential { key, chain_pem: leaf.cert_pem.clone() };
        let bundle: String = roots.roots.iter().map(|root| format!("{}\n", root.root_cert.trim_end())).collect();

        let workload = Workload::new(credential, &bundle, trust_domain).map_err(|error| describe(&error))?;
        self.workload = Some(Arc::new(workload));
        Ok(())
    }
}

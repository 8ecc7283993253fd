//! Resolves a local program's current identity: its certificates, their private keys, and the trust bundle. Streaming
//! RPCs wait here for the next change.

use std::{sync::Arc, time::Duration};

use carrack_agent::{issue_error::IssueError, leaf_source::CachedLeaf, state_cache::CachedBundle};
use carrack_authority::{
    access::acl::AccessorId,
    key::{Der, PublicKey},
    spiffe::{Name, TrustDomain},
};
use carrack_base::{jwt::document, local_sockets::Caller};
use carrack_proto::convert::agent::TokenPermissions;
use futures::future::select_all;
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};
use uuid::Uuid;

use super::{
    callers::{Callers, IdentityError},
    catalog_watch::WatchCounts,
};
use crate::http::AgentApiState;

/// Maximum number of services per program. Every response carries a separate certificate for each service.
const SERVICES_MAX: usize = 16;
/// How long to wait for the servers to send the trust bundle after the agent starts.
const BUNDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum interval between refreshes of an identity. Each refresh marks its certificates and token as still in use.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// Interval between attempts to renew an identity after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The current trust bundle, and a receiver that signals when it changes.
pub(super) struct Roots {
    bundle: Arc<CachedBundle>,
    updates: watch::Receiver<Option<Arc<CachedBundle>>>,
}

impl Roots {
    /// Returns the name of the local trust domain.
    pub(super) fn trust_domain(&self) -> String {
        self.bundle.update.trust_domain.to_string()
    }

    /// Returns the root certificates of the local trust domain.
    pub(super) fn anchors(&self) -> Vec<&Der> {
        self.bundle.anchors()
    }

    /// Returns the public keys that verify the local trust domain's JWT-SVIDs.
    pub(super) fn jwt_keys(&self) -> &[PublicKey] {
        &self.bundle.update.jwt_keys
    }

    /// Returns the bundles of federated trust domains, in the SPIFFE bundle format.
    pub(super) fn federated(&self) -> impl Iterator<Item = (&TrustDomain, &str)> {
        self.bundle.update.federated_bundles.iter().map(|(trust_domain, document)| (trust_domain, document.as_str()))
    }

    /// Returns the root certificates of each federated trust domain that has any.
    pub(super) fn federated_anchors(&self) -> impl Iterator<Item = (&TrustDomain, Vec<Der>)> {
        let roots = self.federated().map(|(name, document)| (name, document::read(document).unwrap_or_default().roots));
        roots.filter(|(_, roots)| !roots.is_empty())
    }

    fn is_equivalent(&self, other: &Self) -> bool {
        self.anchors() == other.anchors() && self.federated().eq(other.federated())
    }

    /// Waits until the trust bundle changes or the refresh interval elapses.
    pub(super) async fn wait_for_change(&mut self) {
        // The caller reads the bundle again after both a change and a timeout.
        drop(timeout(REFRESH_INTERVAL, self.updates.changed()).await);
    }
}

/// A program's current identity.
pub(super) struct Identity {
    secret: Uuid,
    accessor: AccessorId,
    /// One certificate for each of the program's services, sorted by service name. Empty only with an `error`.
    pub(super) leaves: Vec<Arc<CachedLeaf>>,
    pub(super) roots: Roots,
    /// The reason why the certificates cannot be renewed. The roots are still current.
    pub(super) error: Option<IdentityError>,
    /// Whether a change was signaled, but this identity has not been reloaded yet.
    needs_reload: bool,
}

impl Identity {
    /// Creates the identity of a program that can only receive roots.
    const fn from_error(error: IdentityError, roots: Roots) -> Self {
        Self {
            secret: Uuid::nil(),
            accessor: AccessorId::ANONYMOUS,
            leaves: Vec::new(),
            roots,
            error: Some(error),
            needs_reload: false,
        }
    }

    /// Returns whether both identities have the same certificates and roots, so that the program needs no update.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        let serials = |identity: &Self| identity.leaves.iter().map(|leaf| leaf.serial).collect::<Vec<_>>();
        serials(self) == serials(other)
            && self.roots.is_equivalent(&other.roots)
            && self.error.is_some() == other.error.is_some()
    }
}

/// Returns the services that a token may act as, sorted by name.
pub(super) fn authorized_services(permissions: &TokenPermissions) -> Vec<Name> {
    let services =
        permissions.authorizer.services().iter().filter(|service| permissions.authorizer.service_write(service));
    let mut services: Vec<Name> = services.cloned().collect();
    services.sort();
    services.truncate(SERVICES_MAX);
    services
}

/// Resolves the identities of the programs on this host.
pub(super) struct Identities {
    pub(super) api_state: Arc<AgentApiState>,
    pub(super) callers: Callers,
    pub(super) catalog_watches: WatchCounts,
}

impl Identities {
    pub(super) fn new(api_state: Arc<AgentApiState>, callers: Callers) -> Self {
        Self { api_state, callers, catalog_watches: WatchCounts::default() }
    }

    /// Returns the trust bundle, waiting until a server has sent it since this agent started.
    pub(super) async fn roots(&self) -> Result<Roots, IdentityError> {
        let state_cache = &self.api_state.state_cache;
        let mut updates = state_cache.bundles();
        let deadline = Instant::now() + BUNDLE_TIMEOUT;
        while let Some(reason) = state_cache.stale_reason() {
            if !matches!(timeout_at(deadline, updates.changed()).await, Ok(Ok(()))) {
                return Err(IdentityError::Unavailable(reason));
            }
        }
        if let Some(reason) = self.api_state.staleness_error() {
            return Err(IdentityError::Unavailable(reason));
        }

        let bundle = updates.borrow_and_update().clone();
        let bundle = bundle.ok_or_else(|| {
            IdentityError::Unavailable(
                "the agent has not received the roots (CA certificates) from a server yet".into(),
            )
        })?;
        Ok(Roots { bundle, updates })
    }

    /// Returns a program's current identity.
    ///
    /// If the program has the identity `only`, it gets no other. A host would otherwise hold the certificates of
    /// services that it does not run.
    pub(super) async fn resolve(&self, caller: &Caller, only: Option<&Name>) -> Result<Identity, IdentityError> {
        self.resolve_with(self.roots().await?, caller, only).await
    }

    /// Like [`Self::resolve`], but a failure to obtain the certificates only sets the identity's `error`.
    pub(super) async fn resolve_or_roots(
        &self,
        caller: &Caller,
        only: Option<&Name>,
    ) -> Result<Identity, IdentityError> {
        match self.resolve_with(self.roots().await?, caller, only).await {
            Ok(identity) => Ok(identity),
            Err(error) => Ok(Identity::from_error(error, self.roots().await?)),
        }
    }

    async fn resolve_with(
        &self,
        roots: Roots,
        caller: &Caller,
        only: Option<&Name>,
    ) -> Result<Identity, IdentityError> {
        let (secret, permissions) = self.callers.permissions(caller).await?;

        let mut services = authorized_services(&permissions);
        if let Some(only) = only
            && permissions.authorizer.services().contains(only)
            && permissions.authorizer.service_write(only)
        {
            services = vec![only.clone()];
        }

        let mut leaves = Vec::new();
        for service in services {
            let served =
                self.api_state.leaves.leaf(permissions.accessor, &service).await.map_err(|error| match error {
                    IssueError::PermissionDenied { text, .. } => IdentityError::Denied(text),
                    error => IdentityError::Unavailable(error.to_string()),
                })?;
            leaves.push(served.leaf);
            self.api_state.state_cache.live_traffic().forget_exited_proxy(&service);
        }

        if leaves.is_empty() {
            return Err(IdentityError::Denied(format!(
                "no binding rule grants a service identity to the calling program ({caller}); create a rule with \
                 `--bind-type service`"
            )));
        }
        Ok(Identity { secret, accessor: permissions.accessor, leaves, roots, error: None, needs_reload: false })
    }

    /// Waits until the program's identity differs from `identity`, and updates `identity`. If only the roots are
    /// available, the identity keeps its certificates and gets an `error`. This method is cancel safe.
    pub(super) async fn renew(
        &self,
        caller: &Caller,
        only: Option<&Name>,
        identity: &mut Identity,
    ) -> Result<(), IdentityError> {
        loop {
            if !identity.needs_reload {
                self.wait_for_change(identity).await;
                identity.needs_reload = true;
            }

            let mut renewed = self.resolve_or_roots(caller, only).await?;
            if renewed.error.is_some() {
                renewed.leaves.clone_from(&identity.leaves);
            }

            let former = std::mem::replace(identity, renewed);
            if !identity.is_equivalent(&former) {
                return Ok(());
            }
        }
    }

    /// Waits until the program's identity may have changed.
    async fn wait_for_change(&self, identity: &mut Identity) {
        if identity.error.is_some() {
            // The next attempt follows both a change and a timeout.
            let _ = timeout(RETRY_INTERVAL, identity.roots.wait_for_change()).await;
            return;
        }

        let accessor = identity.accessor;
        let deadline = Instant::now() + REFRESH_INTERVAL;
        let renewed = identity.leaves.iter().filter_map(|leaf| {
            let service = leaf.service()?;
            Some(Box::pin(self.api_state.leaves.wait_newer(accessor, service, leaf.index, deadline)))
        });

        tokio::select! {
            _ = select_all(renewed) => {}
            () = self.api_state.state_cache.wait_for_permission_change(identity.secret) => {}
            () = identity.roots.wait_for_change() => {}
        }
    }

    /// Returns a program's token and its permissions.
    pub(super) async fn permissions(&self, caller: &Caller) -> Result<(Uuid, Arc<TokenPermissions>), IdentityError> {
        self.callers.permissions(caller).await
    }
}

//! What a program of this host is at the moment: its leaves with their keys, and the roots. Whoever streams it waits here for the next change.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    acl::AccessorId,
    key::{Der, PublicKey},
    spiffe::{Name, TrustDomain},
};
use carrack_base::{jwt::document, local_sockets::Caller};
use carrack_daemon::{
    agent::{leaf_source::KeptLeaf, state_cache::HeldBundle},
    server::issuance::service::IssueError,
};
use carrack_proto::convert::agent::RightsTold;
use futures::future::select_all;
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};
use uuid::Uuid;

use super::callers::{Callers, NoIdentity};
use crate::http::agent_api::HostEdge;

/// The most services that one program may be: each has a leaf of its own in every answer.
const SERVICES_MAX: usize = 16;
/// How long the servers may take to send the roots after a start.
const TOLD_WITHIN: Duration = Duration::from_secs(10);
/// The longest pause between two looks. Each says that the leaves and the token are still in use.
const LOOK_AGAIN: Duration = Duration::from_secs(600);

/// The roots, and the receiver that says when there are others.
pub(super) struct Roots {
    held: Arc<HeldBundle>,
    next: watch::Receiver<Option<Arc<HeldBundle>>>,
}

impl Roots {
    /// The name of the trust domain.
    pub(super) fn trust_domain(&self) -> String {
        self.held.told.trust_domain.to_string()
    }

    /// Their certificates.
    pub(super) fn anchors(&self) -> Vec<&Der> {
        self.held.anchors()
    }

    /// The keys by which JWT-SVIDs of its trust domain are signed.
    pub(super) fn jwt_keys(&self) -> &[PublicKey] {
        &self.held.told.jwt_keys
    }

    /// The bundles of other trust domains, in SPIFFE's form.
    pub(super) fn federated(&self) -> impl Iterator<Item = (&TrustDomain, &str)> {
        self.held.told.federated_bundles.iter().map(|(trust_domain, document)| (trust_domain, document.as_str()))
    }

    /// The roots of other trust domains.
    pub(super) fn federated_anchors(&self) -> impl Iterator<Item = (&TrustDomain, Vec<Der>)> {
        let roots = self.federated().map(|(name, document)| (name, document::read(document).unwrap_or_default().roots));
        roots.filter(|(_, roots)| !roots.is_empty())
    }

    /// Waits for others.
    pub(super) async fn change(&mut self) {
        // Whether they came, or the time is over: it is looked again.
        drop(timeout(LOOK_AGAIN, self.next.changed()).await);
    }
}

/// What a program is.
pub(super) struct Identity {
    secret: Uuid,
    accessor: AccessorId,
    /// One for each service that it may be, by name; at least one.
    pub(super) leaves: Vec<Arc<KeptLeaf>>,
    /// The roots.
    pub(super) roots: Roots,
    /// Whether something of it has changed, and it is not known what.
    is_old: bool,
}

impl Identity {
    /// Whether a program that holds the other one needs no news.
    pub(super) fn is_as(&self, other: &Self) -> bool {
        let serials = |identity: &Self| identity.leaves.iter().map(|leaf| leaf.serial).collect::<Vec<_>>();
        let are_roots =
            self.roots.anchors() == other.roots.anchors() && self.roots.federated().eq(other.roots.federated());
        serials(self) == serials(other) && are_roots
    }
}

/// The services that a program may be, by name.
pub(super) fn services_of(rights: &RightsTold) -> Vec<Name> {
    let services = rights.authorizer.services().iter().filter(|service| rights.authorizer.service_write(service));
    let mut services: Vec<Name> = services.cloned().collect();
    services.sort();
    services.truncate(SERVICES_MAX);
    services
}

/// Who is who on this host.
pub(super) struct Identities {
    pub(super) edge: Arc<HostEdge>,
    callers: Callers,
}

impl Identities {
    pub(super) fn new(edge: Arc<HostEdge>, callers: Callers) -> Self {
        Self { edge, callers }
    }

    /// The roots, once a server has sent them since this agent started.
    pub(super) async fn roots(&self) -> Result<Roots, NoIdentity> {
        let followed = &self.edge.followed;
        let (mut next, deadline) = (followed.bundles(), Instant::now() + TOLD_WITHIN);
        while let Some(reason) = followed.not_fresh() {
            if !matches!(timeout_at(deadline, next.changed()).await, Ok(Ok(()))) {
                return Err(NoIdentity::Unavailable(reason));
            }
        }
        if let Some(reason) = self.edge.too_stale() {
            return Err(NoIdentity::Unavailable(reason));
        }
        let held = next.borrow_and_update().clone();
        let held = held.ok_or_else(|| NoIdentity::Unavailable("no server has sent the roots yet".into()))?;
        Ok(Roots { held, next })
    }

    /// What a program is now.
    pub(super) async fn of(&self, caller: &Caller) -> Result<Identity, NoIdentity> {
        let roots = self.roots().await?;
        let (secret, rights) = self.callers.rights(caller).await?;
        let mut leaves = Vec::new();
        for service in services_of(&rights) {
            let served = self.edge.leaves.leaf(rights.accessor, &service).await.map_err(|error| match error {
                IssueError::PermissionDenied { text, .. } => NoIdentity::Denied(text),
                error => NoIdentity::Unavailable(error.to_string()),
            })?;
            leaves.push(served.leaf);
        }
        if leaves.is_empty() {
            return Err(NoIdentity::Denied(format!(
                "the binding rules make no service of this program ({caller}): one with `--bind-type service` does"
            )));
        }
        Ok(Identity { secret, accessor: rights.accessor, leaves, roots, is_old: false })
    }

    /// Waits until a program is something else than `identity` says, and makes it say so. Nothing is lost when this is given up in between.
    pub(super) async fn renew(&self, caller: &Caller, identity: &mut Identity) -> Result<(), NoIdentity> {
        loop {
            if !identity.is_old {
                self.change(identity).await;
                identity.is_old = true;
            }
            let former = std::mem::replace(identity, self.of(caller).await?);
            if !identity.is_as(&former) {
                return Ok(());
            }
        }
    }

    /// Waits until the program may be something else.
    async fn change(&self, identity: &mut Identity) {
        let (accessor, deadline) = (identity.accessor, Instant::now() + LOOK_AGAIN);
        let renewed = identity.leaves.iter().filter_map(|leaf| {
            let service = leaf.service()?;
            Some(Box::pin(self.edge.leaves.wait_newer(accessor, service, leaf.index, deadline)))
        });
        tokio::select! {
            _ = select_all(renewed) => {}
            () = self.edge.followed.rights_change(identity.secret) => {}
            () = identity.roots.change() => {}
        }
    }

    /// What the token of a program may do.
    pub(super) async fn rights(&self, caller: &Caller) -> Result<(Uuid, Arc<RightsTold>), NoIdentity> {
        self.callers.rights(caller).await
    }
}

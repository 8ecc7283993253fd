//! The state and services that the HTTP and gRPC handlers of one server share.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use carrack_authority::{
    id::NodeId,
    plan::waits::Presence,
    spiffe::{Name, TrustDomain},
    time::Timestamp,
};
use carrack_base::{data_directory::DataDirectory, log, telemetry::metrics::Metrics};
use carrack_ports::Entropy;
use carrack_raft::{ReadError, Replica};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use uuid::Uuid;

use crate::{
    acme::AcmeService,
    agent_feed::AgentFeedContext,
    audit::AuditLog,
    backup::Backups,
    cluster::{ClusterContext, level_migration},
    federation::FederationContext,
    https_certificate::HttpsCertificate,
    issuance::IssuanceContext,
    key_encryption::KeyEncryption,
    keys::ProviderStatus,
    service::login::LoginContext,
    settings::Settings,
    status::StatusContext,
};

/// The timeout of each attempt to catch up after the start, and the delay before the next one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The identity of this server and of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerIdentityInfo {
    pub cluster: Uuid,
    pub datacenter: Name,
    /// The SPIFFE trust domain of all identities.
    pub trust_domain: TrustDomain,
    pub node: NodeId,
    pub name: Name,
}

/// The state and services that the HTTP and gRPC handlers of one server share.
///
/// The last fields are groups, which their owners' modules define. Add a new component to its owner's group. A function
/// that uses only one group takes that group.
///
/// Architecture Invariant: no field leads to a private key. See [`crate::keys`].
pub struct ServerContext {
    /// The handle for reading the replicated state and proposing commands.
    pub replica: Replica,
    pub identity: ServerIdentityInfo,
    pub metrics: Arc<Metrics>,
    pub entropy: Arc<dyn Entropy>,
    /// Becomes `true` when the server shuts down, which ends long-running requests and streams.
    pub stopped: watch::Receiver<bool>,
    /// The data directory, which holds this server's files other than the Raft log.
    pub data_directory: Arc<DataDirectory>,
    /// The encryption of this server's private keys. `None` if no wrapping key is configured.
    pub key_encryption: Option<Arc<KeyEncryption>>,
    /// The operator's certificate for the HTTPS listener.
    pub https_certificate: Option<Arc<HttpsCertificate>>,
    pub provider_status: ProviderStatus,
    pub acme: AcmeService,
    /// The worker and the schedule status for backups.
    pub backups: Backups,
    /// The audit log, unless it is disabled.
    pub audit: Option<Arc<AuditLog>>,

    pub settings: Settings,
    pub cluster: ClusterContext,
    pub issuance: IssuanceContext,
    pub login: LoginContext,
    pub agent_feed: AgentFeedContext,
    pub federation: FederationContext,
    pub status: StatusContext,
}

impl ServerContext {
    /// Returns the current cluster time.
    pub fn now(&self) -> Timestamp {
        self.replica.cluster_time()
    }

    /// Returns this server's inputs for [`carrack_authority::plan::waits`].
    pub fn wait_presence(&self) -> Presence {
        let remote_subscribers = self.status.reports.pending_subscribers(&self.replica.state().state, self.now());
        Presence {
            remote_subscribers,
            ..self.cluster.presence.observe(&self.replica, self.settings.polled_refresh_hint)
        }
    }

    /// Returns the expiry time of the certificate that `node` presents, if that certificate has expired and a newer one
    /// was issued. Such a server runs from an old backup of its data directory.
    pub fn outdated_certificate_expiry(&self, node: NodeId) -> Option<Timestamp> {
        self.cluster.peer_discovery.peers.outdated(node)
    }

    /// Returns the reason why this server no longer serves requests, if it was removed from the cluster.
    pub fn removal_reason(&self) -> Option<&str> {
        self.cluster.peer_discovery.peers.removal()
    }

    /// Refuses an agent or another datacenter if this server is fenced or otherwise excluded, so that the peer moves to
    /// another server. The only voter of a lost datacenter still considers itself the leader.
    pub fn check_not_excluded(&self) -> Result<(), tonic::Status> {
        self.replica.exclusion_reason().map_or(Ok(()), |reason| Err(tonic::Status::unavailable(reason)))
    }

    /// Returns why this server serves no trust bundle and issues nothing after a recovery, or `None` if it does.
    pub fn hold_reason(&self, state: &carrack_authority::State) -> Option<String> {
        self.cluster.rollback.hold_reason(state)
    }

    /// Waits until this server has applied everything that was committed before it started, and has the current cluster
    /// time. Only the first successful call in a process waits.
    ///
    /// The state from before the restart must not authorize connections or be sent to agents: access may have been
    /// denied and certificates may have expired since then.
    pub async fn catch_up(&self, deadline: Instant) -> Result<(), ReadError> {
        // A removed or refused server receives no log entries, so it can never catch up.
        if self.removal_reason().is_some() || self.replica.exclusion_reason().is_some() {
            return Err(ReadError::NoLeader);
        }

        if !self.cluster.has_caught_up.load(Ordering::Acquire) {
            self.replica.read_linearizable(deadline).await?;
            // This server has joined an older datacenter, and is about to exit.
            if level_migration::is_needed(&self.replica) {
                return Err(ReadError::NoLeader);
            }
            self.cluster.has_caught_up.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Returns whether the replica has reached the leader's log since this server started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.cluster.has_caught_up.load(Ordering::Acquire)
    }

    /// Catches up as soon as there is a leader. If this were left to the first request that needs it, the quorum could
    /// be lost by then, and the server could not serve stale reads.
    pub async fn catch_up_after_start(self: Arc<Self>) {
        let attempts = async {
            while self.catch_up(Instant::now() + CATCH_UP_TIMEOUT).await.is_err() {
                sleep(CATCH_UP_RETRY_DELAY).await;
            }
            log::info!("this server has caught up with the leader");
        };

        let mut stopped = self.stopped.clone();
        tokio::select! {
            () = attempts => {}
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    }
}

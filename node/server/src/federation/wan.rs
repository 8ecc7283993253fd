//! Implements the interfaces that the `federation` crate needs from this server: the replicated log, the CA provider,
//! and the WAN connections to other datacenters.

mod dial_failures;
mod digests;
pub(crate) mod nat;
mod primary_level;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    Command, Outcome, State, WatchKey,
    federation::{Change, Cursor, Datacenter, Table},
    id::{Digest, FeatureLevel, NodeId, Revision},
    key::{Der, PublicKey},
    roots::{mesh::ProxyReport, root::Root, rotation::RotationProgress},
    spiffe::Name,
    time::Timestamp,
    x509::authority::SignedCertificate,
};
use carrack_base::{
    grpc_client::{call_with_timeout, connect, failure_reason},
    log,
    tls::{error::TlsFailure, wan_dialer::WanDialer},
};
use carrack_federation::{
    Announcement, IssuerSigner, Log, LogError, PrimaryPort, ReplicationMessage, ReplicationStream, TableDigests,
    WanError,
    ports::{IssuerSigningRequest, IssuerToSign, PortError},
};
use carrack_http::forwarding::message::WAN_MESSAGE_BYTES_MAX;
use carrack_integrations::provider;
use carrack_keys::serial::random_serial;
use carrack_ports::{Entropy, Workers, error_chain::format_chain};
use carrack_proto::{
    convert::wan::{
        cursor_to_wire, der_from_wire, der_to_wire, follow_response_from_wire,
        rotation::{proxy_report_to_wire, rotation_progress_to_wire},
        servers_to_wire, table_to_wire,
    },
    wan::{
        AnnounceRequest, FollowRequest, PublishJwtKeyRequest, SignIssuerRequest, StandRequest, wan_client::WanClient,
    },
};
use carrack_raft::Replica;
use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt, join_all, select_all},
    stream::FuturesUnordered,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

use self::{
    dial_failures::DialFailures,
    nat::{keep_external_addresses, with_hosts_of},
};
use crate::cluster::{absent_servers::ServerPresence, discovery::PeerDiscovery};

/// The HTTP/2 keep-alive interval and timeout of WAN connections. A half-open connection blocks clients for at most the
/// sum of the two.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Timeout for connecting to any server of another datacenter. It allows for a lost SYN, but keeps clients from waiting
/// long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for opening a replication stream from the primary.
const STREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a unary request to another datacenter.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Implements the `federation` crate's [`Log`] interface on this datacenter's Raft log.
pub struct ReplicaLog {
    replica: Replica,
    presence: Arc<ServerPresence>,
    digests: digests::TableHasher,
}

impl ReplicaLog {
    pub fn new(replica: Replica, presence: Arc<ServerPresence>, workers: Arc<dyn Workers>) -> Self {
        Self { replica, presence, digests: digests::TableHasher::new(workers) }
    }
}

impl Log for ReplicaLog {
    fn state(&self) -> State {
        self.replica.state().state.clone()
    }

    fn cluster_time(&self) -> Timestamp {
        self.replica.cluster_time()
    }

    fn confirmed_state(&self, within: Duration) -> BoxFuture<'_, Result<State, LogError>> {
        async move {
            self.replica.exclusion_reason().map_or(Ok(()), |reason| Err(LogError(reason)))?;
            let read = self.replica.read_linearizable(Instant::now() + within).await;
            read.map(|applied| applied.state.clone()).map_err(|error| LogError(error.to_string()))
        }
        .boxed()
    }

    fn changed(&self, after: Vec<(WatchKey, Revision)>, deadline: Instant) -> BoxFuture<'_, ()> {
        async move {
            let changes = after.into_iter().map(|(key, revision)| {
                async move {
                    if let Err(error) = self.replica.wait_for(key, revision, deadline).await {
                        log::debug!(%error, "cannot watch the state for changes; waiting until the deadline");
                        sleep_until(deadline).await;
                    }
                }
                .boxed()
            });

            let mut waits: Vec<BoxFuture<'_, ()>> = changes.collect();
            waits.push(sleep_until(deadline).boxed());
            select_all(waits).await;
        }
        .boxed()
    }

    fn applied(&self, index: u64, deadline: Instant) -> BoxFuture<'_, bool> {
        async move { self.replica.wait_index(index, deadline).await.is_some() }.boxed()
    }

    fn absent_servers(&self) -> BTreeSet<NodeId> {
        self.presence.absent(&self.replica)
    }

    fn digest(&self, state: State, table: Table, ending_after: Option<Timestamp>) -> BoxFuture<'_, Option<Digest>> {
        self.digests.digest(state, table, ending_after).boxed()
    }

    fn propose(&self, command: Command, within: Duration) -> BoxFuture<'_, Result<Outcome, LogError>> {
        async move {
            let deadline = Instant::now() + within;
            let proposed =
                self.replica.propose(command, deadline).await.map_err(|error| LogError(error.to_string()))?;
            self.replica.wait_index(proposed.index, deadline).await;
            Ok(proposed.outcome)
        }
        .boxed()
    }
}

/// Signs issuers of other datacenters with the CA provider.
pub struct ProviderSigner {
    pub providers: provider::Providers,
    pub replica: Replica,
    pub entropy: Arc<dyn Entropy>,
}

/// A CA provider's error, displayed with all of its sources.
#[derive(Debug, thiserror::Error)]
#[error("{}", format_chain(.0))]
struct IssuerSigningError(provider::ProviderError);

impl IssuerSigner for ProviderSigner {
    fn sign<'a>(&'a self, root: &'a Root, issuer: IssuerToSign) -> BoxFuture<'a, Result<SignedCertificate, PortError>> {
        async move {
            let IssuerToSign { csr, datacenter, server, now, ttl } = issuer;
            let serial = random_serial(&*self.entropy);
            let to_sign = provider::IssuerToSign { csr, datacenter, server, now, ttl, serial };

            let provider = self.providers.for_root(&self.replica.state().state, root).map_err(IssuerSigningError)?;
            Ok(provider.sign_issuer(root, to_sign).await.map_err(IssuerSigningError)?)
        }
        .boxed()
    }
}

/// The pool of WAN connections. It holds one connection per datacenter, to the first server that responds.
pub struct WanChannels {
    dialer: WanDialer,
    discovery: Arc<PeerDiscovery>,
    connections: Mutex<BTreeMap<Name, DatacenterConnection>>,
    failures: DialFailures,
}

/// The connection state for one datacenter.
#[derive(Default)]
struct DatacenterConnection {
    /// The address and channel of the connected server.
    open: Option<(String, Channel)>,
    /// The datacenter's recorded WAN addresses at the time when the connection was opened.
    recorded: Vec<String>,
    /// Whether the connected server has shown that its datacenter's feature level is high enough.
    is_level_checked: bool,
    /// The address that failed most recently. It is tried after all others.
    failed: Option<String>,
    /// Held while dialing, so that concurrent requests wait for that attempt instead of starting their own.
    dial_lock: Arc<tokio::sync::Mutex<()>>,
}

/// The failed attempts to connect to one datacenter.
#[derive(Default)]
struct FailedDials {
    /// Each address with its error.
    errors: Vec<String>,
    /// Whether a server was reachable and TLS failed.
    has_tls_failure: bool,
}

impl FailedDials {
    fn into_error(mut self, datacenter: Name) -> WanError {
        // Sort, so that the message does not depend on the order in which the attempts failed.
        self.errors.sort();
        let reason = if self.errors.is_empty() {
            "the remote datacenter has not advertised any server address".into()
        } else {
            self.errors.join("; ")
        };

        if self.has_tls_failure {
            WanError::Tls { datacenter, reason }
        } else {
            WanError::Unreachable { datacenter, reason }
        }
    }
}

/// A connection to a server of another datacenter.
pub struct WanServerChannel {
    pub channel: Channel,
    pub datacenter: Name,
    address: String,
}

impl WanServerChannel {
    pub(crate) fn wan(&self) -> WanClient<Channel> {
        let client = WanClient::new(self.channel.clone());
        client.max_decoding_message_size(WAN_MESSAGE_BYTES_MAX).max_encoding_message_size(WAN_MESSAGE_BYTES_MAX)
    }
}

impl WanChannels {
    pub fn new(dialer: WanDialer, discovery: Arc<PeerDiscovery>) -> Self {
        Self { dialer, discovery, connections: Mutex::default(), failures: DialFailures::default() }
    }

    /// Returns a second pool, which rejects revoked servers. See [`WanDialer::refusing_revoked`].
    #[must_use]
    pub fn refusing_revoked(&self) -> Self {
        let pool = Self::new(self.dialer.clone().refusing_revoked(), self.discovery.clone());
        Self { failures: self.failures.for_other_pool(), ..pool }
    }

    /// Returns the current connection to `datacenter`, or connects to any reachable server there.
    pub(crate) async fn connect_any(&self, datacenter: &Datacenter) -> Result<WanServerChannel, WanError> {
        let (address, channel) = self.channel(datacenter).await?;
        Ok(WanServerChannel { channel, datacenter: datacenter.name.clone(), address })
    }

    async fn channel(&self, datacenter: &Datacenter) -> Result<(String, Channel), WanError> {
        if let Some(cached) = self.cached(datacenter) {
            return cached;
        }

        let name = &datacenter.name;
        let dial_lock = self.connections.lock().entry(name.clone()).or_default().dial_lock.clone();
        let _dial_guard = dial_lock.lock().await;
        if let Some(cached) = self.cached(datacenter) {
            return cached;
        }

        let attempt = self.failures.start_attempt(name);
        let (first, last) = self.dial_order(datacenter);
        let mut failed_dials = FailedDials::default();
        for addresses in [first, last] {
            if let Some(open) = self.open(datacenter, &addresses, &mut failed_dials).await {
                return Ok(open);
            }
        }

        // No recorded address works. Query the configured servers for the datacenter's current addresses.
        let (discovered, mut failures) = self.discovery.wan_addresses_of(name).await;
        failed_dials.errors.append(&mut failures);
        if let Some(open) = self.open(datacenter, &discovered, &mut failed_dials).await {
            return Ok(open);
        }

        // A datacenter behind NAT reports internal addresses, so try the configured hosts with the reported ports.
        let mut external = with_hosts_of(&self.discovery.configured, &discovered);
        external.retain(|address| !discovered.contains(address) && !datacenter.wan_addresses.contains(address));
        if let Some(open) = self.open(datacenter, &external, &mut failed_dials).await {
            return Ok(open);
        }

        let error = failed_dials.into_error(name.clone());
        self.failures.record_failure(name, attempt, error.clone());
        Err(error)
    }

    /// Connects to the first of `addresses` that responds, and caches the connection. Adds errors to `failed_dials`.
    async fn open(
        &self,
        datacenter: &Datacenter,
        addresses: &[String],
        failed_dials: &mut FailedDials,
    ) -> Option<(String, Channel)> {
        match timeout(CONNECT_TIMEOUT, self.race(&datacenter.name, addresses, failed_dials)).await {
            Ok(Some(open)) => {
                self.failures.record_connection(&datacenter.name);
                let mut connections = self.connections.lock();
                let connection = connections.entry(datacenter.name.clone()).or_default();
                connection.open = Some(open.clone());
                connection.is_level_checked = false;
                connection.failed = None;
                connection.recorded.clone_from(&datacenter.wan_addresses);
                Some(open)
            }
            Ok(None) => None,
            Err(_) => {
                failed_dials.errors.push(format!(
                    "{}: no response within {} s",
                    addresses.join(", "),
                    CONNECT_TIMEOUT.as_secs()
                ));
                None
            }
        }
    }

    /// Returns the cached connection, or the cached error if the datacenter was just found unreachable.
    fn cached(&self, datacenter: &Datacenter) -> Option<Result<(String, Channel), WanError>> {
        let connections = self.connections.lock();
        let connection = connections.get(&datacenter.name)?;

        // A connection to a discovered address stays in use until the datacenter's recorded addresses change.
        let is_current = |address: &String| {
            datacenter.wan_addresses.contains(address) || datacenter.wan_addresses == connection.recorded
        };
        if let Some(open) = connection.open.clone().filter(|(address, _)| is_current(address)) {
            return Some(Ok(open));
        }

        self.failures.cached(&datacenter.name).map(Err)
    }

    /// Dials all `addresses` concurrently and returns the first connection that succeeds. Failures are added to
    /// `failed_dials`.
    async fn race(
        &self,
        datacenter: &Name,
        addresses: &[String],
        failed_dials: &mut FailedDials,
    ) -> Option<(String, Channel)> {
        let dialing = addresses.iter().map(|address| async move { (address, self.connect(datacenter, address).await) });
        let mut dialing: FuturesUnordered<_> = dialing.collect();

        while let Some((address, connected)) = dialing.next().await {
            match connected {
                Ok(channel) => return Some((address.clone(), channel)),
                Err(error) => {
                    failed_dials.has_tls_failure |= TlsFailure::find(&error).is_some();
                    failed_dials.errors.push(format!("{address}: {}", format_chain(&error)));
                }
            }
        }
        None
    }

    /// Splits the datacenter's addresses into those to try first and the one that failed most recently.
    fn dial_order(&self, datacenter: &Datacenter) -> (Vec<String>, Vec<String>) {
        let failed = self.connections.lock().get(&datacenter.name).and_then(|connection| connection.failed.clone());
        datacenter.wan_addresses.iter().cloned().partition(|address| Some(address) != failed.as_ref())
    }

    async fn connect(&self, datacenter: &Name, address: &str) -> Result<Channel, tonic::transport::Error> {
        let dialer = self.dialer.clone();
        let name = datacenter.clone();
        let address = address.to_owned();
        let dial = move || {
            let dialer = dialer.clone();
            let name = name.clone();
            let address = address.clone();
            async move { dialer.connect_confirmed(&name, &address).await }
        };

        let settings = |endpoint: Endpoint| {
            endpoint.http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE).keep_alive_while_idle(true)
        };
        connect(settings, dial).await
    }

    /// Converts a failed request into a [`WanError`]. After a connection or server failure, the next request goes to
    /// another server.
    pub fn handle_failure(&self, connection: &WanServerChannel, status: &Status) -> WanError {
        let refusals = [
            Code::PermissionDenied,
            Code::InvalidArgument,
            Code::FailedPrecondition,
            Code::AlreadyExists,
            Code::NotFound,
            Code::Unauthenticated,
            Code::Unimplemented,
            Code::OutOfRange,
        ];

        let datacenter = connection.datacenter.clone();
        if refusals.contains(&status.code()) {
            return WanError::Refused { datacenter, reason: failure_reason(status) };
        }
        if status.code() == Code::ResourceExhausted {
            return WanError::Busy { datacenter, reason: status.message().into() };
        }

        self.fail_over(&datacenter, &connection.address);
        WanError::Unreachable { datacenter, reason: failure_reason(status) }
    }

    /// Returns whether a server of `datacenter` rejects this datacenter as unknown, and none of its servers accepts it.
    pub(crate) async fn is_unknown_to(&self, datacenter: &Datacenter) -> bool {
        let results = self.probe(datacenter).await;
        let is_unknown = |error| matches!(TlsFailure::find(error), Some(TlsFailure::NotFederated));
        results.iter().all(Result::is_err)
            && results.iter().any(|result| result.as_ref().is_err_and(|error| is_unknown(error)))
    }

    /// Connects to each server of `datacenter`, and returns the results of the attempts that did not time out.
    pub(super) async fn probe(&self, datacenter: &Datacenter) -> Vec<std::io::Result<()>> {
        let probe = |address| timeout(CONNECT_TIMEOUT, self.dialer.connect_confirmed(&datacenter.name, address));
        let results = join_all(datacenter.wan_addresses.iter().map(String::as_str).map(probe)).await;
        results.into_iter().flatten().map(|connected| connected.map(drop)).collect()
    }

    /// Drops the connection to `datacenter` if it goes to `address`, so that the next request prefers another server.
    fn fail_over(&self, datacenter: &Name, address: &str) {
        let mut connections = self.connections.lock();
        let connection = connections.entry(datacenter.clone()).or_default();
        if connection.open.as_ref().is_some_and(|(open, _)| address == open) {
            let failed = connection.open.take().map(|(open, _)| open);
            connection.failed = failed;
        }
    }
}

/// A secondary's gRPC client for the primary datacenter.
pub struct PrimaryWanClient(pub Arc<WanChannels>);

impl PrimaryPort for PrimaryWanClient {
    fn watch_table<'a>(
        &'a self,
        primary: &'a Datacenter,
        table: Table,
        from: Cursor,
        reads: FeatureLevel,
    ) -> BoxFuture<'a, Result<ReplicationStream, WanError>> {
        async move {
            let connection = self.0.connect_primary(primary).await?;
            let from = Some(cursor_to_wire(&from));
            let request = FollowRequest { table: table_to_wire(table).into(), from, reads: reads.0 };

            let opened = timeout(STREAM_OPEN_TIMEOUT, async { connection.wan().follow(request).await }).await;
            let opened = opened.unwrap_or_else(|_| {
                let reason = format!("the replication stream did not open within {} s", STREAM_OPEN_TIMEOUT.as_secs());
                Err(Status::deadline_exceeded(reason))
            });
            let opened = opened.map_err(|status| self.0.handle_failure(&connection, &status))?;

            let channels = self.0.clone();
            let server = connection.address.clone();
            let recorded = primary.wan_addresses.clone();
            let messages = opened.into_inner().map(move |item| {
                let response = item.map_err(|status| channels.handle_failure(&connection, &status))?;
                let unreadable = |error: &dyn std::error::Error| WanError::Unreadable {
                    datacenter: connection.datacenter.clone(),
                    reason: error.to_string(),
                };

                let digest = |bytes: &[u8]| bytes.try_into().ok().map(Digest);
                let expiring =
                    digest(&response.ending_digest).map(|digest| (Timestamp(response.ending_after_ms), digest));
                let digests = TableDigests { permanent: digest(&response.digest), expiring };

                let (mut change, to, is_all, primary_revision) =
                    follow_response_from_wire(response).map_err(|error| unreadable(&error))?;
                if let Change::DatacentersAndServers(datacenters)
                | Change::DatacentersAndLimits(datacenters, _)
                | Change::DatacentersAndSuccession(datacenters, ..) = &mut change
                    && let Some(primary) = datacenters.iter_mut().find(|entry| entry.datacenter.is_primary)
                {
                    keep_external_addresses(&mut primary.datacenter.wan_addresses, &connection.address, &recorded);
                }

                Ok(ReplicationMessage { change, to, is_all, primary_revision, digests })
            });

            Ok(ReplicationStream { server, messages: messages.boxed() })
        }
        .boxed()
    }

    fn avoid_server(&self, primary: &Datacenter, server: &str) {
        self.0.fail_over(&primary.name, server);
    }

    fn sign_issuer<'a>(
        &'a self,
        primary: &'a Datacenter,
        issuer: IssuerSigningRequest,
    ) -> BoxFuture<'a, Result<Der, WanError>> {
        async move {
            let connection = self.0.connect_primary(primary).await?;
            let request = SignIssuerRequest {
                node_id: issuer.node.0,
                node_name: issuer.node_name.to_string(),
                root: issuer.root.0.to_vec().into(),
                csr: der_to_wire(&issuer.csr),
            };

            let mut client = connection.wan();
            let response =
                call_with_timeout(
                    RESPONSE_TIMEOUT,
                    request,
                    |request| async move { client.sign_issuer(request).await },
                )
                .await;
            let response = response.map_err(|status| self.0.handle_failure(&connection, &status))?;
            Ok(der_from_wire(&response.certificate))
        }
        .boxed()
    }

    fn announce<'a>(
        &'a self,
        primary: &'a Datacenter,
        announcement: Announcement,
    ) -> BoxFuture<'a, Result<(), WanError>> {
        async move {
            let connection = self.0.connect_primary(primary).await?;
            let revoked = announcement.revoked_servers_without_ca_key;
            let request = AnnounceRequest {
                server_roots: announcement.facts.server_roots.iter().map(der_to_wire).collect(),
                wan_addresses: announcement.facts.wan_addresses,
                servers: Some(servers_to_wire(&announcement.servers)),
                reads: announcement.reads.0,
                deleted_namespaces: announcement.deleted_namespaces.iter().map(Name::to_string).collect(),
                jwt_keys: announcement.jwt_keys.iter().map(|id| id.0.to_vec().into()).collect(),
                refresh_hint_seconds: announcement.refresh_hint.map_or(0, |hint| hint.as_secs()),
                revoked_servers_without_ca_key: revoked.iter().map(|node| node.0).collect(),
            };

            let mut client = connection.wan();
            let response =
                call_with_timeout(RESPONSE_TIMEOUT, request, |request| async move { client.announce(request).await })
                    .await;
            response.map(drop).map_err(|status| self.0.handle_failure(&connection, &status))
        }
        .boxed()
    }

    fn report_rotation_status<'a>(
        &'a self,
        primary: &'a Datacenter,
        progress: RotationProgress,
        proxies: ProxyReport,
    ) -> BoxFuture<'a, Result<(), WanError>> {
        async move {
            let connection = self.0.connect_primary(primary).await?;
            let mut client = connection.wan();
            let request =
                StandRequest { proxies: Some(proxy_report_to_wire(&proxies)), ..rotation_progress_to_wire(&progress) };

            let response =
                call_with_timeout(RESPONSE_TIMEOUT, request, |request| async move { client.stand(request).await })
                    .await;
            response.map(drop).map_err(|status| self.0.handle_failure(&connection, &status))
        }
        .boxed()
    }

    fn publish_jwt_key<'a>(&'a self, primary: &'a Datacenter, key: PublicKey) -> BoxFuture<'a, Result<(), WanError>> {
        async move {
            let connection = self.0.connect_primary(primary).await?;
            let mut client = connection.wan();
            let request = PublishJwtKeyRequest { public_key: der_to_wire(&key.spki) };

            let response =
                call_with_timeout(
                    RESPONSE_TIMEOUT,
                    request,
                    |request| async move { client.publish_jwt_key(request).await },
                );
            response.await.map(drop).map_err(|status| self.0.handle_failure(&connection, &status))
        }
        .boxed()
    }
}

//! The proxy's client for the local agent. It watches the proxy's certificate and requests authorization decisions.

mod authorization;

use std::{path::PathBuf, sync::Arc, time::Duration};

use carrack_authority::{
    id::Serial,
    key::Der,
    spiffe::{Name, SpiffeId, SpiffePath, TrustDomain},
    time::Timestamp,
    x509::{
        CertificateFacts, der,
        pem::{encode, encode_certificates},
    },
};
use carrack_base::{
    grpc_client::{connect, failure_reason},
    keys::{
        aws_lc::AwsLcKeyFactory,
        secret::{KeyFactory, SecretKey},
    },
    local_sockets::LocalSockets,
    log,
    tls::{clock::TlsClock, identity::ServerCredential},
};
use carrack_ports::error_chain::format_chain;
use carrack_proto::{
    socket::{Change, ChangesRequest, ONLY_SERVICE_KEY, connections_client::ConnectionsClient},
    workload::{X509svid, X509svidRequest, spiffe_workload_api_client::SpiffeWorkloadApiClient},
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tonic::{Request, Status, Streaming, metadata::MetadataValue, transport::Channel};

pub(crate) use self::authorization::{Destination, Verdict};
use crate::{ProxyPorts, tls::mesh::MeshTls};

/// Delay before retrying a failed request to the agent.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The agent's socket.
#[derive(Clone)]
pub(super) struct AgentSocket {
    pub(super) path: PathBuf,
    pub(super) sockets: Arc<dyn LocalSockets>,
}

impl AgentSocket {
    /// Opens a new connection to the agent.
    pub(super) async fn connect(&self) -> Result<Channel, Status> {
        let Self { path, sockets } = self.clone();
        let channel = connect(|endpoint| endpoint, move || sockets.connect(&path)).await;
        channel.map_err(|error| Status::unavailable(format_chain(&error)))
    }
}

/// The identity in the proxy's own leaf.
#[derive(Clone)]
pub(super) struct ProxyIdentity {
    pub(super) service: Name,
    pub(super) datacenter: Name,
    pub(super) trust_domain: TrustDomain,
    /// The SHA-256 digest of the leaf. It differs between hosts, even for the same service.
    pub(super) fingerprint: [u8; 32],
}

/// A proxy's client for the local agent.
pub(super) struct AgentClient {
    socket: AgentSocket,
    /// The service to represent, if the agent provides several identities.
    requested: Mutex<Option<Name>>,
    /// The namespace that the user specified, unless it is `default`.
    namespace: Option<Name>,
    ports: ProxyPorts,
    mesh: MeshTls,
    /// The proxy's identity, once it has a leaf.
    identity: watch::Sender<Option<ProxyIdentity>>,
    /// The expiry time of the proxy's leaf.
    not_after: watch::Sender<Option<Timestamp>>,
    /// The serial number of that leaf, and the time at which it arrived.
    certificate: Mutex<Option<(Serial, Instant)>>,
    /// The connection to the agent, while the agent is reachable.
    channel: watch::Sender<Option<Channel>>,
    /// The last error from the agent or from connecting to it.
    last_error: Mutex<String>,
}

impl AgentClient {
    pub(super) fn new(socket: PathBuf, requested: Option<Name>, namespace: Option<Name>, ports: ProxyPorts) -> Self {
        let clock = ports.wall_clock.clone();
        let mesh = MeshTls::new(TlsClock::new(move || clock.now()));
        let identity = watch::Sender::new(None);
        let channel = watch::Sender::new(None);
        Self {
            socket: AgentSocket { path: socket, sockets: ports.sockets.clone() },
            requested: Mutex::new(requested),
            namespace,
            ports,
            mesh,
            identity,
            not_after: watch::Sender::new(None),
            certificate: Mutex::default(),
            channel,
            last_error: Mutex::default(),
        }
    }

    /// Selects the service to represent. Call it before [`Self::watch_certificate`].
    pub(super) fn request_service(&self, service: Name) {
        *self.requested.lock() = Some(service);
    }

    pub(super) fn mesh(&self) -> &MeshTls {
        &self.mesh
    }

    /// Returns the proxy's identity. Waits until the proxy has its leaf.
    pub(super) async fn identity(&self) -> ProxyIdentity {
        let mut identity = self.identity.subscribe();
        loop {
            if let Some(identity) = identity.borrow_and_update().clone() {
                return identity;
            }
            // This cannot fail, because `self` owns the sender.
            drop(identity.changed().await);
        }
    }

    /// Returns the service that the proxy represents, or the one that it has requested.
    pub(super) fn service(&self) -> Option<Name> {
        let identity = self.identity.borrow().as_ref().map(|identity| identity.service.clone());
        identity.or_else(|| self.requested.lock().clone())
    }

    pub(super) fn certificate(&self) -> Option<(Serial, Instant)> {
        *self.certificate.lock()
    }

    pub(super) fn last_error(&self) -> String {
        self.last_error.lock().clone()
    }

    /// Returns the expiry time of the proxy's leaf, if that time has passed.
    pub(super) fn certificate_expired_at(&self) -> Option<Timestamp> {
        self.not_after.borrow().filter(|not_after| *not_after < self.ports.wall_clock.now().floor_to_second())
    }

    /// Watches the proxy's certificate. While the agent is unreachable, the proxy keeps using the last one.
    pub(super) async fn watch_certificate(&self) {
        let mut last_logged = String::new();
        loop {
            let reason = match self.watch_certificate_once(&mut last_logged).await {
                Ok(()) => "the agent ended the stream".to_owned(),
                Err(status) => failure_reason(&status),
            };

            self.last_error.lock().clone_from(&reason);
            if reason != last_logged {
                let socket = self.socket.path.display();
                log::warn!("cannot get a certificate from the agent at {socket}; retrying: {reason}");
                last_logged = reason;
            }

            sleep(RETRY_DELAY).await;
        }
    }

    pub(super) fn socket(&self) -> &AgentSocket {
        &self.socket
    }

    async fn watch_certificate_once(&self, last_logged: &mut String) -> Result<(), Status> {
        // Authorization must not depend on issuance: open connections must be deniable even while the agent cannot
        // provide a certificate.
        let connected = self.socket.connect().await;
        self.channel.send_replace(connected.as_ref().ok().cloned());

        let channel = connected?;
        let mut request = workload_request(X509svidRequest {});
        if let Some(service) = self.requested.lock().as_ref().and_then(|service| service.as_str().parse().ok()) {
            request.metadata_mut().insert(ONLY_SERVICE_KEY, service);
        }

        let mut responses = SpiffeWorkloadApiClient::new(channel).fetch_x509svid(request).await?.into_inner();
        while let Some(response) = responses.message().await? {
            self.install_svid(response.svids)?;
            last_logged.clear();
        }
        Ok(())
    }

    fn is_requested(&self, service: &Name) -> bool {
        match (&*self.requested.lock(), &self.namespace) {
            (Some(requested), _) => requested == service,
            (None, Some(namespace)) => service.namespace() == namespace.as_str(),
            (None, None) => true,
        }
    }

    /// Describes the requested identity as the user would type it.
    fn describe_requested(&self) -> String {
        match (&*self.requested.lock(), &self.namespace) {
            (Some(requested), Some(_)) => format!("{}/{}", requested.namespace(), requested.local()),
            (Some(requested), None) => requested.to_string(),
            (None, Some(namespace)) => format!("a service of the namespace `{namespace}`"),
            (None, None) => "a service".into(),
        }
    }

    /// Installs the leaf of the requested service.
    fn install_svid(&self, svids: Vec<X509svid>) -> Result<(), Status> {
        let requested_service = |svid: &X509svid| {
            let service = service_from_id(&svid.spiffe_id);
            service.filter(|service| self.is_requested(service))
        };
        let names: Vec<String> = svids.iter().map(|svid| svid.spiffe_id.clone()).collect();
        let mut matching = svids.into_iter().filter_map(|svid| Some((requested_service(&svid)?, svid)));

        let (service, svid) = match (matching.next(), matching.next()) {
            (Some(only), None) => only,
            (Some(_), Some(_)) => {
                let names = names.join(", ");
                return Err(Status::failed_precondition(format!(
                    "this process has several identities ({names}); choose one with --service"
                )));
            }
            (None, _) => {
                let requested = self.describe_requested();
                return Err(Status::failed_precondition(format!(
                    "this process has the identity {}, not {requested}. A binding rule that was created after the \
                     process logged in applies only to the next login; delete the login's token, which `carrack acl \
                     token list` shows",
                    names.join(", ")
                )));
            }
        };

        let internal = |error: &dyn std::error::Error| Status::internal(format_chain(error));
        let id: SpiffeId = svid.spiffe_id.parse().map_err(|error| internal(&error))?;
        let datacenter = id.datacenter().cloned().ok_or_else(|| Status::internal(format!("{id} has no datacenter")))?;
        let chain = certificates(&svid.x509_svid)?;
        let leaf = chain.first().ok_or_else(|| Status::internal("the agent sent an empty certificate chain"))?;
        let CertificateFacts { not_after, serial, .. } =
            CertificateFacts::read(leaf.as_bytes()).map_err(|error| internal(&error))?;

        let credential = ServerCredential { key: key(&svid)?, chain_pem: encode_certificates(&chain) };
        self.mesh.set_identity(&credential, id.trust_domain.clone()).map_err(|error| internal(&error))?;
        self.not_after.send_replace(Some(not_after));
        if self.certificate().is_none_or(|(known, _)| known != serial) {
            *self.certificate.lock() = Some((serial, Instant::now()));
        }

        let fingerprint = Sha256::digest(leaf.as_bytes()).into();
        let identity = ProxyIdentity { service, datacenter, trust_domain: id.trust_domain, fingerprint };
        self.identity.send_replace(Some(identity));
        Ok(())
    }

    /// Returns the connection to the agent, without waiting for one.
    pub(super) fn current_channel(&self) -> Result<Channel, Status> {
        let unreachable = || Status::unavailable(format!("the agent is unreachable: {}", self.last_error.lock()));
        self.channel.borrow().clone().ok_or_else(unreachable)
    }

    /// Opens a stream that signals when open connections must be authorized again.
    pub(super) async fn changes(&self, service: &Name) -> Result<Streaming<Change>, Status> {
        let mut channels = self.channel.subscribe();
        // This cannot fail, because `self` owns the sender.
        let channel = channels.wait_for(Option::is_some).await.ok().and_then(|channel| channel.clone());
        let channel = channel.ok_or_else(|| Status::unavailable("the proxy is shutting down"))?;

        let request = ChangesRequest { service: service.to_string() };
        Ok(ConnectionsClient::new(channel).changes(request).await?.into_inner())
    }

    /// Waits until the wall clock reaches `time`.
    pub(super) async fn sleep_until(&self, time: Timestamp) {
        sleep(time.since(self.ports.wall_clock.now())).await;
    }
}

/// Adds the metadata that the Workload API requires.
fn workload_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("workload.spiffe.io", MetadataValue::from_static("true"));
    request
}

fn service_from_id(id: &str) -> Option<Name> {
    match id.parse::<SpiffeId>().ok()?.path {
        SpiffePath::Service { service, .. } => Some(service),
        _ => None,
    }
}

pub(super) fn certificates(joined: &[u8]) -> Result<Vec<Der>, Status> {
    der::split(joined).map_err(|error| Status::internal(error.to_string()))
}

fn key(svid: &X509svid) -> Result<SecretKey, Status> {
    let pem = zeroize::Zeroizing::new(encode("PRIVATE KEY", &Der::from(&*svid.x509_svid_key)));
    AwsLcKeyFactory.import(&pem).map_err(|error| Status::internal(error.to_string()))
}

/// An agent client that the proxy's tasks share.
pub(super) type SharedAgent = Arc<AgentClient>;

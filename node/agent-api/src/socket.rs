//! The agent's Unix socket. Programs on the host obtain their identity here without a token or a file, through the
//! SPIFFE Workload API or Envoy's secret discovery service (SDS). Envoy also sends its authorization checks here, and
//! proxies discover the addresses of their upstreams. The kernel's peer credentials identify the caller, and binding
//! rules determine its identity.

pub mod authority_header;
pub mod callers;
mod calling_proxy;
mod catalog_watch;
mod changes;
mod connection;
mod deregistration;
mod discovery;
mod eds;
mod ext_authz;
mod identities;
mod jwt_svids;
mod mesh;
mod proxy_decisions;
mod proxy_reports;
mod registration;
mod sds;
mod sidecar;
mod workload_api;
mod xds;

use std::{io, path::Path, sync::Arc};

use carrack_agent::stored_login::LoginFile;
use carrack_base::{
    local_sockets::{Caller, LocalSockets},
    log,
    open_files::FdQuota,
};
use carrack_http::grpc::server_without_timeout;
use carrack_proto::{
    catalog::discovery_server::DiscoveryServer, envoy_auth::authorization_server::AuthorizationServer,
    envoy_endpoints::endpoint_discovery_service_server::EndpointDiscoveryServiceServer,
    envoy_secrets::secret_discovery_service_server::SecretDiscoveryServiceServer, mesh::mesh_server::MeshServer,
    socket::connections_server::ConnectionsServer, traffic::proxy_reports_server::ProxyReportsServer,
    workload::spiffe_workload_api_server::SpiffeWorkloadApiServer,
};
use tokio::sync::watch;
use tonic::{Request, Status, service::Routes};

use self::{
    callers::{CallerAuthentication, Callers, IdentityError},
    changes::Connections,
    connection::{Listener, accept},
    discovery::Discovery,
    eds::EndpointDiscovery,
    ext_authz::Authorization,
    identities::Identities,
    mesh::Mesh,
    proxy_reports::ProxyReports,
    sds::Secrets,
    workload_api::WorkloadApi,
};
pub use self::{
    eds::{EndpointResource, OVERPROVISIONING_PERCENT},
    ext_authz::PORT_KEY,
    sds::{DISABLE_SPIFFE_VALIDATION, ENFORCES_CRLS, ROOTS, ROOTS_BY_DOMAIN},
};
use crate::http::AgentApiState;

/// Maximum size of an SDS, discovery or authorization request. An authorization request from Envoy includes the HTTP
/// headers and the client's certificate chain.
const REQUEST_BYTES_MAX: usize = 256 * 1024;

/// The logins of a socket's callers. They stay available after the socket has closed, so that the agent can log out.
pub struct SocketLogins(Arc<Identities>);

impl SocketLogins {
    pub fn secrets(&self) -> Vec<uuid::Uuid> {
        self.0.callers.secrets()
    }
}

/// The agent's socket, bound but not yet serving.
pub struct Socket {
    listener: Listener,
    identities: Arc<Identities>,
}

impl Socket {
    /// Binds the socket at `path`.
    pub fn open(
        sockets: &dyn LocalSockets,
        path: &Path,
        authentication: CallerAuthentication,
        api_state: Arc<AgentApiState>,
        login_file: LoginFile,
        fd_quota: FdQuota,
    ) -> io::Result<Self> {
        let listener =
            Listener::new(sockets.listen(path, authentication.inspection())?, fd_quota, api_state.metrics.clone());
        let callers = Callers::new(authentication, &api_state, login_file);
        Ok(Self { listener, identities: Arc::new(Identities::new(api_state, callers)) })
    }

    pub fn logins(&self) -> SocketLogins {
        SocketLogins(self.identities.clone())
    }

    /// Serves requests until `stopped` becomes true.
    pub async fn serve(self, mut stopped: watch::Receiver<bool>) {
        let Self { listener, identities } = self;
        let secrets = SecretDiscoveryServiceServer::new(Secrets::new(identities.clone()));
        let endpoints = EndpointDiscoveryServiceServer::new(EndpointDiscovery::new(identities.clone()));
        let authorization = AuthorizationServer::new(Authorization::new(identities.clone()));
        let connections = ConnectionsServer::new(Connections::new(identities.clone()));
        let discovery = DiscoveryServer::new(Discovery::new(identities.clone()));
        let mesh = MeshServer::new(Mesh::new(identities.clone()));
        let reports = ProxyReportsServer::new(ProxyReports::new(identities.clone()));
        let routes = Routes::new(SpiffeWorkloadApiServer::new(WorkloadApi::new(identities.clone())))
            .add_service(connections.max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(discovery.max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(mesh.max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(reports.max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(secrets.max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(endpoints.max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(authorization.max_decoding_message_size(REQUEST_BYTES_MAX));

        let serving = server_without_timeout().add_routes(routes).serve_with_incoming(accept(listener));
        tokio::select! {
            () = identities.callers.maintain_sidecar_login() => {}
            served = serving => if let Err(error) = served {
                log::error!(%error, "the agent's socket server failed and has stopped");
            },
            // An error means that the agent dropped the sender, which also counts as shutdown. Open streams are closed,
            // and their clients reconnect.
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    }
}

/// Returns the peer credentials of the request's connection.
fn peer_caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    caller.ok_or_else(|| Status::internal("the connection has no peer credentials"))
}

impl From<IdentityError> for Status {
    fn from(error: IdentityError) -> Self {
        match error {
            IdentityError::Denied(reason) => Self::permission_denied(reason),
            IdentityError::Unavailable(reason) => Self::unavailable(reason),
        }
    }
}

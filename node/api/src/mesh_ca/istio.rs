//! Implements Istio's CA service (`istio.v1.auth.IstioCertificateService`) for proxies whose `caAddress` points to
//! carrack.

use std::{sync::Arc, time::Duration};

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    State,
    roots::root::RootPhase,
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    x509::{csr::CSR_BYTES_MAX, pem},
};
use carrack_base::tls::acceptor::{HandshakeObserver, HandshakeOutcome};
use carrack_http::implement_rpcs;
use carrack_integrations::auth::kubernetes::{account::Account, mesh::Mesh};
use carrack_proto::istio::{
    IstioCertificateRequest, IstioCertificateResponse,
    istio_certificate_service_server::{IstioCertificateService, IstioCertificateServiceServer},
};
use carrack_server::context::ServerContext;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{CATCH_UP_TIMEOUT, ReviewError, ReviewedAccount, Reviewer};
use crate::grpc::MESSAGE_BYTES_MAX;

/// The age at which the listener closes a connection, once its requests have completed. A sidecar keeps its idle
/// connection open, so the sidecars behind one NAT or load balancer would exhaust the connection limit per address.
pub const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10);
/// The audience of the service account tokens that Istio's injector mounts into pods.
const AUDIENCE: &str = "istio-ca";
/// The prefix of the token in the request's `authorization` metadata.
const BEARER: &str = "Bearer ";

/// The gRPC service that issues certificates to Istio proxies.
pub struct IstioCa(Reviewer);

/// Builds the gRPC service for the Istio listener.
pub fn service(context: Arc<ServerContext>, mesh: Arc<Mesh>) -> IstioCertificateServiceServer<IstioCa> {
    let reviewer = Reviewer { context, mesh, audience: AUDIENCE };
    IstioCertificateServiceServer::new(IstioCa(reviewer)).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Returns the observer that records the handshakes in which a client rejects this server's certificate. Istio sends
/// the same alert for an unknown CA and for a wrong name.
pub fn handshake_observer(mesh: Arc<Mesh>) -> HandshakeObserver {
    Arc::new(move |_, outcome| {
        if outcome == HandshakeOutcome::CertificateRejected {
            mesh.record_failed_handshake(
                "the proxies reject this server's certificate; check that CA_ROOT_CA names a current copy of \
                 server-ca.pem, and that https.names includes the host in Istio's caAddress",
            );
        }
    })
}

impl IstioCertificateService for IstioCa {
    implement_rpcs! {
        IstioCa:
        create_certificate(IstioCertificateRequest) -> IstioCertificateResponse;
    }
}

impl IstioCa {
    async fn create_certificate(
        &self,
        request: Request<IstioCertificateRequest>,
    ) -> Result<Response<IstioCertificateResponse>, Status> {
        let authorization = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        let token = authorization.and_then(|value| value.strip_prefix(BEARER)).map(|token| token.trim().to_owned());
        let token =
            token.ok_or_else(|| unauthenticated("the request metadata has no `authorization: Bearer` token"))?;

        let address = crate::audited_rpc::peer_address(&request);
        let IstioCertificateRequest { csr, validity_duration } = request.into_inner();
        let csr = pem::decode_one(&csr, pem::CERTIFICATE_REQUEST, CSR_BYTES_MAX * 3 / 2);
        let csr = csr.map_err(|error| Status::invalid_argument(format!("CSR signing error ({error})")))?;

        let reviewed = self.0.review(&token, address).await.map_err(|refusal| match refusal {
            ReviewError::InvalidToken(reason) => unauthenticated(&reason),
            ReviewError::Unavailable(reason) => Status::unavailable(reason),
        })?;

        // If the requested validity is missing or not positive, the CA's configured TTL applies.
        let ttl = u64::try_from(validity_duration).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs);
        let result = self.issue(&reviewed, csr.as_bytes().to_vec(), ttl).await;
        self.0.record_result(&result);
        result.map(Response::new)
    }

    async fn issue(
        &self,
        reviewed: &ReviewedAccount,
        csr: Vec<u8>,
        ttl: Option<Duration>,
    ) -> Result<IstioCertificateResponse, Status> {
        let issued = self.0.issue(reviewed, self.identity(&reviewed.account)?, csr, ttl).await;
        let issued = issued.map_err(|error| map_issue_error(&error))?;

        // A rotation infers a proxy's trust bundle from its record, so the bundle must be at least as new.
        let applied = self.0.context.replica.wait_index(issued.index, Instant::now() + CATCH_UP_TIMEOUT).await;
        let applied = applied.ok_or_else(|| Status::unavailable("this server is behind the leader; try again"))?;

        let chain = std::iter::once(&issued.certificate).chain(&issued.chain);
        let mut cert_chain: Vec<String> = chain.map(|der| pem::encode(pem::CERTIFICATE, der)).collect();
        cert_chain.push(roots(&applied.state));
        Ok(IstioCertificateResponse { cert_chain })
    }

    fn identity(&self, account: &Account) -> Result<Identity, Status> {
        let name = |what, text| Name::parse(what, text).map_err(|error| Status::invalid_argument(error.to_string()));
        let namespace = name("namespace", &account.namespace)?;
        let account = name("service account", &account.name)?;
        let trust_domain = self.0.context.identity.trust_domain.clone();
        Ok(Identity::Spiffe(SpiffeId { trust_domain, path: SpiffePath::Account { namespace, account } }))
    }
}

/// Returns all trusted roots as one PEM string, with the active root first. Proxies treat the last element of the chain
/// as the root bundle, and some read only its first root.
fn roots(state: &State) -> String {
    let mut roots = state.roots().mesh().bundle();
    roots.sort_by_key(|root| root.phase != RootPhase::Active);
    pem::encode_certificates(roots.iter().map(|root| &root.material.certificate))
}

/// Returns Istio's status code and message for an authentication failure.
fn unauthenticated(reason: &str) -> Status {
    Status::unauthenticated(format!("request authenticate failure: {reason}"))
}

fn map_issue_error(error: &IssueError) -> Status {
    let text = error.to_string();
    match error {
        IssueError::InvalidRequest(_) | IssueError::CsrRefused(_) | IssueError::IdentityMismatch { .. } => {
            Status::invalid_argument(text)
        }
        IssueError::PermissionDenied { .. } | IssueError::ForeignDnsName(_) => Status::permission_denied(text),
        _ => Status::unavailable(text),
    }
}

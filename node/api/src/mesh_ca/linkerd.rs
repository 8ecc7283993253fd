//! Implements Linkerd's identity service (`io.linkerd.proxy.identity.Identity`), using Linkerd's status codes.

use std::{net::IpAddr, sync::Arc, time::Duration};

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    audit::{Actor, LoginIdentity},
    spiffe::Identity,
    x509::dns_name::{DnsName, LINKERD_SERVICE},
};
use carrack_base::tls::acceptor::{HandshakeObserver, HandshakeOutcome};
use carrack_http::implement_rpcs;
use carrack_integrations::auth::kubernetes::{account::Account, mesh::Mesh};
use carrack_proto::linkerd::{
    CertifyRequest, CertifyResponse, Timestamp,
    identity_server::{Identity as Service, IdentityServer},
};
use carrack_server::{context::ServerContext, issuance::linkerd_identity::LinkerdListener};
use tonic::{Request, Response, Status};

use super::{ReviewError, ReviewedAccount, Reviewer};
use crate::grpc::MESSAGE_BYTES_MAX;

/// The audience of the service account tokens that Linkerd's injector mounts into pods.
const AUDIENCE: &str = "identity.l5d.io";
/// Maximum TTL of a proxy's certificate, the same as with Linkerd's own identity service.
const CERTIFICATE_TTL: Duration = Duration::from_secs(86_400);

/// The gRPC service that issues certificates to Linkerd proxies.
pub struct LinkerdCa {
    reviewer: Reviewer,
    linkerd: Arc<LinkerdListener>,
}

/// Builds the gRPC service for the Linkerd listener.
pub fn service(
    context: Arc<ServerContext>,
    linkerd: Arc<LinkerdListener>,
    mesh: Arc<Mesh>,
) -> IdentityServer<LinkerdCa> {
    let reviewer = Reviewer { context, mesh, audience: AUDIENCE };
    IdentityServer::new(LinkerdCa { reviewer, linkerd }).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Returns the observer that records the failed handshakes of clients that name Linkerd's identity service in SNI.
pub fn handshake_observer(context: &ServerContext, linkerd: &LinkerdListener, mesh: Arc<Mesh>) -> HandshakeObserver {
    let namespace = linkerd.settings.namespace.clone();
    let trust_domain = context.identity.trust_domain.clone();
    let own_name = linkerd.name(LINKERD_SERVICE, &namespace, trust_domain.as_str()).ok();

    Arc::new(move |name, outcome| {
        let Some(name) = name else { return };
        let labels = Vec::from_iter(name.split('.'));
        if !matches!(labels[..], [LINKERD_SERVICE, _, "serviceaccount", "identity", _, _, ..]) {
            return;
        }

        // Some clients compare the name only after the handshake, so a different name always counts as a failure.
        if own_name.as_ref().is_none_or(|own_name| own_name.as_str() != name) {
            mesh.record_failed_handshake(&format!(
                "Linkerd must use carrack's trust domain `{trust_domain}` and the namespace `{namespace}` \
                 (linkerd.namespace), but the proxies expect the name {name}"
            ));
        } else if outcome != HandshakeOutcome::Completed {
            mesh.record_failed_handshake(
                "the proxies probably reject this server's certificate; check that Linkerd's identityTrustAnchorsPEM \
                 is the output of `carrack ca roots --pem`",
            );
        }
    })
}

impl Service for LinkerdCa {
    implement_rpcs! {
        LinkerdCa:
        certify(CertifyRequest) -> CertifyResponse;
    }
}

impl LinkerdCa {
    async fn certify(&self, request: Request<CertifyRequest>) -> Result<Response<CertifyResponse>, Status> {
        let address = crate::audited_rpc::peer_address(&request);
        let CertifyRequest { identity, token, certificate_signing_request: csr } = request.into_inner();
        let required_fields = [
            (identity.is_empty(), "missing identity"),
            (token.is_empty(), "missing token"),
            (csr.is_empty(), "missing certificate signing request"),
        ];
        if let Some((_, message)) = required_fields.into_iter().find(|(is_missing, _)| *is_missing) {
            return Err(Status::invalid_argument(message));
        }

        let token =
            std::str::from_utf8(&token).map_err(|_| Status::invalid_argument("the token is not valid UTF-8"))?;
        let reviewed = self.reviewer.review(token.trim(), address).await.map_err(|refusal| match refusal {
            ReviewError::InvalidToken(reason) => {
                Status::failed_precondition(format!("authentication token could not be authenticated: {reason}"))
            }
            ReviewError::Unavailable(reason) => Status::unavailable(reason),
        })?;

        let result = self.issue(reviewed, &identity, csr.to_vec(), address).await;
        self.reviewer.record_result(&result);
        result.map(Response::new)
    }

    async fn issue(
        &self,
        reviewed: ReviewedAccount,
        identity: &str,
        csr: Vec<u8>,
        address: Option<IpAddr>,
    ) -> Result<CertifyResponse, Status> {
        let name = self.name(&reviewed.account)?;
        if name.as_str() != identity {
            let text = "requested identity did not match provided token";
            let login = LoginIdentity { method: reviewed.method, subject: name.to_string() };
            self.reviewer.audit_denial(address, Actor::Login(login), &text);
            return Err(Status::failed_precondition(format!("{text}: requested={identity}; found={name}")));
        }

        let name = name.into_linkerd().map_err(|error| Status::internal(error.to_string()))?;
        let issued = self.reviewer.issue(&reviewed, Identity::LinkerdDns(name), csr, Some(CERTIFICATE_TTL)).await;
        let issued = issued.map_err(|error| map_issue_error(&error))?;

        let expiry = i64::try_from(issued.issuance.not_after.0 / 1000);
        let seconds = expiry.map_err(|error| Status::internal(error.to_string()))?;
        Ok(CertifyResponse {
            leaf_certificate: issued.certificate.as_bytes().to_vec().into(),
            intermediate_certificates: issued.chain.iter().map(|der| der.as_bytes().to_vec().into()).collect(),
            valid_until: Some(Timestamp { seconds, nanos: 0 }),
        })
    }

    fn name(&self, account: &Account) -> Result<DnsName, Status> {
        let trust_domain = self.reviewer.context.identity.trust_domain.as_str();
        let name = self.linkerd.name(&account.name, &account.namespace, trust_domain);
        // Reject a dot in the account name, because the resulting DNS name could be read as another account in another
        // namespace.
        let name = name.ok().filter(|_| !account.name.contains('.'));
        name.ok_or_else(|| Status::invalid_argument(format!("Not a label: {}", account.name)))
    }
}

fn map_issue_error(error: &IssueError) -> Status {
    let text = error.to_string();
    match error {
        IssueError::InvalidRequest(_) | IssueError::CsrRefused(_) | IssueError::IdentityMismatch { .. } => {
            Status::invalid_argument(text)
        }
        IssueError::PermissionDenied { .. } | IssueError::ForeignDnsName(_) => Status::failed_precondition(text),
        _ => Status::unavailable(text),
    }
}

//! gRPC clients that connect to a server as agents do, over TLS that trusts only the server CA.

use std::{fs, sync::Arc};

use anyhow::Context;
use carrack_agent::enroll::agent_token::AgentTokenText;
use carrack_authority::{
    id::FeatureLevel,
    key::{Der, KeyKind},
    spiffe::{Identity, SpiffeId, SpiffePath},
    x509::{RequestedName, build_csr, pem},
};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    network::{Network, Tcp},
    system::SystemClock,
    tls::{
        client::{Alpn, ClientDialer, ServerRoots},
        clock::TlsClock,
        identity::{ServerCredential, ServerIdentity},
    },
};
use carrack_ports::WallClock;
use carrack_proto::{
    agent::{JoinRequest, Traffic, agents_client::AgentsClient},
    convert::agent::READS_KEY,
    server::{SignRequest, SignResponse, certificates_client::CertificatesClient},
};
use hyper_util::rt::TokioIo;
use tonic::{
    Request, Status,
    transport::{Channel, Endpoint, Uri},
};

use crate::{cluster::Cluster, http::runtime, server::Server};

/// Connects to a server's gRPC port.
pub async fn connect(address: &str, roots: ServerRoots) -> anyhow::Result<CertificatesClient<Channel>> {
    Ok(CertificatesClient::new(channel_to(address, roots).await?))
}

/// Opens a channel without a client certificate.
pub async fn channel_to(address: &str, roots: ServerRoots) -> anyhow::Result<Channel> {
    channel(ClientDialer::new(Arc::new(Tcp), roots, &clock(), Alpn::Http2), address).await
}

/// Joins as the agent that `token` names, and returns the agent's client certificate and key.
pub async fn join_agent(address: &str, token: &AgentTokenText) -> anyhow::Result<ServerCredential> {
    let key = AwsLcKeyFactory.generate(KeyKind::EcP256)?;
    let signer = AwsLcKeyFactory.signer(&key)?;
    let path = SpiffePath::Agent { datacenter: token.datacenter.clone(), node: token.node.clone() };
    let agent_identity = Identity::Spiffe(SpiffeId { trust_domain: token.trust_domain.clone(), path });
    let csr = build_csr(&*signer, &RequestedName::Leaf(&agent_identity))?;

    let dialer = ClientDialer::new(Arc::new(Tcp), ServerRoots::Pinned(token.pin), &clock(), Alpn::Http2);
    let request = JoinRequest {
        secret: token.secret.to_vec().into(),
        node_name: token.node.to_string(),
        csr: csr.as_bytes().to_vec().into(),
    };
    let response = AgentsClient::new(channel(dialer, address).await?).join(request).await?.into_inner();

    let chain = std::iter::once(&response.certificate).chain(&response.chain).map(|der| Der::from(der.as_ref()));
    let chain: Vec<Der> = chain.collect();
    Ok(ServerCredential { key, chain_pem: pem::encode_certificates(chain.iter()) })
}

/// Joins as the agent `node`, which holds no service's certificate, and sends one traffic report.
pub fn report_as_new_agent(cluster: &Cluster, node: &str, report: Traffic) -> anyhow::Result<()> {
    let roots = ServerRoots::from_pem(&fs::read_to_string(cluster.any().data_directory().join("server-ca.pem"))?)?;
    let address = cluster.any().grpc.to_string();
    let token = cluster.agent_token(node).parse()?;

    runtime().block_on(async {
        let credential = join_agent(&address, &token).await?;
        AgentsClient::new(connect_agent(&address, roots, &credential).await?).report(report).await?;
        Ok(())
    })
}

/// Opens an mTLS channel with an agent's client certificate.
pub async fn connect_agent(
    address: &str,
    roots: ServerRoots,
    credential: &ServerCredential,
) -> anyhow::Result<Channel> {
    connect_agent_over(Arc::new(Tcp), address, roots, credential).await
}

/// Like [`connect_agent`], over the given network.
pub async fn connect_agent_over(
    network: Arc<dyn Network>,
    address: &str,
    roots: ServerRoots,
    credential: &ServerCredential,
) -> anyhow::Result<Channel> {
    let client_identity = Arc::new(ServerIdentity::default());
    client_identity.set_credential(credential)?;
    channel(ClientDialer::with_client_identity(network, roots, &clock(), client_identity), address).await
}

/// Returns the request with which an agent that supports `level` opens its stream.
pub fn follow_request<T>(level: FeatureLevel, messages: T) -> Request<T> {
    let mut request = Request::new(messages);
    request.metadata_mut().insert(READS_KEY, level.0.into());
    request
}

async fn channel(dialer: ClientDialer, address: &str) -> anyhow::Result<Channel> {
    let address = address.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let dialer = dialer.clone();
        let address = address.clone();
        async move { dialer.dial(&address).await.map(TokioIo::new) }
    });

    let endpoint = Endpoint::from_static("https://server.carrack.invalid");
    endpoint.connect_with_connector(connector).await.context("failed to connect to the server")
}

fn clock() -> TlsClock {
    TlsClock::new(|| SystemClock.now())
}

/// A blocking client for one server's certificate signing service.
pub struct Signer(CertificatesClient<Channel>);

impl Signer {
    /// Connects to `server`, and trusts the `server-ca.pem` in its data directory.
    pub fn of(server: &Server) -> anyhow::Result<Self> {
        let path = server.data_directory().join("server-ca.pem");
        let roots = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let address = server.grpc.to_string();
        let roots = ServerRoots::from_pem(&roots)?;
        Ok(Self(runtime().block_on(connect(&address, roots))?))
    }

    /// Requests a certificate. `secret` is sent as the ACL token unless it is empty.
    ///
    /// # Panics
    /// Panics if `secret` is not a valid gRPC metadata value.
    pub fn sign(&self, secret: &str, csr: &[u8]) -> Result<SignResponse, Status> {
        let mut request = Request::new(SignRequest { csr: csr.to_vec().into(), slot: String::new() });
        if !secret.is_empty() {
            let value = secret.parse().expect("the ACL token is not a valid gRPC metadata value");
            request.metadata_mut().insert("x-consul-token", value);
        }

        let mut client = self.0.clone();
        runtime().block_on(client.sign(request)).map(tonic::Response::into_inner)
    }
}

//! Connects the simulated attacker to the server-to-server ports with a workload's certificate, a server certificate
//! from the attacker's own CA, or no certificate. Any call that is served violates `leaf_cannot_act_as_server`.

use std::{error::Error as _, sync::Arc};

use carrack_authority::{
    id::Serial,
    roots::root::Root,
    x509::{
        CertificateAuthority, ServerId, VerifiedServerCsr,
        server::{ServerProfile, ServerRootProfile, create_server_root, sign_server_cert},
    },
};
use carrack_base::{network::Network, tls::clock::TlsClock};
use carrack_integrations::provider::builtin::ServerToSign;
use carrack_proto::{
    raft::{ReadClockRequest, ReadIndexRequest, raft_client::RaftClient},
    wan::{CallRequest, calls_client::CallsClient},
};
use futures::FutureExt;
use rand::{RngExt, seq::IteratorRandom};
use rustls::{ClientConfig, sign::SingleCertAndKey};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::{Code, Status};

use super::{Attacker, GRPC_TIMEOUT, insecure_client::client};
use crate::{
    client::channel,
    coverage::CoveragePoint,
    workloads::{
        RESPONSE_TIMEOUT,
        handshake::{LeafKey, certified_key},
    },
    world::network::SimulatedNetwork,
};

/// A port that carries server-to-server traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerPort {
    Raft,
    Wan,
}

impl ServerPort {
    const fn number(self) -> u16 {
        match self {
            Self::Raft => 8300,
            Self::Wan => 8302,
        }
    }
}

/// The TTL of a forged server certificate.
const FORGED_TTL: std::time::Duration = std::time::Duration::from_secs(86_400);

/// A server CA root copied from a server's disk. Its private key is still sealed to that server.
pub(super) struct StolenRoot {
    host: String,
    root: Arc<Root>,
}

/// After a server applies a server CA rotation, it must reject certificates under the former root within this time. The
/// former root leaves the bundle a few seconds later.
const FORMER_ROOT_GRACE: std::time::Duration = std::time::Duration::from_secs(1);

impl Attacker {
    /// Impersonates a member with a certificate under a former root of the server CA. The first call only copies the
    /// active root. Returns `None` until that root has been replaced.
    pub(super) async fn impersonate_under_former_root(&mut self) -> Option<(&'static str, String)> {
        let datacenter = self.worker.datacenter;
        let Some(stolen) = &self.stolen_root else {
            let server = self.worker.shared.members(datacenter).into_iter().next()?;
            let root = server.context()?.replica.state().state.roots().server().active()?.clone();
            self.stolen_root = Some(StolenRoot { host: server.host.clone(), root });
            return None;
        };

        let host = self.worker.any_server();
        let target = self.worker.shared.servers[&host].context()?;
        let state = target.replica.state().state.clone();
        let active = state.roots().server().active()?.clone();
        let is_former = active.material.id != stolen.root.material.id;
        if !is_former || state.now().since(active.phase_since) < FORMER_ROOT_GRACE {
            return None;
        }

        let key_holder = self.worker.shared.servers[&stolen.host].steal_keys()?;
        let root = stolen.root.clone();
        let key = self.new_key();
        let member = state.cluster().members().next()?.clone();
        let now = self.worker.shared.clock.now();
        let to_sign = ServerToSign {
            csr: VerifiedServerCsr::for_local_key(&*key),
            cluster: state.cluster().identity()?,
            member: &member,
            now,
            ttl: FORGED_TTL,
            serial: Serial::from_random([8; 20]),
        };
        let certificate = key_holder.server_ca.sign_server(&root, &to_sign).ok()?;
        let presented = certified_key([&certificate.der, &root.material.certificate], &LeafKey(key));

        let result = timeout(GRPC_TIMEOUT, self.call(ServerPort::Raft, &host, Some(presented))).await;
        let outcome = match result {
            Ok(Ok(call)) => {
                let text =
                    format!("{host} served {call} to a forged certificate of {} under a former root", member.name);
                self.worker.shared.violate("former_root_is_rejected", text);
                "served".into()
            }
            Ok(Err(status)) => {
                let cause = root_cause(&status);
                if cause.contains("received fatal alert") {
                    self.worker.shared.mark(CoveragePoint::FormerServerRootRefused);
                }
                cause
            }
            Err(_) => "timed out".into(),
        };
        Some(("a server certificate under a former root", outcome))
    }

    pub(super) async fn impersonate_server(&mut self) -> (&'static str, String) {
        if let Some(tried) = self.impersonate_under_former_root().await {
            return tried;
        }

        let (what, presented) = match self.worker.random.random_range(0..3) {
            0 => ("a leaf on a server port", self.stolen_leaf()),
            1 => ("a server certificate of another CA on a server port", self.forge_server_certificate()),
            _ => ("no certificate on a server port", None),
        };
        let is_federation = self.worker.shared.scenario.datacenters() > 1;
        let port =
            if is_federation && self.worker.random.random_ratio(1, 2) { ServerPort::Wan } else { ServerPort::Raft };
        let host = self.worker.any_server();

        let result = timeout(GRPC_TIMEOUT, self.call(port, &host, presented)).await;
        let outcome = match result {
            Ok(Ok(call)) => {
                self.worker
                    .shared
                    .violate("leaf_cannot_act_as_server", format!("{host} served {call} to a client with {what}"));
                "served".into()
            }
            Ok(Err(status)) => {
                let cause = root_cause(&status);
                // Only a TLS alert proves that the server rejected the certificate. Other errors may be network faults.
                if cause.contains("received fatal alert") {
                    self.worker.shared.mark(match port {
                        ServerPort::Raft => CoveragePoint::RaftPortRefused,
                        ServerPort::Wan => CoveragePoint::WanPortRefused,
                    });
                }
                cause
            }
            Err(_) => "timed out".into(),
        };
        (what, outcome)
    }

    fn stolen_leaf(&mut self) -> Option<SingleCertAndKey> {
        let leaf = self.worker.shared.workload_record().leaves.values().choose(&mut self.worker.random).cloned()?;
        Some(certified_key(std::iter::once(&leaf.certificate).chain(&leaf.chain), &leaf.key))
    }

    /// Forges a certificate with a real server's ID, signed by a new root that imitates the real server CA.
    fn forge_server_certificate(&mut self) -> Option<SingleCertAndKey> {
        let now = self.worker.shared.clock.now();
        let any = self.worker.shared.servers.values().find_map(|server| server.context())?;
        let own = &any.identity;
        let root_key = self.new_key();
        let key = self.new_key();
        let serial = || Serial::from_random([7; 20]);

        let profile = ServerRootProfile {
            cluster: &own.cluster,
            datacenter: &own.datacenter,
            serial: serial(),
            now,
            ttl: FORGED_TTL * 2,
        };
        let root = create_server_root(&*root_key, &profile).ok()?;
        let authority = CertificateAuthority::new(root.der.clone(), root_key).ok()?;

        let id = ServerId { cluster: own.cluster, datacenter: own.datacenter.clone(), node: own.node };
        let csr = VerifiedServerCsr::for_local_key(&*key);
        let profile = ServerProfile {
            csr: &csr,
            id: &id,
            dns_names: &[],
            ip_addresses: &[],
            serial: serial(),
            now,
            ttl: FORGED_TTL,
        };
        let certificate = sign_server_cert(&authority, &profile).ok()?;
        Some(certified_key([&certificate.der, &root.der], &LeafKey(key)))
    }

    /// Sends RPCs that any server can serve. Returns the name of the first one that the server processed.
    async fn call(
        &self,
        port: ServerPort,
        host: &str,
        presented: Option<SingleCertAndKey>,
    ) -> Result<&'static str, Status> {
        let clock = self.worker.shared.clock.clone();
        let config: Arc<ClientConfig> = client(presented, TlsClock::new(move || clock.now()));
        let address = format!("{host}:{}", port.number());
        let dial = move || {
            let connector = TlsConnector::from(config.clone());
            let address = address.clone();
            async move {
                let stream = SimulatedNetwork.connect(&address).await?;
                let name =
                    rustls::pki_types::ServerName::try_from("server.invalid").expect("the TLS server name is invalid");
                connector.connect(name, stream).await
            }
            .boxed()
        };
        let channel = channel(dial).await?;

        if port == ServerPort::Wan {
            let path = "/v1/status/leader".to_owned();
            let mut request = tonic::Request::new(CallRequest {
                method: "GET".into(),
                path_and_query: path,
                ..CallRequest::default()
            });
            request.set_timeout(RESPONSE_TIMEOUT);
            let response = CallsClient::new(channel).call(request).await;
            return if was_processed(&response) { Ok("Call") } else { response.map(|_| "Call") };
        }

        let mut client = RaftClient::new(channel);
        let mut request = tonic::Request::new(ReadClockRequest {});
        request.set_timeout(RESPONSE_TIMEOUT);
        if was_processed(&client.read_clock(request).await) {
            return Ok("ReadClock");
        }

        let read = client.read_index(ReadIndexRequest {}).await;
        if was_processed(&read) { Ok("ReadIndex") } else { read.map(|_| "ReadIndex") }
    }
}

/// Returns whether the server processed the RPC, even if it returned an error. An unauthorized peer must be rejected
/// earlier, in the TLS handshake. Connection failures and timeouts do not count, because they arise on the client.
fn was_processed<T>(response: &Result<T, Status>) -> bool {
    let is_from_handler = |status: &Status| {
        matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied | Code::FailedPrecondition)
    };
    response.as_ref().map_or_else(|status| is_from_handler(status) && status.source().is_none(), |_| true)
}

/// Returns the message of the innermost error in the source chain.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(cause) = innermost.source() {
        innermost = cause;
    }
    innermost.to_string()
}

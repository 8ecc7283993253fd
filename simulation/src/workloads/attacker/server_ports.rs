//! Connects the simulated attacker to the server-to-server ports with a workload's certificate, a server certificate
//! from the attacker's own CA, or no certificate. Any call that is served violates `leaf_is_no_server`.

use std::{error::Error as _, sync::Arc};

use carrack_authority::{
    id::Serial,
    root::{Ca, Root},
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

use super::{Attacker, TRY_WITHIN, blind::client};
use crate::{
    client::channel,
    coverage::CoveragePoint,
    workloads::{
        ANSWER_WITHIN,
        handshake::{LeafKey, certified},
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

/// The life of a made-up certificate.
const LIFE: std::time::Duration = std::time::Duration::from_secs(86_400);

/// A server CA root copied from a server's disk. Its private key is still sealed to that server.
pub(super) struct StolenRoot {
    host: String,
    root: Arc<Root>,
}

/// A server that has applied that its datacenter's server CA has another root lets nobody in under the former one by
/// then. That leaves the bundle some seconds later.
const HEARD_WITHIN: std::time::Duration = std::time::Duration::from_secs(1);

impl Attacker {
    /// Speaks as a member under a former root of the server CA, once there is one; copies the present root until then.
    pub(super) async fn speak_under_former_root(&mut self) -> Option<(&'static str, String)> {
        let datacenter = self.worker.datacenter;
        let Some(stolen) = &self.stolen_root else {
            let server = self.worker.shared.members(datacenter).into_iter().next()?;
            let root = server.context()?.replica.state().state.roots(Ca::Server).active()?.clone();
            self.stolen_root = Some(StolenRoot { host: server.host.clone(), root });
            return None;
        };
        let host = self.worker.any_server();
        let asked = self.worker.shared.servers[&host].context()?;
        let state = asked.replica.state().state.clone();
        let active = state.roots(Ca::Server).active()?.clone();
        let is_former = active.made.id != stolen.root.made.id;
        if !is_former || state.now().since(active.phase_since) < HEARD_WITHIN {
            return None;
        }
        let thief = self.worker.shared.servers[&stolen.host].context()?;
        let (root, key, member) = (stolen.root.clone(), self.new_key(), state.members().next()?.clone());
        let now = self.worker.shared.clock.now();
        let wanted = ServerToSign {
            csr: VerifiedServerCsr::for_local_key(&*key),
            cluster: state.cluster()?,
            member: &member,
            now,
            ttl: LIFE,
            serial: Serial::from_random([8; 20]),
        };
        let certificate = thief.builtin.sign_server(&root, &wanted).ok()?;
        let shown = certified([&certificate.der, &root.made.certificate], &LeafKey(key));
        let answered = timeout(TRY_WITHIN, self.call(ServerPort::Raft, &host, Some(shown))).await;
        let came_of_it = match answered {
            Ok(Ok(call)) => {
                let text = format!("{host} answers {call} to who has made himself {} under a former root", member.name);
                self.worker.shared.violate("former_root_lets_nobody_in", text);
                "answered".into()
            }
            Ok(Err(status)) => {
                let cause = first_cause(&status);
                if cause.contains("received fatal alert") {
                    self.worker.shared.mark(CoveragePoint::FormerServerRootRefused);
                }
                cause
            }
            Err(_) => "no answer".into(),
        };
        Some(("a server certificate under a former root", came_of_it))
    }

    pub(super) async fn speak_as_server(&mut self) -> (&'static str, String) {
        if let Some(tried) = self.speak_under_former_root().await {
            return tried;
        }
        let (what, shown) = match self.worker.random.random_range(0..3) {
            0 => ("a leaf on a port of servers", self.stolen_leaf()),
            1 => ("a server certificate of another CA on a port of servers", self.made_up()),
            _ => ("no certificate on a port of servers", None),
        };
        let is_federation = self.worker.shared.scenario.datacenters() > 1;
        let port =
            if is_federation && self.worker.random.random_ratio(1, 2) { ServerPort::Wan } else { ServerPort::Raft };
        let host = self.worker.any_server();
        let answered = timeout(TRY_WITHIN, self.call(port, &host, shown)).await;
        let came_of_it = match answered {
            Ok(Ok(call)) => {
                self.worker.shared.violate("leaf_is_no_server", format!("{host} answers {call} to {what}"));
                "answered".into()
            }
            Ok(Err(status)) => {
                let cause = first_cause(&status);
                // The connection was there and the server ended it: nothing else is a refusal.
                if cause.contains("received fatal alert") {
                    self.worker.shared.mark(match port {
                        ServerPort::Raft => CoveragePoint::RaftPortRefused,
                        ServerPort::Wan => CoveragePoint::WanPortRefused,
                    });
                }
                cause
            }
            Err(_) => "no answer".into(),
        };
        (what, came_of_it)
    }

    fn stolen_leaf(&mut self) -> Option<SingleCertAndKey> {
        let leaf = self.worker.shared.book().leaves.values().choose(&mut self.worker.random).cloned()?;
        Some(certified(std::iter::once(&leaf.certificate).chain(&leaf.chain), &leaf.key))
    }

    /// A certificate that names a real server, by a root that looks like the real one.
    fn made_up(&mut self) -> Option<SingleCertAndKey> {
        let now = self.worker.shared.clock.now();
        let any = self.worker.shared.servers.values().find_map(|server| server.context())?;
        let own = &any.identity;
        let (root_key, key) = (self.new_key(), self.new_key());
        let serial = || Serial::from_random([7; 20]);
        let profile = ServerRootProfile {
            cluster: &own.cluster,
            datacenter: &own.datacenter,
            serial: serial(),
            now,
            ttl: LIFE * 2,
        };
        let root = create_server_root(&*root_key, &profile).ok()?;
        let authority = CertificateAuthority::new(root.der.clone(), root_key).ok()?;
        let id = ServerId { cluster: own.cluster, datacenter: own.datacenter.clone(), node: own.node };
        let csr = VerifiedServerCsr::for_local_key(&*key);
        let profile =
            ServerProfile { csr: &csr, id: &id, dns_names: &[], ip_addresses: &[], serial: serial(), now, ttl: LIFE };
        let certificate = sign_server_cert(&authority, &profile).ok()?;
        Some(certified([&certificate.der, &root.der], &LeafKey(key)))
    }

    /// Makes calls that every server can answer; which one was.
    async fn call(
        &self,
        port: ServerPort,
        host: &str,
        shown: Option<SingleCertAndKey>,
    ) -> Result<&'static str, Status> {
        let clock = self.worker.shared.clock.clone();
        let config: Arc<ClientConfig> = client(shown, TlsClock::new(move || clock.now()));
        let address = format!("{host}:{}", port.number());
        let dial = move || {
            let (connector, address) = (TlsConnector::from(config.clone()), address.clone());
            async move {
                let stream = SimulatedNetwork.connect(&address).await?;
                let name = rustls::pki_types::ServerName::try_from("server.invalid").expect("it is a DNS name");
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
            request.set_timeout(ANSWER_WITHIN);
            let answer = CallsClient::new(channel).call(request).await;
            return if is_answered(&answer) { Ok("Call") } else { answer.map(|_| "Call") };
        }
        let mut client = RaftClient::new(channel);
        let mut request = tonic::Request::new(ReadClockRequest {});
        request.set_timeout(ANSWER_WITHIN);
        if is_answered(&client.read_clock(request).await) {
            return Ok("ReadClock");
        }
        let read = client.read_index(ReadIndexRequest {}).await;
        if is_answered(&read) { Ok("ReadIndex") } else { read.map(|_| "ReadIndex") }
    }
}

/// Whether a server has read the call, whatever it thought of it: whoever has no right there must not come so far. A
/// connection that fails, and a time that is over, have a cause on this side.
fn is_answered<T>(answer: &Result<T, Status>) -> bool {
    let word = |status: &Status| {
        matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied | Code::FailedPrecondition)
    };
    answer.as_ref().map_or_else(|status| word(status) && status.source().is_none(), |_| true)
}

/// The error that all others come from.
fn first_cause(error: &dyn std::error::Error) -> String {
    let mut first = error;
    while let Some(cause) = first.source() {
        first = cause;
    }
    first.to_string()
}

//! Simulates an upstream that keeps using a revoked certificate, as an attacker with a stolen key would. This workload
//! holds both ends of a connection through the host's proxy, and `deny_takes_effect` checks every message that arrives.

use std::{io, time::Duration};

use carrack_authority::{
    key::Der,
    spiffe::SpiffeId,
    x509::{CertificateFacts, der, pem},
};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    tls::{clock::TlsClock, identity::ServerCredential},
};
use carrack_proto::workload::X509svid;
use carrack_proxy::{
    network::{BoxedRelayStream, RelayNetwork},
    tls::mesh::{MeshTls, TrustUpdate},
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout},
};

use super::{AgentWorker, RESPONSE_TIMEOUT, leaves::agent_time, programs::fetch_svids, proxies::REAUTHORIZE_MICROS};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    invariants::observations::{ClientEvent, Observation},
    trace::Kind,
    workloads::any_server,
    world::network::SimulatedRelayNetwork,
};

/// The port on which the proxy listens for connections to this upstream.
pub(super) const LISTEN_PORT: u16 = 5401;
/// The port on which the upstream listens.
pub(super) const REMOTE_PORT: u16 = 8444;
/// The number of connection attempts per certificate. Attempts after the revocation test the handshake.
const CONNECTIONS_PER_LEAF: usize = 3;
/// How long the workload keeps a connection open. Without network faults, a revocation reaches the proxy sooner.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10);
/// The timeout for connecting and sending. It is short because both ends are on the same host.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the revoked-upstream workload as the Unix user `user`. It revokes at most one leaf each time the host starts.
pub(super) async fn run(mut worker: AgentWorker, user: u32) {
    let mut has_revoked = false;
    while worker.should_continue().await {
        let Ok(Ok(svids)) = timeout(RESPONSE_TIMEOUT, fetch_svids(worker.agent.sockets.for_user(user))).await else {
            continue;
        };
        let Some(svid) = svids.first() else { continue };
        let (upstream, leaf) = upstream(&worker, svid);

        for _ in 0..CONNECTIONS_PER_LEAF {
            let Ok(Ok(mut streams)) = timeout(LOCAL_TIMEOUT, connect(&upstream)).await else { continue };
            if !has_revoked {
                has_revoked = revoke(&mut worker, &leaf).await;
            }

            let close_at = Instant::now() + CONNECTION_LIFETIME;
            while Instant::now() < close_at && send(&worker, &leaf, &mut streams).await {
                if !worker.should_continue().await {
                    return;
                }
            }
        }
    }
}

fn upstream(worker: &AgentWorker, svid: &X509svid) -> (MeshTls, CertificateFacts) {
    const INVALID_SVID: &str = "the agent returned an invalid X.509-SVID";
    let agent = worker.agent.clone();
    let mesh = MeshTls::new(TlsClock::new(move || agent_time(&agent)));

    let chain = der::split(&svid.x509_svid).expect(INVALID_SVID);
    let key =
        AwsLcKeyFactory.import(&pem::encode("PRIVATE KEY", &Der::from(&*svid.x509_svid_key))).expect(INVALID_SVID);
    let trust_domain = svid.spiffe_id.parse::<SpiffeId>().expect(INVALID_SVID).trust_domain;
    let credential = ServerCredential { key, chain_pem: pem::encode_certificates(&chain) };
    mesh.set_identity(&credential, trust_domain.clone()).expect(INVALID_SVID);

    let bundles = [(trust_domain, der::split(&svid.bundle).expect(INVALID_SVID))].into();
    mesh.update_trust(TrustUpdate { bundles, ..TrustUpdate::default() });

    (mesh, CertificateFacts::read(chain[0].as_bytes()).expect(INVALID_SVID))
}

/// Opens a connection through the proxy, and returns the client's stream and the upstream's stream.
async fn connect(upstream: &MeshTls) -> io::Result<(BoxedRelayStream, BoxedRelayStream)> {
    // A new listener has no stale connections in its backlog.
    let mut listener = SimulatedRelayNetwork.listen(([127, 0, 0, 1], REMOTE_PORT).into()).await?;
    let program = SimulatedRelayNetwork.connect(([127, 0, 0, 1], LISTEN_PORT).into()).await?;
    let (accepted, _) = listener.accept().await?;
    Ok((program, upstream.accept(accepted).await?.0))
}

/// Sends one byte through the proxy, and returns whether it reached the upstream.
async fn send(
    worker: &AgentWorker,
    leaf: &CertificateFacts,
    (program, upstream): &mut (BoxedRelayStream, BoxedRelayStream),
) -> bool {
    let shared = &worker.shared;
    let agent = &worker.agent;
    let sent_at = shared.clock.micros();
    let woke_at = agent.woke_at();

    let sending = async {
        program.write_u8(1).await?;
        upstream.read_u8().await
    };
    let has_arrived = matches!(timeout(LOCAL_TIMEOUT, sending).await, Ok(Ok(_)));

    if has_arrived && !agent.is_asleep() && agent.woke_at() == woke_at {
        let host = agent.host.clone();
        let sent_at = sent_at.saturating_sub(REAUTHORIZE_MICROS);
        shared.observe(Observation::Client(ClientEvent::UpstreamReached {
            datacenter: agent.datacenter,
            host,
            serial: leaf.serial,
            sent_at,
        }));
    }

    has_arrived
}

async fn revoke(worker: &mut AgentWorker, leaf: &CertificateFacts) -> bool {
    let shared = worker.shared.clone();
    let Some(server_ca) = shared.server_ca(0) else { return false };

    let body = json!({ "SerialNumber": leaf.serial.to_string(), "NotAfter": leaf.not_after.to_string() });
    let call = ApiRequest { method: "PUT", path: "/v1/carrack/revocation", body: Some(body), within: RESPONSE_TIMEOUT };
    let server = any_server(&shared, 0, &mut worker.random);
    let response = Client::new(&shared, &server_ca, shared.operator_token()).call(&server, call).await;

    let is_done = response.as_ref().is_ok_and(ApiResponse::is_success);
    shared.count_operation("revoke the leaf of an upstream", is_done);
    shared.note(&worker.agent.host, Kind::Client, format!("revoking the upstream's leaf {}: {is_done}", leaf.serial));
    is_done
}

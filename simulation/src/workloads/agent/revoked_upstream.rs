//! Simulates an upstream that keeps using a revoked certificate, as an attacker with a stolen key would. This workload
//! holds both ends of a connection through the host's proxy, and `deny_takes_effect` checks every message that arrives.

use std::{io, time::Duration};

use carrack_authority::{
    key::Der,
    spiffe::SpiffeId,
    x509::{CertificateFacts, der, pem},
};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory, server_keys::ServerCredential},
    network::relay::{BoxedRelayStream, RelayNetwork},
    tls::{
        clock::TlsClock,
        mesh::{MeshTls, TrustUpdate},
    },
};
use carrack_proto::workload::X509svid;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout},
};

use super::{ANSWER_WITHIN, AgentWorker, leaves::now_of, programs::ask, proxies::ASKED_AGAIN_MICROS};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    invariants::observations::{ClientEvent, Observation},
    trace::Kind,
    workloads::any_server,
    world::network::SimulatedRelayNetwork,
};

/// Where the proxy listens for this upstream.
pub(super) const LISTEN_PORT: u16 = 5401;
/// Where the upstream listens.
pub(super) const REMOTE_PORT: u16 = 8444;
/// The connections that are attempted with one certificate. Those after its revocation test the handshake.
const CONNECTIONS_PER_LEAF: usize = 3;
/// Longer than a revocation takes to reach a proxy on an undisturbed network.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10);
/// Both ends are on one host.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs as `user`, and revokes at most one certificate per start of the host.
pub(super) async fn run(mut beside: AgentWorker, user: u32) {
    let mut has_revoked = false;
    while beside.goes_on().await {
        let Ok(Ok(svids)) = timeout(ANSWER_WITHIN, ask(beside.agent.sockets.for_user(user))).await else { continue };
        let Some(svid) = svids.first() else { continue };
        let (upstream, leaf) = upstream(&beside, svid);
        for _ in 0..CONNECTIONS_PER_LEAF {
            let Ok(Ok(mut ends)) = timeout(LOCAL_TIMEOUT, connect(&upstream)).await else { continue };
            if !has_revoked {
                has_revoked = revoke(&mut beside, &leaf).await;
            }
            let close_at = Instant::now() + CONNECTION_LIFETIME;
            while Instant::now() < close_at && send(&beside, &leaf, &mut ends).await {
                if !beside.goes_on().await {
                    return;
                }
            }
        }
    }
}

fn upstream(beside: &AgentWorker, svid: &X509svid) -> (MeshTls, CertificateFacts) {
    const VALID: &str = "the workload of programs checks that SVIDs are valid";
    let agent = beside.agent.clone();
    let mesh = MeshTls::new(TlsClock::new(move || now_of(&agent)));
    let chain = der::split(&svid.x509_svid).expect(VALID);
    let key = AwsLcKeyFactory.import(&pem::encode("PRIVATE KEY", &Der::from(&*svid.x509_svid_key))).expect(VALID);
    let trust_domain = svid.spiffe_id.parse::<SpiffeId>().expect(VALID).trust_domain;
    let credential = ServerCredential { key, chain_pem: pem::encode_certificates(&chain) };
    mesh.set_identity(&credential, trust_domain.clone()).expect(VALID);
    let bundles = [(trust_domain, der::split(&svid.bundle).expect(VALID))].into();
    mesh.update_trust(TrustUpdate { bundles, ..TrustUpdate::default() });
    (mesh, CertificateFacts::read(chain[0].as_bytes()).expect(VALID))
}

/// Returns the program's end and the upstream's end.
async fn connect(upstream: &MeshTls) -> io::Result<(BoxedRelayStream, BoxedRelayStream)> {
    // A new listener has no stale connections in its backlog.
    let mut listener = SimulatedRelayNetwork.listen(([127, 0, 0, 1], REMOTE_PORT).into()).await?;
    let program = SimulatedRelayNetwork.connect(([127, 0, 0, 1], LISTEN_PORT).into()).await?;
    let (accepted, _) = listener.accept().await?;
    Ok((program, upstream.accept(accepted).await?.0))
}

/// Returns whether one byte reached the upstream.
async fn send(
    beside: &AgentWorker,
    leaf: &CertificateFacts,
    (program, upstream): &mut (BoxedRelayStream, BoxedRelayStream),
) -> bool {
    let (shared, agent) = (&beside.shared, &beside.agent);
    let (sent_at, woke_at) = (shared.clock.micros(), agent.woke_at());
    let sending = async {
        program.write_u8(1).await?;
        upstream.read_u8().await
    };
    let has_arrived = matches!(timeout(LOCAL_TIMEOUT, sending).await, Ok(Ok(_)));
    if has_arrived && !agent.is_asleep() && agent.woke_at() == woke_at {
        let (host, sent_at) = (agent.host.clone(), sent_at.saturating_sub(ASKED_AGAIN_MICROS));
        shared.saw(Observation::Told(ClientEvent::UpstreamReached {
            datacenter: agent.datacenter,
            host,
            serial: leaf.serial,
            sent_at,
        }));
    }
    has_arrived
}

async fn revoke(beside: &mut AgentWorker, leaf: &CertificateFacts) -> bool {
    let shared = beside.shared.clone();
    let Some(server_ca) = shared.server_ca(0) else { return false };
    let body = json!({ "SerialNumber": leaf.serial.to_string(), "NotAfter": leaf.not_after.to_string() });
    let call = ApiRequest { method: "PUT", path: "/v1/carrack/revocation", body: Some(body), within: ANSWER_WITHIN };
    let server = any_server(&shared, 0, &mut beside.random);
    let answer = Client::new(&shared, &server_ca, shared.operator_token()).call(&server, call).await;
    let is_done = answer.as_ref().is_ok_and(ApiResponse::is_success);
    shared.count_operation("revoke the leaf of an upstream", is_done);
    shared.note(&beside.agent.host, Kind::Client, format!("revoking the upstream's leaf {}: {is_done}", leaf.serial));
    is_done
}

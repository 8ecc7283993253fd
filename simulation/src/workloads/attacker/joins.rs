//! Attempts server joins that must be rejected: a used token with a different key, a forged token, a token for another
//! node name, and an expired token.

use std::sync::Arc;

use carrack_agent::enroll::token_format::SECRET_BYTES;
use carrack_authority::{
    id::FeatureLevel,
    x509::{RequestedName, build_csr},
};
use carrack_base::tls::{
    client::{Alpn, ClientDialer, ServerRoots},
    clock::TlsClock,
};
use carrack_keys::sealing::Sealer;
use carrack_proto::server::{JoinRequest, JoinResponse, cluster_client::ClusterClient};
use carrack_server::enroll::join_token::JoinTokenText;
use futures::FutureExt;
use rand::{Rng, RngExt, seq::IndexedRandom};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{Attacker, GRPC_TIMEOUT};
use crate::{
    client::{ApiRequest, channel},
    coverage::CoveragePoint,
    crypto::{entropy::ProcessIncarnation, registry::KeyRegistry, sealer::SeededSealer},
    workloads::{ATTACKER, POLL_INTERVAL, RESPONSE_TIMEOUT},
    world::network::SimulatedNetwork,
};

/// The port on which servers accept join requests.
const GRPC_PORT: u16 = 8503;
/// The length of an RFC 3339 timestamp up to and including the seconds.
const SECONDS_PREFIX_LEN: usize = 19;
/// How many times the attacker polls for a token to expire.
const POLLS_MAX: u32 = 200;

impl Attacker {
    pub(super) async fn join(&mut self) -> (&'static str, String) {
        let name = format!("intruder-{}", self.worker.random.random_range(0..u32::MAX));
        match self.worker.random.random_range(0..4) {
            0 => {
                let used =
                    self.worker.shared.workload_record().used_join_tokens.choose(&mut self.worker.random).cloned();
                let outcome = match used {
                    Some(used) => self.try_join(&*used.secret, used.node_name.as_str()).await,
                    None => "skipped: no token is available".into(),
                };
                ("a join with a used token", outcome)
            }
            1 => {
                let mut secret = [0; SECRET_BYTES];
                self.worker.random.fill_bytes(&mut secret);
                ("a join with a forged token", self.try_join(&secret, &name).await)
            }
            2 => {
                let outcome = match self.create_join_token("1h").await {
                    Some((token, _)) => self.try_join(&*token.secret, &name).await,
                    None => "skipped: no token is available".into(),
                };
                ("a join under another name", outcome)
            }
            _ => ("a join with an expired token", self.join_with_expired_token().await),
        }
    }

    async fn join_with_expired_token(&mut self) -> String {
        let Some((token, expires_at)) = self.create_join_token("1s").await else {
            return "skipped: no token is available".into();
        };

        for _ in 0..POLLS_MAX {
            if self.has_passed(&expires_at) {
                return self.try_join(&*token.secret, token.node_name.as_str()).await;
            }
            sleep(POLL_INTERVAL).await;
        }

        "skipped: the token has not expired yet".into()
    }

    /// Returns whether cluster time, taken from the newest applied entry, is past `time`. Server clocks are ignored.
    fn has_passed(&self, time: &str) -> bool {
        let newest = self.worker.shared.cluster_time(self.worker.datacenter);
        newest.is_some_and(|newest| newest.to_string().get(..SECONDS_PREFIX_LEN) > time.get(..SECONDS_PREFIX_LEN))
    }

    /// Creates a valid join token for an unused node name, and returns it with its expiry time.
    async fn create_join_token(&mut self, ttl: &str) -> Option<(JoinTokenText, String)> {
        let name = format!("absent-{}", self.worker.random.random_range(0..u32::MAX));
        self.worker.client.set_token(self.worker.shared.operator_token());

        let host = self.worker.any_server();
        let body = json!({"NodeName": name, "TTL": ttl});
        let path = "/v1/carrack/join-token";
        let call = ApiRequest { method: "PUT", path, body: Some(body), within: RESPONSE_TIMEOUT };
        let response = self.worker.client.call(&host, call).await.ok()?.json();
        Some((response["Token"].as_str()?.parse().ok()?, response["ExpiresAt"].as_str()?.to_owned()))
    }

    /// Tries to join with a new key and store ID. Reports a violation if the cluster admits the attacker.
    async fn try_join(&mut self, secret: &[u8], name: &str) -> String {
        let request = self.join_request(secret, name);
        let host = self.worker.any_server();
        let store = request.store_id.clone();
        let response = timeout(GRPC_TIMEOUT, self.send_join(&host, request)).await;

        let is_member = self.worker.shared.servers.values().filter_map(|server| server.context()).any(|context| {
            context.replica.state().state.cluster().members().any(|member| member.store.0.as_slice() == &*store)
        });
        let response = match response {
            Ok(Ok(joined)) => format!("admitted as server {}", joined.node_id),
            Ok(Err(status)) => {
                if status.code() == Code::PermissionDenied {
                    self.worker.shared.mark(CoveragePoint::JoinRefused);
                }
                format!("{:?}", status.code())
            }
            Err(_) => "timed out".into(),
        };

        if is_member || response.starts_with("admitted") {
            self.worker
                .shared
                .violate("join_token_single_use", format!("{host} accepted an invalid join of {name}: {response}"));
        }
        response
    }

    fn join_request(&mut self, secret: &[u8], name: &str) -> JoinRequest {
        let csr = build_csr(&*self.new_key(), &RequestedName::Server).expect("failed to build the server CSR");
        let mut store_id = [0; 16];
        self.worker.random.fill_bytes(&mut store_id);

        let incarnation = ProcessIncarnation::new(ATTACKER, self.worker.random.next_u64());
        let sealer = SeededSealer::new(self.worker.shared.seed, &incarnation, KeyRegistry::default());
        let sealing = sealer.generate().expect("failed to generate an age identity");

        JoinRequest {
            secret: secret.to_vec().into(),
            node_name: name.to_owned(),
            store_id: store_id.to_vec().into(),
            raft_address: format!("{ATTACKER}:8300"),
            grpc_address: format!("{ATTACKER}:{GRPC_PORT}"),
            sealing_recipient: sealing.recipient().to_string(),
            feature_level: FeatureLevel::SUPPORTED.0,
            csr: csr.as_bytes().to_vec().into(),
            wan_address: None,
        }
    }

    async fn send_join(&self, host: &str, request: JoinRequest) -> Result<JoinResponse, Status> {
        let clock = self.worker.shared.clock.clone();
        let clock = TlsClock::new(move || clock.now());
        let roots = self.worker.shared.server_ca(self.worker.datacenter).unwrap_or_default();
        let roots = ServerRoots::from_pem(&roots).map_err(|error| Status::unavailable(error.to_string()))?;
        let dialer = ClientDialer::new(Arc::new(SimulatedNetwork), roots, &clock, Alpn::Http2);

        let address = format!("{host}:{GRPC_PORT}");
        let dial = move || {
            let dialer = dialer.clone();
            let address = address.clone();
            async move { dialer.dial(&address).await }.boxed()
        };

        Ok(ClusterClient::new(channel(dial).await?).join(request).await?.into_inner())
    }
}

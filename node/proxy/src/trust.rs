//! Watches the agent's trust bundles and revocations. The stream is separate from that of the proxy's own certificate,
//! so a revocation arrives even while no certificate can be issued. While the agent is unreachable, the last update
//! stays in effect.

use std::collections::BTreeMap;

use bytes::Bytes;
use carrack_authority::{
    id::{KeyId, Serial},
    key::Der,
    spiffe::{SpiffeUri, TrustDomain},
};
use carrack_base::{grpc_client::failure_reason, log};
use carrack_proto::socket::{Trust, WatchTrustRequest, connections_client::ConnectionsClient};
use tokio::{sync::watch, time::sleep};
use tonic::Status;

use crate::{
    agent::{AgentClient, RETRY_DELAY, certificates},
    tls::mesh::TrustUpdate,
};

/// Size limit of an update. The maximum number of revocations in a datacenter takes 4.4 MB.
const UPDATE_BYTES_MAX: usize = 32 << 20;

/// Applies trust updates until the future is dropped. Sets `has_trust` after the first update.
pub(super) async fn watch(agent: &AgentClient, has_trust: watch::Sender<bool>) {
    let mut logged = None;
    loop {
        let mut apply = |update| {
            agent.mesh().update_trust(update);
            has_trust.send_replace(true);
            logged = None;
        };
        let reason = match watch_once(agent, &mut apply).await {
            Ok(()) => "the agent closed the stream".to_owned(),
            Err(status) => failure_reason(&status),
        };

        if logged.as_ref() != Some(&reason) {
            log::warn!(reason, "cannot receive trust bundles and revocations from the agent; retrying");
            logged = Some(reason);
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn watch_once(agent: &AgentClient, apply: &mut (impl FnMut(TrustUpdate) + Send)) -> Result<(), Status> {
    let channel = agent.socket().connect().await?;
    let mut client = ConnectionsClient::new(channel).max_decoding_message_size(UPDATE_BYTES_MAX);
    let mut updates = client.watch_trust(WatchTrustRequest {}).await?.into_inner();

    while let Some(Trust { bundles, revoked_serials, revoked_issuers, revoked_keys }) = updates.message().await? {
        apply(TrustUpdate {
            bundles: parse_bundles(&bundles)?,
            revoked_serials: revoked_serials
                .iter()
                .map(|bytes| parse_id(bytes).map(Serial))
                .collect::<Result<_, _>>()?,
            revoked_keys: revoked_keys.iter().map(|bytes| parse_id(bytes).map(KeyId)).collect::<Result<_, _>>()?,
            revoked_issuers: revoked_issuers
                .iter()
                .map(|bytes| parse_id(bytes).map(KeyId))
                .collect::<Result<_, _>>()?,
        });
    }
    Ok(())
}

fn parse_bundles(bundles: &BTreeMap<String, Bytes>) -> Result<BTreeMap<TrustDomain, Vec<Der>>, Status> {
    let parse = |(id, roots): (&String, &Bytes)| {
        let id = id.parse::<SpiffeUri>().map_err(|error| Status::internal(error.to_string()))?;
        // A federation partner's malformed bundle must not block the other bundles and the revocations.
        let roots = certificates(roots).unwrap_or_else(|status| {
            log::warn!(%id, reason = status.message(), "cannot parse a trust bundle; its trust domain is not trusted");
            Vec::new()
        });
        Ok((id.trust_domain().clone(), roots))
    };
    bundles.iter().map(parse).collect()
}

fn parse_id<const BYTES: usize>(bytes: &[u8]) -> Result<[u8; BYTES], Status> {
    let invalid = |_| {
        Status::internal(format!("an ID in the agent's revocation list has {} bytes instead of {BYTES}", bytes.len()))
    };
    bytes.try_into().map_err(invalid)
}

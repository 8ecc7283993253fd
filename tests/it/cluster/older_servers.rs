//! A server with this release serves no client while another server keeps the datacenter below the oldest feature level.

use std::time::Duration;

use carrack_authority::{id::FeatureLevel, spiffe::Name};
use carrack_base::tls::client::ServerRoots;
use carrack_proto::server::{JoinRequest, cluster_client::ClusterClient};
use carrack_server::enroll::{join_token::create_join_token, one_time_token::TOKEN_TTL_DEFAULT};
use carrack_startup::StartMode;
use carrack_tests::{
    grpc::channel_to,
    http::Http,
    in_process::{Datacenter, until},
};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

async fn wait_for_refusal(http: &Http, reason: &str) {
    loop {
        let response = http.send_async("GET", "/v1/connect/ca/roots", None).await;
        if response.is_ok_and(|response| response.status == 503 && response.body.contains(reason)) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_joins_an_older_one_exits_and_then_waits_for_its_upgrade() -> anyhow::Result<()> {
    let mut datacenter = Datacenter::form_at(FeatureLevel(FeatureLevel::OLDEST.0 - 1)).await?;
    // The harness keeps a server running after a fatal error.
    datacenter.add("b").await?;
    let [older, newer] = &mut datacenter.nodes[..] else { anyhow::bail!("the datacenter does not have two servers") };

    until("the joined server exits", || newer.fatal_error.get().is_some()).await?;
    let reason = newer.fatal_error.get().cloned().unwrap_or_default();
    assert!(reason.contains("at feature level 5, but needs level 6: start it again"), "{reason}");

    let http = newer.client();
    let context = newer.running().context().clone();
    assert!(context.catch_up(Instant::now() + TIMEOUT).await.is_err());

    let grpc_address = context.cluster.peer_discovery.addresses.grpc.clone();
    let (token, _) = create_join_token(&context, Name::parse("node name", "c")?, TOKEN_TTL_DEFAULT, None, None).await?;
    drop(context);
    newer.stop().await;

    let upgrade_older = async {
        timeout(TIMEOUT, wait_for_refusal(&http, "start this release on a.")).await?;

        let mut grpc = ClusterClient::new(channel_to(&grpc_address, ServerRoots::Pinned(token.pin)).await?);
        let refusal = grpc.join(JoinRequest::default()).await.err();
        assert!(refusal.as_ref().is_some_and(|status| status.code() == Code::Unavailable), "{refusal:?}");
        assert_eq!(older.fatal_error.get(), None);

        older.stop().await;
        older.supports = FeatureLevel::SUPPORTED;
        older.start(StartMode::Restart).await
    };
    tokio::try_join!(newer.start(StartMode::Restart), upgrade_older)?;

    datacenter.wait_until_all_issue().await?;
    for node in &datacenter.nodes {
        assert_eq!(node.running().context().replica.state().state.cluster().feature_level(), FeatureLevel::OLDEST);
    }
    Ok(())
}

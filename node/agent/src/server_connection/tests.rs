//! Tests of the checks that a server must pass before the agent follows it.

use std::time::Duration;

use carrack_proto::agent::{FollowResponse, follow_response::Update};
use futures::{Stream, StreamExt, stream};
use tokio::time::sleep;

use super::{
    session::{catalog_revision, wait_until_caught_up},
    *,
};

/// A server that reports its revision every three seconds.
fn heartbeats(revisions: &[u64]) -> impl Stream<Item = Result<FollowResponse, Status>> + Unpin {
    let all = revisions.iter().copied().enumerate();
    Box::pin(stream::iter(all).then(|(index, revision)| async move {
        if index > 0 {
            sleep(Duration::from_secs(3)).await;
        }
        Ok(FollowResponse {
            number: 0,
            revision,
            update: Some(Update::Alive(carrack_proto::agent::Heartbeat::default())),
        })
    }))
}

async fn wait(revisions: &[u64]) -> Result<FollowResponse, StreamEnd> {
    wait_until_caught_up(&mut heartbeats(revisions), Revision(10), "a:8503").await
}

#[tokio::test(start_paused = true)]
async fn agent_waits_until_the_server_reaches_the_known_revision() {
    let started_at = Instant::now();
    assert!(wait(&[10]).await.is_ok() && wait(&[12]).await.is_ok());
    assert!(started_at.elapsed() < Duration::from_millis(1), "an up-to-date server needs no wait");

    assert!(wait(&[4, 9, 11]).await.is_ok(), "the server caught up");
    assert!(
        matches!(wait(&[4, 5, 6, 7, 8, 9, 10]).await, Err(StreamEnd::Behind(Revision(7)))),
        "the server is too slow"
    );
    assert!(
        matches!(wait(&[4]).await, Err(StreamEnd::Failed(status)) if status.code() == Code::Unavailable),
        "the stream closed"
    );
}

#[test]
fn a_datacenter_that_is_too_old_is_refused_with_the_remedy() {
    let mut heartbeat = carrack_proto::agent::Heartbeat { server_time: None, catalog_revision: None };
    let refusal = catalog_revision(&heartbeat, Revision(1)).unwrap_err();
    assert!(refusal.message().contains("`carrack upgrade finish`"), "{refusal}");

    heartbeat.catalog_revision = Some(0);
    assert!(catalog_revision(&heartbeat, Revision(1)).is_ok(), "a node without instances has the revision zero");
}

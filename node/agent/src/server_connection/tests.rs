//! Tests of the check that a server has caught up before the agent follows it.

use std::time::Duration;

use carrack_proto::agent::{FollowResponse, follow_response::Update};
use futures::{Stream, StreamExt, stream};
use tokio::time::sleep;

use super::{session::wait_until_caught_up, *};

/// A server that says every three seconds how far it is.
fn telling(revisions: &[u64]) -> impl Stream<Item = Result<FollowResponse, Status>> + Unpin {
    let all = revisions.iter().copied().enumerate();
    Box::pin(stream::iter(all).then(|(place, revision)| async move {
        if place > 0 {
            sleep(Duration::from_secs(3)).await;
        }
        Ok(FollowResponse {
            number: 0,
            revision,
            update: Some(Update::Alive(carrack_proto::agent::Heartbeat::default())),
        })
    }))
}

async fn wait(revisions: &[u64]) -> Result<(), StreamEnd> {
    wait_until_caught_up(&mut telling(revisions), Revision(10), "a:8503").await
}

#[tokio::test(start_paused = true)]
async fn a_server_is_followed_when_it_is_as_far_as_what_others_have_told() {
    let began = Instant::now();
    assert!(wait(&[10]).await.is_ok() && wait(&[12]).await.is_ok());
    assert!(began.elapsed() < Duration::from_millis(1), "at once");
    assert!(wait(&[4, 9, 11]).await.is_ok(), "it has caught up");
    assert!(matches!(wait(&[4, 5, 6, 7, 8, 9, 10]).await, Err(StreamEnd::Behind(Revision(7)))), "it takes too long");
    assert!(
        matches!(wait(&[4]).await, Err(StreamEnd::Failed(status)) if status.code() == Code::Unavailable),
        "it has ended"
    );
}

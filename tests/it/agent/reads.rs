//! On its stream, an agent can read only the intentions of services whose tokens it holds.

use std::{fs, time::Duration};

use carrack_authority::id::FeatureLevel;
use carrack_base::tls::client::ServerRoots;
use carrack_proto::agent::{
    FollowRequest, FollowResponse, Subscribe, agents_client::AgentsClient, follow_request::Payload,
    follow_response::Update, subscribe::What,
};
use carrack_tests::{
    cluster::Cluster,
    grpc::{connect_agent, follow_request, join_agent},
    http::runtime,
    tokens,
};
use serde_json::{Value, json};
use tokio::{sync::mpsc, task::block_in_place, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use uuid::Uuid;

/// Maximum time to wait for a message from the server.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the next update for the subscription with this number.
async fn next_update(stream: &mut Streaming<FollowResponse>, number: u32) -> Update {
    loop {
        let next = timeout(MESSAGE_TIMEOUT, stream.message()).await.expect("timed out waiting for a stream message");
        let next = next.expect("the agent's stream failed").expect("the server closed the agent's stream");
        if next.number == number {
            return next.update.expect("the stream message has no payload");
        }
    }
}

#[test]
fn an_agent_reads_only_the_intentions_of_its_own_services() {
    let cluster = Cluster::form(1);
    let server = cluster.any();
    let client = server.client().with_token(&cluster.token);
    let put = |path: &str, body: Value| -> Value {
        let response = client.send("PUT", path, Some(&body)).expect("the HTTP request failed");
        assert_eq!(response.status, 200, "{path}: {}", response.body);
        response.json()
    };

    for destination in ["web", "payments"] {
        let path = format!("/v1/connect/intentions/exact?source=api&destination={destination}");
        put(&path, json!({ "Action": "allow" }));
    }
    put("/v1/acl/policy", json!({ "Name": "web", "Rules": r#"service "web" { policy = "write" }"# }));
    let token = put("/v1/acl/token", json!({ "Policies": [{ "Name": "web" }] }));
    let secret: Uuid = tokens::secret(&token).parse().expect("the token's secret is not a UUID");

    let agent_token = put("/v1/carrack/agent-token", json!({ "NodeName": "host" }));
    let agent_token = agent_token["Token"]
        .as_str()
        .expect("the response has no agent token")
        .parse()
        .expect("failed to parse the agent token");
    let roots =
        fs::read_to_string(server.data_directory().join("server-ca.pem")).expect("failed to read server-ca.pem");
    let roots = ServerRoots::from_pem(&roots).expect("failed to parse server-ca.pem");
    let address = server.grpc.to_string();

    runtime().block_on(async {
        let credential = join_agent(&address, &agent_token).await.expect("the agent failed to join");
        let channel = connect_agent(&address, roots, &credential).await.expect("the agent failed to connect");
        let (sender, receiver) = mpsc::channel(8);
        let request = follow_request(FeatureLevel::OLDEST, ReceiverStream::new(receiver));
        let mut stream = AgentsClient::new(channel).follow(request).await.expect("failed to open the stream");
        let stream = stream.get_mut();

        let subscribe = async |number: u32, what: What| {
            let payload = Some(Payload::Subscribe(Subscribe { number, what: Some(what), by: 0 }));
            sender.send(FollowRequest { payload }).await.expect("failed to send on the agent's stream");
        };
        let destination = |name: &str| What::Destination(name.to_owned());

        subscribe(1, destination("web")).await;
        assert!(
            matches!(next_update(stream, 1).await, Update::Unavailable(_)),
            "expected no intentions without a token subscription"
        );

        subscribe(2, What::Token(secret.as_bytes().to_vec().into())).await;
        assert!(matches!(next_update(stream, 2).await, Update::Permissions(_)));
        subscribe(3, destination("web")).await;
        assert!(matches!(next_update(stream, 3).await, Update::Intentions(known) if known.intentions.len() == 1));

        subscribe(4, destination("payments")).await;
        assert!(
            matches!(next_update(stream, 4).await, Update::Unavailable(reason) if reason.contains("none of the ACL tokens"))
        );

        // The server looks up an unknown token at the leader. The second request races with that lookup.
        for number in (10..50).step_by(2) {
            subscribe(number, What::Token(vec![7; 16].into())).await;
            subscribe(number + 1, destination("payments")).await;

            let update = next_update(stream, number + 1).await;
            assert!(matches!(update, Update::Unavailable(_)), "a pending lookup granted access: {update:?}");
        }

        // Deleting the ACL token cancels the agent's subscriptions that the token authorized.
        let accessor = token["AccessorID"].as_str().expect("the token has no AccessorID");
        let delete = || client.send("DELETE", &format!("/v1/acl/token/{accessor}"), None);
        let deleted = block_in_place(delete).expect("the HTTP request failed");
        assert_eq!(deleted.status, 200, "{}", deleted.body);
        assert!(
            matches!(next_update(stream, 3).await, Update::Unavailable(reason) if reason.contains("none of the ACL tokens"))
        );
    });
}

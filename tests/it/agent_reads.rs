//! What an agent may read on its stream: the intentions of the services whose tokens it holds, and of no others.

use std::{fs, time::Duration};

use carrack_base::tls::client::ServerRoots;
use carrack_proto::agent::{
    FollowRequest, FollowResponse, Subscribe, agents_client::AgentsClient, follow_request::Ask, follow_response::Told,
    subscribe::What,
};
use carrack_tests::{
    cluster::Cluster,
    grpc::{connect_agent, join_agent},
    http::runtime,
};
use serde_json::{Value, json};
use tokio::{sync::mpsc, task::block_in_place, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use uuid::Uuid;

/// No answer takes longer.
const PATIENCE: Duration = Duration::from_secs(20);

/// What is told next under this number.
async fn told(stream: &mut Streaming<FollowResponse>, number: u32) -> Told {
    loop {
        let next = timeout(PATIENCE, stream.message()).await.expect("the server says something in time");
        let next = next.expect("the stream goes on").expect("the server does not end it");
        if next.number == number {
            return next.told.expect("it says what");
        }
    }
}

#[test]
fn an_agent_reads_the_intentions_of_its_own_services_alone() {
    let cluster = Cluster::form(1);
    let server = cluster.any();
    let client = server.client().with_token(&cluster.token);
    let put = |path: &str, body: Value| -> Value {
        let answer = client.send("PUT", path, Some(&body)).expect("an answer comes");
        assert_eq!(answer.status, 200, "{path}: {}", answer.body);
        answer.json()
    };
    for destination in ["web", "payments"] {
        let path = format!("/v1/connect/intentions/exact?source=api&destination={destination}");
        put(&path, json!({ "Action": "allow" }));
    }
    put("/v1/acl/policy", json!({ "Name": "web", "Rules": r#"service "web" { policy = "write" }"# }));
    let token = put("/v1/acl/token", json!({ "Policies": [{ "Name": "web" }] }));
    let secret: Uuid = token["SecretID"].as_str().expect("a token has a secret").parse().expect("it is a UUID");
    let joins = put("/v1/carrack/agent-token", json!({ "NodeName": "host" }));
    let joins = joins["Token"].as_str().expect("it has a text").parse().expect("it is an agent token");
    let roots = fs::read_to_string(server.data_directory().join("server-ca.pem")).expect("the server writes it");
    let roots = ServerRoots::from_pem(&roots).expect("it is a bundle");
    let address = server.grpc.to_string();

    runtime().block_on(async {
        let shown = join_agent(&address, &joins).await.expect("the agent joins");
        let channel = connect_agent(&address, roots, &shown).await.expect("it connects");
        let (asks, asked) = mpsc::channel(8);
        let mut stream = AgentsClient::new(channel).follow(ReceiverStream::new(asked)).await.expect("it follows");
        let stream = stream.get_mut();
        let ask = async |number: u32, what: What| {
            let ask = Some(Ask::Subscribe(Subscribe { number, what: Some(what), by: 0 }));
            asks.send(FollowRequest { ask }).await.expect("the stream is open");
        };
        let of = |name: &str| What::Destination(name.to_owned());

        ask(1, of("web")).await;
        assert!(matches!(told(stream, 1).await, Told::Unavailable(_)), "it follows no token yet");
        ask(2, What::Token(secret.as_bytes().to_vec().into())).await;
        assert!(matches!(told(stream, 2).await, Told::Rights(_)));
        ask(3, of("web")).await;
        assert!(matches!(told(stream, 3).await, Told::Intentions(known) if known.intentions.len() == 1));
        ask(4, of("payments")).await;
        assert!(matches!(told(stream, 4).await, Told::Unavailable(why) if why.contains("none of the ACL tokens")));

        // With the token ends what it could read.
        let accessor = token["AccessorID"].as_str().expect("a token has a public id");
        let delete = || client.send("DELETE", &format!("/v1/acl/token/{accessor}"), None);
        let deleted = block_in_place(delete).expect("an answer comes");
        assert_eq!(deleted.status, 200, "{}", deleted.body);
        assert!(matches!(told(stream, 3).await, Told::Unavailable(why) if why.contains("none of the ACL tokens")));
    });
}

//! A server refuses the agents that are older than the previous release, and reports them.

use carrack_agent::enroll::agent_token::AgentTokenText;
use carrack_authority::id::FeatureLevel;
use carrack_base::tls::client::ServerRoots;
use carrack_proto::agent::{
    FollowRequest, Heartbeat, Nothing, Subscribe, agents_client::AgentsClient, follow_request::Payload,
    follow_response::Update, subscribe::What,
};
use carrack_tests::{
    cluster::Cluster,
    grpc::{connect_agent, follow_request, join_agent},
    http::runtime,
    status::{problem_messages, wait_for_problem, wait_until_resolved},
};
use futures::{StreamExt, stream};
use tonic::{Code, transport::Channel};

const PROBLEM: &str = "peer_too_old";
const TOO_OLD: FeatureLevel = FeatureLevel(FeatureLevel::OLDEST.0 - 1);

fn join(cluster: &Cluster, node: &str) -> AgentsClient<Channel> {
    let token: AgentTokenText = cluster.agent_token(node).parse().expect("the agent token is invalid");
    let address = cluster.any().grpc.to_string();

    let credential = runtime().block_on(join_agent(&address, &token)).expect("the agent failed to join");
    let channel = runtime().block_on(connect_agent(&address, ServerRoots::Pinned(token.pin), &credential));
    AgentsClient::new(channel.expect("the agent failed to connect"))
}

#[test]
fn an_old_agent_is_refused_and_reported_until_it_is_upgraded() {
    let cluster = Cluster::builder(1).form();
    let mut agent = join(&cluster, "host-1");
    assert_eq!(problem_messages(&cluster, PROBLEM), "", "the level of a new agent is unknown");

    let refusal = runtime().block_on(agent.follow(follow_request(TOO_OLD, stream::pending())));
    let refusal = refusal.expect_err("the stream was opened");
    assert_eq!(refusal.code(), Code::FailedPrecondition);
    for phrase in [format!("level {TOO_OLD}"), format!("level {}", FeatureLevel::OLDEST), "upgrade".into()] {
        assert!(refusal.message().contains(&phrase), "{refusal}");
    }
    wait_for_problem(&cluster, PROBLEM, "host-1");

    let upgraded = runtime().block_on(agent.follow(follow_request(FeatureLevel::OLDEST, stream::pending())));
    let _stream = upgraded.expect("the upgraded agent was refused");
    wait_until_resolved(&cluster, PROBLEM);
}

#[test]
fn an_agent_without_a_level_is_refused_and_reported_until_it_is_removed() {
    let cluster = Cluster::builder(1).form();
    let mut agent = join(&cluster, "host-1");

    let refusal = runtime().block_on(agent.follow(stream::pending::<FollowRequest>()));
    assert_eq!(refusal.expect_err("the stream was opened").code(), Code::FailedPrecondition);
    wait_for_problem(&cluster, PROBLEM, "host-1");

    cluster.carrack(&["agent", "remove", "host-1"]).expect_output();
    wait_until_resolved(&cluster, PROBLEM);
}

#[test]
fn an_agent_of_the_previous_release_receives_the_revoked_leaves_in_the_format_that_it_requests() {
    let cluster = Cluster::builder(1).form();
    let mut agent = join(&cluster, "host-1");

    for wants_deltas in [true, false] {
        let subscribe = Payload::Subscribe(Subscribe { number: 1, what: Some(What::Revoked(Nothing {})), by: 0 });
        let payloads = wants_deltas.then_some(Payload::WantsDeltas(Nothing {})).into_iter().chain([subscribe]);
        let messages = stream::iter(payloads).map(|payload| FollowRequest { payload: Some(payload) });
        let request = follow_request(FeatureLevel::OLDEST, messages.chain(stream::pending()));
        let mut responses = runtime().block_on(agent.follow(request)).expect("the stream was refused").into_inner();

        let mut has_heartbeat = false;
        let mut has_list = false;
        while !(has_heartbeat && has_list) {
            let response = runtime().block_on(responses.message()).expect("the stream failed");
            match response.and_then(|response| response.update) {
                Some(Update::Alive(Heartbeat { server_time: Some(_), catalog_revision: Some(_) })) => {
                    has_heartbeat = true;
                }
                Some(Update::List(_)) if wants_deltas => has_list = true,
                Some(Update::Revoked(_)) if !wants_deltas => has_list = true,
                other => panic!("unexpected update: {other:?}"),
            }
        }
    }
}

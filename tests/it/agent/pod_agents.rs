//! The admission of pod agents, and the restrictions on their keys.

use carrack_agent::enroll::agent_token::AgentTokenText;
use carrack_authority::id::FeatureLevel;
use carrack_base::tls::client::ServerRoots;
use carrack_proto::agent::{
    Caller, FollowRequest, InstancePage, PodCaller, Seen, Traffic, agents_client::AgentsClient, follow_request::Payload,
};
use carrack_tests::{
    cluster::Cluster,
    grpc::{connect_agent, follow_request, join_agent},
    http::{HttpResponse, runtime},
    kubernetes::Kubernetes,
    status::wait_for_problem,
};
use futures::{Stream, StreamExt, stream};
use serde_json::{Value, json};
use tonic::{Code, Request, transport::Channel};

type AgentClient = AgentsClient<Channel>;

struct Setup {
    cluster: Cluster,
    kubernetes: Kubernetes,
}

impl Setup {
    fn new() -> Self {
        let (kubernetes, reviewer) = Kubernetes::with_reviewer();
        let config = json!({
            "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer,
        });
        let setup = Self { cluster: Cluster::builder(1).flags(&["--inject-namespace=shop"]).form(), kubernetes };

        for method in ["kubernetes", "other"] {
            setup.put("/v1/acl/auth-method", &json!({ "Name": method, "Type": "kubernetes", "Config": config }));
        }
        setup
    }

    fn put(&self, path: &str, body: &Value) {
        let client = self.cluster.client();
        let response = client.send("PUT", path, Some(body)).expect("the server did not respond");
        assert_eq!(response.status, 200, "{}", response.body);
    }

    fn bind(&self, method: &str, kind: &str, name: &str) {
        self.put("/v1/acl/binding-rule", &json!({ "AuthMethod": method, "BindType": kind, "BindName": name }));
    }

    fn log_in(&self, method: &str, namespace: &str) -> HttpResponse {
        self.kubernetes.create_account(namespace, "web");
        let body = json!({ "AuthMethod": method, "BearerToken": self.kubernetes.token(namespace, "web", &[]) });

        let response = self.cluster.any().client().send("POST", "/v1/carrack/pod-agent-login", Some(&body));
        response.expect("the server did not respond")
    }

    #[track_caller]
    fn expect_refusal(&self, method: &str, namespace: &str, reason: &str) {
        let response = self.log_in(method, namespace);
        assert!(response.status == 403 && response.body.contains(reason), "{} {}", response.status, response.body);
    }

    fn join(&self, token: &str) -> AgentClient {
        let token: AgentTokenText = token.parse().expect("the agent token is invalid");
        let address = self.cluster.any().grpc.to_string();

        let credential = runtime().block_on(join_agent(&address, &token)).expect("the agent failed to join");
        let channel = runtime().block_on(connect_agent(&address, ServerRoots::Pinned(token.pin), &credential));
        AgentsClient::new(channel.expect("the agent failed to connect"))
    }
}

/// Returns a request stream that stays open after `payloads`.
fn requests(payloads: Vec<Payload>) -> Request<impl Stream<Item = FollowRequest>> {
    let messages = stream::iter(payloads).map(|payload| FollowRequest { payload: Some(payload) });
    follow_request(FeatureLevel::SUPPORTED, messages.chain(stream::pending()))
}

#[test]
fn a_pod_agent_is_admitted_only_by_the_rules_and_cannot_act_for_others() {
    let setup = Setup::new();
    setup.expect_refusal("kubernetes", "shop", "no binding rule");
    setup.bind("kubernetes", "node", "${pod.name}");
    setup.expect_refusal("kubernetes", "shop", "no service identity");

    for method in ["kubernetes", "other", "unix"] {
        setup.bind(method, "service", "web");
    }
    setup.expect_refusal("other", "shop", "inject.auth_method");
    setup.expect_refusal("kubernetes", "bank", "inject.namespaces");

    let mut pod = setup.join(setup.log_in("kubernetes", "shop").json()["Token"].as_str().unwrap());
    let mut host = setup.join(&setup.cluster.agent_token("host"));
    assert!(setup.cluster.carrack(&["agent", "list"]).expect_output().contains("shop/web-1"));

    runtime().block_on(assert_only_host_logs_in_callers(&mut pod, &mut host));
    assert_foreign_traffic_is_ignored(&setup, &mut pod, &mut host);
    assert_old_sidecar_is_refused(&setup, &mut pod);
    assert_status_names_pod(&setup, &mut pod);
    runtime().block_on(assert_shared_resources_are_limited(&mut pod));
}

async fn assert_only_host_logs_in_callers(pod: &mut AgentClient, host: &mut AgentClient) {
    let user = Caller { auth_method: "unix".into(), ..Caller::default() };
    let other_pod = PodCaller { auth_method: "kubernetes".into(), pod_uid: uuid::Uuid::nil().to_string() };
    host.log_in(user.clone()).await.expect("the host's agent was refused");

    for result in [pod.log_in(user).await, pod.log_in_pod(other_pod).await] {
        let refusal = result.expect_err("the pod's agent logged in a caller");
        assert_eq!(refusal.code(), Code::PermissionDenied);
        assert!(refusal.message().contains("the pod shop/web-1 may not log in"), "{refusal}");
    }
}

fn assert_foreign_traffic_is_ignored(setup: &Setup, pod: &mut AgentClient, host: &mut AgentClient) {
    for (agent, denied) in [(pod, 10), (host, 1)] {
        let source = "spiffe://example.org/ns/default/dc/dc1/svc/web".into();
        let flow = Seen { source, destination: "payments".into(), denied, ..Seen::default() };
        runtime()
            .block_on(agent.report(Traffic { seen: vec![flow], ..Traffic::default() }))
            .expect("the report was refused");
    }

    let client = setup.cluster.client();
    let activity = client.read("/v1/carrack/activity").expect("failed to read the activity");
    let denials = activity["DeniedConnections"].as_array().expect("the activity has no denials");
    assert_eq!(denials.iter().filter_map(Value::as_u64).sum::<u64>(), 1);
}

fn assert_old_sidecar_is_refused(setup: &Setup, pod: &mut AgentClient) {
    let request = follow_request(FeatureLevel(FeatureLevel::OLDEST.0 - 1), stream::pending());
    let refusal = runtime().block_on(pod.follow(request)).expect_err("the stream was opened");

    assert!(refusal.message().contains("replace"), "{refusal}");
    wait_for_problem(&setup.cluster, "peer_too_old", "");
}

fn assert_status_names_pod(setup: &Setup, pod: &mut AgentClient) {
    let report = requests(vec![Payload::HasFileProblems(true)]);
    let _stream = runtime().block_on(pod.follow(report)).expect("the stream was refused");

    wait_for_problem(&setup.cluster, "agent_files_failing", "runs in the pod shop/web-1");
}

async fn assert_shared_resources_are_limited(pod: &mut AgentClient) {
    let long_report = pod.report_instances(stream::iter([InstancePage::default()])).await;
    assert!(long_report.is_err_and(|refusal| refusal.message().contains("at most 8 instances")));

    let mut streams = Vec::new();
    for _ in 0..9 {
        streams.push(pod.follow(requests(Vec::new())).await);
    }
    assert!(streams.into_iter().any(|stream| stream.is_err_and(|refusal| refusal.code() == Code::ResourceExhausted)));
}

#[test]
fn the_injected_audience_is_accepted_only_from_enrolled_pods() {
    let setup = Setup::new();
    for method in ["kubernetes", "other"] {
        setup.bind(method, "service", "web");
    }
    setup.kubernetes.create_account("bank", "web");

    let status = |method: &str, namespace: &str, audiences: &[&str]| {
        let body = json!({ "AuthMethod": method, "BearerToken": setup.kubernetes.token(namespace, "web", audiences) });
        let response = setup.cluster.any().client().send("POST", "/v1/acl/login", Some(&body));
        response.expect("the server did not respond").status
    };

    assert_eq!(status("kubernetes", "shop", &["carrack"]), 200);
    assert_eq!(status("kubernetes", "shop", &[]), 200);
    assert_eq!(status("kubernetes", "bank", &[]), 200);

    assert_eq!(status("kubernetes", "shop", &["vault"]), 403);
    assert_eq!(status("kubernetes", "bank", &["carrack"]), 403);
    assert_eq!(status("other", "shop", &["carrack"]), 403);
}

//! The login of a running pod, when its service account is deleted and when the API server is down.

use std::{fs, net::SocketAddr};

use carrack_tests::{
    ports::free_address,
    proxy::{EchoClient, Proxy, start_echo_server},
    status, wait,
};
use rustix::process::Signal;

use super::{LEADER_TIMEOUT, Pod, Setup};

const REFUSED: &str = "pod_login_refused";

/// The pod `api`, whose upstream is the echo server in the pod `web`.
struct Mesh {
    setup: Setup,
    web: Pod,
    _api: Pod,
    upstream: SocketAddr,
}

impl Mesh {
    fn start() -> Self {
        let setup = Setup::new(1);
        setup.cluster.carrack(&["intention", "create", "--allow", "api", "web"]).expect_output();

        let listen = format!("--listen={}", free_address());
        let web = start_pod(&setup, "web", &[&listen, &format!("--to={}", start_echo_server()), "--register"]);
        let upstream = free_address();
        let api = start_pod(&setup, "api", &[&format!("--upstream=web={upstream}")]);

        let mesh = Self { setup, web, _api: api, upstream };
        mesh.wait_for_connection();
        mesh
    }

    fn connect(&self) -> Result<(), String> {
        EchoClient::connect(self.upstream)?.echo("hello")
    }

    #[track_caller]
    fn wait_for_connection(&self) {
        wait::until_within("a connection", LEADER_TIMEOUT, || {
            self.connect().map_err(|error| format!("{error}\n{}", self.web.agent.log()))
        });
    }

    #[track_caller]
    fn wait_for_rejection(&self) {
        wait::until("a rejected connection", || wait::holds(self.connect().is_err(), || "it was accepted".into()));
    }

    #[track_caller]
    fn wait_for_refusal_of(&self, pod: &str) {
        wait::until_within("the refusal", LEADER_TIMEOUT, || {
            let problem = status::problem_messages(&self.setup.cluster, REFUSED);
            wait::holds(problem.contains(&format!("shop/{pod}")), || problem)
        });
    }

    /// Replaces the token of `web`, as the kubelet does.
    fn write_token(&self, token: &str) {
        fs::write(self.web.directory.path().join("token"), token).expect("failed to write the token");
    }

    fn restart_agent(&mut self) {
        self.web.agent.kill();
        self.web.agent.start(None);
        self.web.agent.wait_until_ready();
    }
}

fn start_pod(setup: &Setup, account: &str, proxy_arguments: &[&str]) -> Pod {
    setup.kubernetes.create_pod(account, account, "n1").expect("failed to create the pod");
    let mut pod = setup.prepare_pod(account, &setup.request_token(account, account));
    pod.agent.start(None);
    pod.agent.wait_until_ready();

    pod.proxy = Some(Proxy::start(account, &pod.directory.path().join("socket"), proxy_arguments));
    pod
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_deleted_account_keeps_its_access_only_through_its_last_certificate() {
    let mesh = Mesh::start();
    let cluster = &mesh.setup.cluster;
    let certificates = || {
        let listed = cluster.carrack(&["leaf", "list", "--service=api", "--format=json"]).expect_output();
        listed.matches("/svc/api").count()
    };
    assert_eq!(certificates(), 1);

    mesh.setup.kubernetes.kubectl("delete serviceaccount api").unwrap();
    mesh.wait_for_refusal_of("api");
    mesh.connect().expect("the unexpired certificate was rejected");

    // A revocation makes an agent request a new certificate, as an approaching expiry does.
    let listed = cluster.carrack(&["leaf", "list", "--service=api", "--format=json"]).expect_output();
    let spiffe_id = listed.split('"').find(|text| text.ends_with("/svc/api")).expect("the certificate has no ID");
    cluster.carrack(&["leaf", "revoke", "--spiffe-id", spiffe_id]).expect_output();
    mesh.wait_for_rejection();
    assert_eq!(certificates(), 1);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_recreated_account_is_reported_until_the_pod_has_a_new_token() {
    let mesh = Mesh::start();
    let cluster = &mesh.setup.cluster;

    mesh.setup.kubernetes.kubectl("delete serviceaccount web").unwrap();
    mesh.setup.kubernetes.kubectl("create serviceaccount web").unwrap();
    mesh.wait_for_refusal_of("web");
    wait::until("a critical instance", || {
        let instances = cluster.carrack(&["service", "list", "web", "--format=json"]).output_or_reason()?;
        wait::holds(instances.contains("restart the pod"), || instances)
    });

    mesh.write_token(&mesh.setup.request_token("web", "web"));
    mesh.wait_for_connection();
    status::wait_until_resolved(cluster, REFUSED);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_restarted_agent_resumes_its_login_during_an_outage_only_with_the_pods_token() {
    let mut mesh = Mesh::start();
    let other_token = mesh.setup.request_token("web", "web");

    mesh.setup.kubernetes.server.signal(Signal::STOP).unwrap();
    mesh.restart_agent();
    mesh.wait_for_connection();

    // The agent's key is accepted, but the stored login was encrypted with another token.
    mesh.write_token(&other_token);
    mesh.restart_agent();
    wait::until_within("the failed resumption", LEADER_TIMEOUT, || {
        let log = mesh.web.agent.log();
        wait::holds(log.contains("cannot resume"), || log)
    });
    assert!(mesh.connect().is_err());

    mesh.setup.kubernetes.server.signal(Signal::CONT).unwrap();
    mesh.wait_for_connection();
}

//! Real sidecar agents and proxies for the pods of a real API server. The tests take the place of the kubelet.

mod logins;

use std::{fs, time::Duration};

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::Http,
    node_pods::{METHOD, PodCluster},
    ports::free_address,
    proxy::Proxy,
    wait,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

const SHORT_LIVED_PODS: usize = 1_000;
/// The number of pods that run at a time.
const BATCH_SIZE: usize = 20;
/// The leader reads 16 pods per second, and each request to a stopped API server must time out.
const LEADER_TIMEOUT: Duration = Duration::from_secs(300);

struct Setup {
    cluster: Cluster,
    kubernetes: PodCluster,
    operator: Http,
}

/// The processes of one pod. Dropping it kills the agent first, so that nothing is deregistered.
struct Pod {
    name: String,
    agent: Agent,
    proxy: Option<Proxy>,
    directory: TempDir,
}

impl Pod {
    fn start_proxy(&mut self) {
        self.agent.wait_until_ready();

        let listen = format!("--listen={}", free_address());
        let application = format!("--to={}", self.agent.http);
        let socket = self.directory.path().join("socket");
        self.proxy = Some(Proxy::start("web", &socket, &[&listen, &application, "--register", "--threads=1"]));
    }
}

impl Setup {
    fn new(servers: usize) -> Self {
        let method = format!("--inject-auth-method={METHOD}");
        let cluster = Cluster::builder(servers).flags(&["--inject-namespace=shop", &method]).form();
        let kubernetes = PodCluster::start(&cluster).expect("failed to start Kubernetes");

        for command in [
            "create serviceaccount default",
            "create role server-ca --verb=create,patch --resource=configmaps",
            "create rolebinding server-ca --role=server-ca --serviceaccount=shop:reviewer",
        ] {
            kubernetes.kubectl(command).expect("failed to prepare the namespace");
        }
        kubernetes.allow_watch().expect("failed to permit the watch");

        let setup = Self { operator: cluster.client(), cluster, kubernetes };
        setup.delete_binding_rule("node");
        setup
    }

    fn delete_binding_rule(&self, kind: &str) {
        let rules = self.list("/v1/acl/binding-rules");
        let id = rules.iter().find(|rule| rule["BindType"] == kind).and_then(|rule| rule["ID"].as_str());

        send(&self.operator, "DELETE", &format!("/v1/acl/binding-rule/{}", id.expect("the rule does not exist")), None);
    }

    fn list(&self, path: &str) -> Vec<Value> {
        let response = wait::until(path, || self.operator.read(path));
        serde_json::from_value(response).expect("the response is not a list")
    }

    /// Creates a pod, and returns a token that is bound to it.
    fn create_pod(&self, name: &str) -> String {
        self.kubernetes.create_pod(name, "web", "n1").expect("failed to create the pod");
        self.request_token(name, "web")
    }

    fn request_token(&self, pod: &str, account: &str) -> String {
        let bound_object = json!({ "apiVersion": "v1", "kind": "Pod", "name": pod });
        let request = json!({ "spec": { "audiences": ["carrack"], "boundObjectRef": bound_object } });

        let path = format!("/api/v1/namespaces/shop/serviceaccounts/{account}/token");
        let response = send(&self.kubernetes.administrator, "POST", &path, Some(&request));
        response["status"]["token"].as_str().expect("the response has no token").into()
    }

    fn delete_pod(&self, name: &str) {
        let path = format!("/api/v1/namespaces/shop/pods/{name}?gracePeriodSeconds=0");
        send(&self.kubernetes.administrator, "DELETE", &path, None);
    }

    fn prepare_pod(&self, name: &str, token: &str) -> Pod {
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let token_file = directory.path().join("token");
        fs::write(&token_file, token).expect("failed to write the token");

        let mut agent = Agent::new("agent", directory.path());
        agent.flags = vec![
            "--sidecar".into(),
            format!("--login={METHOD}"),
            format!("--bearer-token-file={}", token_file.display()),
            format!("--http-addr=http://{}", self.cluster.any().http),
            format!("--listen-socket={}", directory.path().join("socket").display()),
        ];
        Pod { name: name.into(), agent, proxy: None, directory }
    }

    /// Returns when each pod has an agent, a token, a certificate and an instance.
    fn start_pods(&self, names: impl IntoIterator<Item = String>) -> Vec<Pod> {
        let mut pods = Vec::from_iter(names.into_iter().map(|name| self.prepare_pod(&name, &self.create_pod(&name))));
        pods.iter_mut().for_each(|pod| pod.agent.start(None));
        pods.iter_mut().for_each(Pod::start_proxy);

        let agents = self.list("/v1/carrack/agents?consistent");
        for pod in &pods {
            let entry = agents.iter().find(|agent| agent["Pod"] == format!("shop/{}", pod.name));
            let node = &entry.expect("the pod's agent is not listed")["NodeName"];

            wait::until("the pod's instance", || {
                let is_registered = self.list("/v1/catalog/connect/web").iter().any(|entry| entry["Node"] == *node);
                wait::holds(is_registered, || pod.proxy.iter().map(Proxy::log).collect())
            });
        }
        pods
    }

    #[track_caller]
    fn expect_refusal(&self, token: &str, reason: &str) {
        let result = self.prepare_pod("refused", token).agent.run_until_exit(None);
        assert!(result.code != Some(0) && result.errors.contains(reason), "{result:?}");
    }

    /// Returns the sizes of the tables that a pod adds to. The issuance log keeps its records until they expire.
    fn table_sizes(&self) -> [(&'static str, usize); 5] {
        ["carrack/agents", "carrack/unused-tokens", "acl/tokens", "catalog/nodes", "catalog/connect/web"]
            .map(|table| (table, self.list(&format!("/v1/{table}?consistent")).len()))
    }

    #[track_caller]
    fn wait_for_table_sizes(&self, expected: &[(&str, usize)]) {
        wait::until_within("the tables to return to their earlier size", LEADER_TIMEOUT, || {
            let sizes = self.table_sizes();
            wait::holds(sizes == expected, || format!("{sizes:?} instead of {expected:?}"))
        });
    }

    #[track_caller]
    fn wait_for_problems(&self, what: &str, is_expected: impl Fn(&str) -> bool) {
        for server in &self.cluster.servers {
            wait::until_within(what, LEADER_TIMEOUT, || {
                let problems = server.status(&self.cluster.token)?["Problems"].to_string();
                wait::holds(is_expected(&problems), || problems)
            });
        }
    }

    #[track_caller]
    fn wait_until_green(&self) {
        self.wait_for_problems("a status without problems", |problems| problems == "[]");
    }
}

#[track_caller]
fn send(client: &Http, method: &str, path: &str, body: Option<&Value>) -> Value {
    let response = client.send(method, path, body).expect("the server did not respond");
    assert!(response.status < 300, "{method} {path}: {}", response.body);
    response.json()
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_sidecar_needs_an_existing_pod_in_a_listed_namespace_and_a_service_identity() {
    let setup = Setup::new(1);
    let before = setup.table_sizes();
    let kubectl = |command: &str| setup.kubernetes.server.kubectl(&Vec::from_iter(command.split(' '))).unwrap();

    setup.expect_refusal(&kubectl("create token web --namespace=shop"), "not bound to a pod");

    kubectl("create serviceaccount default");
    kubectl("run unlisted --image=none");
    let unlisted = kubectl("create token default --bound-object-kind=Pod --bound-object-name=unlisted");
    setup.expect_refusal(&unlisted, "inject.namespaces");

    let deleted = setup.create_pod("deleted");
    setup.delete_pod("deleted");
    wait::until("Kubernetes to reject the deleted pod's token", || {
        let body = json!({ "spec": { "token": deleted, "audiences": ["carrack"] } });
        let path = "/apis/authentication.k8s.io/v1/tokenreviews";
        let review = send(&setup.kubernetes.administrator, "POST", path, Some(&body));
        wait::holds(review["status"]["authenticated"] != true, || review["status"].to_string())
    });
    setup.expect_refusal(&deleted, "refuses this token");

    setup.delete_binding_rule("service");
    setup.expect_refusal(&setup.create_pod("without-rule"), "no binding rule");
    assert_eq!(setup.table_sizes(), before);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn an_api_outage_removes_nothing_and_ended_pods_are_removed_afterward() {
    let setup = Setup::new(1);
    let before = setup.table_sizes();
    let pods = setup.start_pods(["deleted", "finished", "replaced"].map(String::from));
    let with_pods = setup.table_sizes();
    setup.wait_until_green();

    setup.kubernetes.server.signal(Signal::STOP).unwrap();
    drop(pods);
    setup.wait_for_problems("a failed check of a pod", |problems| problems.contains("shop/deleted"));
    assert_eq!(setup.table_sizes(), with_pods);

    setup.kubernetes.server.signal(Signal::CONT).unwrap();
    setup.wait_until_green();
    assert_eq!(setup.table_sizes(), with_pods);

    let finish = r#"patch pod finished --subresource=status --patch={"status":{"phase":"Succeeded"}}"#;
    setup.kubernetes.kubectl(finish).unwrap();
    setup.delete_pod("deleted");
    setup.delete_pod("replaced");
    setup.create_pod("replaced");
    setup.wait_for_table_sizes(&before);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_missing_permission_removes_an_agent_only_if_its_namespace_was_deleted() {
    let setup = Setup::new(1);
    let before = setup.table_sizes();
    drop(setup.start_pods(["killed".into()]));
    let with_pod = setup.table_sizes();

    let forbid_pods = r#"patch clusterrole carrack-pod-reviewer --type=json -p=[{"op":"remove","path":"/rules/2"}]"#;
    setup.kubernetes.kubectl(forbid_pods).unwrap();
    setup.wait_for_problems("the missing permission", |problems| problems.contains("may not get pods"));
    assert_eq!(setup.table_sizes(), with_pod);

    // This API server has no namespace controller, which would delete the account with its namespace.
    setup.kubernetes.kubectl("delete serviceaccount default").unwrap();
    setup.wait_for_table_sizes(&before);
    setup.wait_until_green();
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_thousand_short_lived_pods_leave_nothing_behind_and_delay_no_rotation() {
    let setup = Setup::new(3);
    let survivors = setup.start_pods(["survivor".into()]);
    let before = setup.table_sizes();

    for batch in 0..SHORT_LIVED_PODS / BATCH_SIZE {
        let pods = setup.start_pods((0..BATCH_SIZE).map(|number| format!("web-{batch}-{number}")));

        for (number, mut pod) in pods.into_iter().enumerate() {
            // A stopped agent's pod stays in Kubernetes, so the leader cannot hide a failure to leave.
            if number % 2 == 0 {
                assert!(pod.agent.stop(), "{}", pod.agent.log());
            } else {
                pod.agent.kill();
                setup.delete_pod(&pod.name);
            }
        }
    }

    setup.wait_for_table_sizes(&before);
    setup.wait_until_green();
    let in_use = setup.operator.read("/v1/carrack/leaves?usage=in-use").unwrap().to_string();
    assert_eq!(in_use.matches("/svc/web").count(), survivors.len(), "{in_use}");

    setup.cluster.carrack(&["ca", "rotate"]).expect_output();
    wait::until_within("the rotation to complete without waiting for an agent", LEADER_TIMEOUT, || {
        let status = setup.cluster.carrack(&["ca", "status", "--format=json"]).expect_json();
        let is_complete = status["Rotation"].is_null() && !status["LastRotation"].is_null();
        wait::holds(is_complete && !status["OpenWaits"].to_string().contains("pod-"), || status.to_string())
    });
    setup.wait_until_green();
}

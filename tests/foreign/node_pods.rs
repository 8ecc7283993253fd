//! Callers in real cgroups get the identities of pods and systemd units from a real agent. A directory below the test's
//! own cgroup takes the place of the host's root cgroup. These tests need root.

use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use carrack_tests::{
    agent::Agent,
    binary,
    cluster::Cluster,
    node_pods::{METHOD, PodCluster},
    script, wait,
};
use serde_json::json;
use tempfile::TempDir;

/// The leader checks each node's pods every 15 seconds. After a restart, a rotation waits up to a minute for agents.
const LEADER_TIMEOUT: Duration = Duration::from_secs(120);
const AGENT_POD: &str = "00000000-0000-4000-8000-000000000000";
const CLASSES: [&str; 3] = ["", "burstable", "besteffort"];
const FETCH: &str = "echo $$ >\"$0/cgroup.procs\" && exec $3 curl --silent --no-buffer --max-time 60 --http2-prior-knowledge \
    --unix-socket \"$1\" --header content-type:application/grpc --header workload.spiffe.io:true --data-binary @\"$2\" \
    --dump-header /dev/stderr http://agent/SpiffeWorkloadAPI/FetchX509SVID";

struct Host {
    root: PathBuf,
    directory: TempDir,
}

impl Host {
    fn new() -> Self {
        let read = |path| fs::read_to_string(path).expect("failed to read /proc");
        let mounts = read("/proc/mounts");
        let own = read("/proc/self/cgroup");
        let mount = mounts.lines().find_map(|line| line.split_once(" cgroup2 ")?.0.split(' ').nth(1));
        let own = own.lines().find_map(|line| line.strip_prefix("0::/"));
        let (mount, own) = mount.zip(own).expect("cgroup2 is not mounted");

        let directory = TempDir::with_prefix("carrack").expect("failed to create a temporary directory");
        fs::write(directory.path().join("request"), [0; 5]).expect("failed to write a test file");
        let root = Path::new(mount).join(own).join(directory.path().file_name().expect("the directory has no name"));
        Self { root, directory }
    }

    fn cgroup(&self, path: &str) -> PathBuf {
        let path = self.root.join(path);
        fs::create_dir_all(&path).expect("cannot create a cgroup; this test needs root");
        path
    }

    /// Starts an agent in its own cgroup namespace, whose root is `cgroup`.
    fn start_agent(&self, token: &str, cgroup: &str, flag: &str) -> Agent {
        let directory = TempDir::new_in(self.directory.path()).expect("failed to create a temporary directory").keep();
        let program = directory.join("run");
        let procs = self.cgroup(cgroup).join("cgroup.procs");
        let carrack = binary::carrack().display();
        script::write(&program, &format!("echo $$ >'{}' && exec unshare --cgroup '{carrack}' \"$@\"", procs.display()));

        let mut agent = Agent::new("agent", &directory);
        agent.program = Some(program);
        agent.flags = vec![format!("--listen-socket={}", self.directory.path().join("socket").display()), flag.into()];
        agent.start(Some(token));
        agent.wait_until_ready();
        agent
    }

    fn start_node_agent(&self, token: &str, cgroup: &str) -> Agent {
        self.start_agent(token, cgroup, &format!("--socket-pod-auth-method={METHOD}"))
    }

    /// Returns the services that a process in `cgroup` gets, or the response headers with the error.
    fn fetch(&self, cgroup: &str) -> Result<String, String> {
        self.fetch_with(cgroup, "")
    }

    /// Like [`Self::fetch`], but starts the process through the command `launcher`.
    fn fetch_with(&self, cgroup: &str, launcher: &str) -> Result<String, String> {
        let mut command = Command::new("sh");
        command.args(["-c", FETCH]).arg(self.cgroup(cgroup));
        command.args(["socket", "request"].map(|name| self.directory.path().join(name))).arg(launcher);
        let mut curl = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("failed to start `sh`");

        let mut output = curl.stdout.take().expect("curl has no output");
        let mut header = [0; 5];
        let message = output.read_exact(&mut header).and_then(|()| {
            let [_, length @ ..] = header;
            let mut message = vec![0; u32::from_be_bytes(length) as usize];
            output.read_exact(&mut message).map(|()| String::from_utf8_lossy(&message).into_owned())
        });

        let headers = curl.kill().and_then(|()| curl.wait_with_output()).expect("failed to stop curl").stderr;
        let headers = String::from_utf8_lossy(&headers).replace("%20", " ");
        let message = message.map_err(|_| headers)?;
        Ok(Vec::from_iter(["api", "host", "web"].into_iter().filter(|name| message.contains(&format!("/svc/{name}"))))
            .join(","))
    }

    #[track_caller]
    fn expect_service(&self, cgroup: &str, service: &str) {
        assert_eq!(wait::until("an identity", || self.fetch(cgroup)), service, "{cgroup}");
    }

    #[track_caller]
    fn expect_refusal(&self, cgroup: &str, reason: &str) {
        wait::until(reason, || {
            let headers = self.fetch(cgroup).expect_err(cgroup);
            wait::holds(headers.contains("grpc-status: 7") && headers.contains(reason), || headers)
        });
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // The agents were dropped first, so the cgroups are empty.
        let removed = Command::new("find").arg(&self.root).args(["-type", "d", "-delete"]).status();
        assert!(std::thread::panicking() || removed.is_ok_and(|status| status.success()));
    }
}

fn container(driver: &str, class: &str, uid: &str) -> String {
    let id = "c".repeat(64);
    let escaped = uid.replace('-', "_");
    match (driver, class) {
        ("cgroupfs", _) => format!("kubepods/{class}/pod{uid}/{id}"),
        (_, "") => format!("kubepods.slice/kubepods-pod{escaped}.slice/cri-containerd-{id}.scope"),
        _ => format!("kubepods.slice/kubepods-{class}.slice/kubepods-{class}-pod{escaped}.slice/crio-{id}.scope"),
    }
}

fn burstable(uid: &str) -> String {
    container("systemd", "burstable", uid)
}

fn bind_unix(cluster: &Cluster, selector: &str, service: &str) {
    let rule = ["acl", "binding-rule", "create", "--method=unix", "--bind-type=service", "--bind-name", service];
    cluster.carrack(&[&rule[..], &["--selector", selector]].concat()).expect_output();
}

#[test]
#[ignore = "run by .ci/full slow"]
fn an_agent_identifies_only_the_running_pods_of_the_node_that_it_proved() {
    let host = Host::new();
    let mut cluster = Cluster::form(1);
    let kubernetes = PodCluster::start(&cluster).unwrap();
    bind_unix(&cluster, "unix.uid == 0", "host");
    let [web, api, foreign] = [("web", "web", "n1"), ("api", "api", "n1"), ("foreign", "web", "n2")]
        .map(|(name, account, node)| kubernetes.create_pod(name, account, node).unwrap());

    for driver in ["cgroupfs", "systemd"] {
        for own in CLASSES {
            let token = kubernetes.log_in_agent(&cluster, &format!("{driver}{own}"), "agent", "n1").unwrap();
            let _agent = host.start_node_agent(&token, &container(driver, own, AGENT_POD));
            for class in CLASSES {
                host.expect_service(&container(driver, class, &web), "web");
                host.expect_service(&container(driver, class, &api), "api");
            }
            host.expect_service("system.slice/cron.service", "host");
        }
    }

    let sidecar = kubernetes.log_in_agent(&cluster, "sidecar", "api", "n1").unwrap();
    for (token, reason) in [(cluster.agent_token("n1"), "has not proved"), (sidecar, "NodeAgentAccounts")] {
        let _agent = host.start_node_agent(&token, &burstable(AGENT_POD));
        host.expect_refusal(&burstable(&web), reason);
    }

    // The agent has the name of the other node.
    let token = kubernetes.log_in_agent(&cluster, "n2", "agent", "n1").unwrap();
    let _agent = host.start_node_agent(&token, &burstable(AGENT_POD));
    cluster.servers[0].stop();
    cluster.servers[0].start(carrack_tests::server::Start::Again);
    host.expect_service(&burstable(&web), "web");
    host.expect_refusal(&burstable(&foreign), "no pod with this UID is running on the agent's node n1");
    host.expect_service(&format!("{}/{}", burstable(&api), burstable(&web)), "api");
    host.expect_refusal(&format!("system.slice/forged.service/{}", burstable(&web)), "cannot identify");
    host.expect_service(&burstable(&kubernetes.create_pod("new", "web", "n1").unwrap()), "web");

    let containers = json!([{ "name": "main", "image": "none", "args": ["x".repeat(1_100_000)] }]);
    let spec = json!({ "nodeName": "n1", "serviceAccountName": "web", "containers": containers });
    let large_pod = json!({ "metadata": { "name": "large" }, "spec": spec });
    let created = kubernetes.administrator.send("POST", "/api/v1/namespaces/shop/pods", Some(&large_pod)).unwrap();
    host.expect_service(&burstable(created.json()["metadata"]["uid"].as_str().unwrap()), "web");

    let client = cluster.client();
    let rules = client.read("/v1/acl/binding-rules?authmethod=k8s").unwrap();
    for mut rule in rules.as_array().unwrap().clone() {
        rule["Selector"] = json!("pod.name != unbound");
        let path = format!("/v1/acl/binding-rule/{}", rule["ID"].as_str().unwrap());
        assert_eq!(client.send("PUT", &path, Some(&rule)).unwrap().status, 200);
    }
    host.expect_refusal(&burstable(&kubernetes.create_pod("unbound", "web", "n1").unwrap()), "pod.name=unbound");

    kubernetes.kubectl("delete pod web --force --grace-period=0").unwrap();
    wait::until_within("the deleted pod to be refused", LEADER_TIMEOUT, || {
        let result = host.fetch(&burstable(&web));
        wait::holds(result.as_ref().is_err_and(|headers| headers.contains("no pod with this UID")), || {
            format!("{result:?}")
        })
    });

    drop(kubernetes);
    wait::until_within("the failed check to be reported", LEADER_TIMEOUT, || {
        let status = client.read("/v1/carrack/status")?.to_string();
        wait::holds(status.contains("the pods on n1"), || status)
    });

    let certificates =
        || cluster.carrack(&["leaf", "list", "--service=api", "--format=json"]).expect_json().to_string();
    let before = certificates().matches("/svc/api").count();
    cluster.carrack(&["ca", "rotate"]).expect_output();
    wait::until_within("the pod's certificate to be renewed", LEADER_TIMEOUT, || {
        wait::holds(certificates().matches("/svc/api").count() > before, certificates)
    });
    host.expect_service(&burstable(&api), "api");
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_binding_rule_selects_a_system_unit_but_not_a_users_unit_of_the_same_name() {
    let host = Host::new();
    let cluster = Cluster::form(1);
    let _agent = host.start_agent(&cluster.agent_token("n1"), "", "--socket-systemd-units");
    for service in ["web", "api"] {
        bind_unix(&cluster, &format!("systemd.unit == \"{service}.service\""), service);
        host.expect_service(&format!("system.slice/{service}.service"), service);
    }

    host.expect_service("system.slice/api.service/system.slice/web.service", "api");
    host.expect_refusal("user.slice/user-0.slice/user@0.service/app.slice/web.service", "no binding rule");
    host.expect_refusal("system.slice/cron.service", "systemd.unit=cron.service");

    let test =
        cluster.carrack(&["acl", "binding-rule", "test", "--method=unix", "--attributes", "systemd.unit=web.service"]);
    assert!(test.expect_output().contains("web.service"));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn certificates_of_pods_outlive_a_leaving_agent_until_they_are_replaced_or_the_pod_ends() {
    let host = Host::new();
    let cluster = Cluster::form(1);
    let kubernetes = PodCluster::start(&cluster).unwrap();
    let [web, api] = ["web", "api"].map(|name| burstable(&kubernetes.create_pod(name, name, "n1").unwrap()));

    let client = cluster.client();
    let in_use = |text: &str| client.read("/v1/carrack/leaves?usage=in-use").unwrap().to_string().matches(text).count();
    let start_agent = |name: &str| {
        let token = kubernetes.log_in_agent(&cluster, name, "agent", "n1").unwrap();
        host.start_node_agent(&token, &burstable(AGENT_POD))
    };

    let mut first = start_agent("first");
    first.kill();
    first.flags.push("--leave-on-stop".into());
    first.start(None);
    host.expect_service(&web, "web");
    host.expect_service(&api, "api");

    assert!(first.stop());
    assert!(!client.read("/v1/acl/tokens").unwrap().to_string().contains("pod.uid"));
    assert_eq!(["agent first slot", "/svc/web", "/svc/api"].map(in_use), [2, 1, 1]);

    let _second = start_agent("second");
    host.expect_service(&web, "web");
    assert_eq!(["agent first slot", "/svc/web", "/svc/api"].map(in_use), [1, 1, 1]);

    // Only `web` still has a token.
    kubernetes.kubectl("delete pod web api --force --grace-period=0").unwrap();
    wait::until_within("the certificates to be released", LEADER_TIMEOUT, || {
        wait::holds(in_use("/svc/") == 0, String::new)
    });
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_container_gets_a_host_users_identity_only_if_its_cgroup_is_allowed() {
    const CONTAINER: &str = "lxc.payload.guest/system.slice/web.service";
    let host = Host::new();
    let cluster = Cluster::form(1);
    bind_unix(&cluster, "unix.uid == 0", "host");
    let fetch_isolated = |cgroup| host.fetch_with(cgroup, "unshare --pid --kill-child");

    for (node, flag) in [("n1", "--socket-pod-auth-method=k8s"), ("n2", "--socket-allowed-cgroup=/")] {
        let _agent = host.start_agent(&cluster.agent_token(node), "", flag);
        assert_eq!(wait::until("an identity", || fetch_isolated("system.slice/web.service")), "host");
        assert!(fetch_isolated(CONTAINER).unwrap_err().contains("its own PID namespace"));
    }

    let _agent = host.start_agent(&cluster.agent_token("n3"), "", "--socket-allowed-cgroup=/lxc.payload.guest");
    assert_eq!(wait::until("an identity", || fetch_isolated(CONTAINER)), "host");
    host.expect_refusal("system.slice/web.service", "is not covered");
}

//! Runs cert-manager's controller, a real API server, and three carrack servers behind a load balancer.

use std::{
    env, fs,
    net::SocketAddr,
    path::{self, PathBuf},
    process::Command,
};

use carrack_tests::{
    apiserver::{self, RealApiServer},
    binary,
    cluster::Cluster,
    ports::free_address,
    processes::ServerProcesses,
    program, wait,
};
use serde_json::json;

use crate::{isolation, peers::required_program};

/// The variable that names the file or directory with cert-manager's CRDs.
const CRDS: &str = "CERT_MANAGER_CRDS";
const RESOURCES: &str = include_str!("resources.yaml");
const ADMISSION_POLICY_FLAGS: [&str; 2] =
    ["--feature-gates=MutatingAdmissionPolicy=true", "--runtime-config=admissionregistration.k8s.io/v1beta1=true"];

/// The files that the test needs from outside the checkout.
pub(super) struct Prerequisites {
    controller: PathBuf,
    crds: PathBuf,
    haproxy: PathBuf,
    kubectl: PathBuf,
}

impl Prerequisites {
    /// Also installs Kubernetes, which needs the network.
    pub(super) fn find() -> Self {
        let controller = required_program("cert-manager-controller");
        let haproxy = program::on_path("haproxy").expect("HAProxy is missing (Debian: apt install haproxy)");
        let crds = env::var_os(CRDS).and_then(|crds| path::absolute(crds).ok()).filter(|crds| crds.exists());
        let crds =
            crds.unwrap_or_else(|| panic!("set {CRDS} to the absolute path of cert-manager's CRD file or directory"));

        program::find("etcd", apiserver::ETCD).expect("failed to install etcd");
        program::find("kube-apiserver", apiserver::SERVER).expect("failed to install the API server");
        let kubectl = program::find("kubectl", apiserver::CLIENT).expect("failed to install kubectl");

        Self { controller, crds, haproxy, kubectl }
    }
}

pub(super) struct Deployment {
    processes: ServerProcesses,
    prerequisites: Prerequisites,
    pub(super) kubernetes: RealApiServer,
    pub(super) cluster: Cluster,
    pub(super) load_balancer: SocketAddr,
}

impl Deployment {
    pub(super) fn start(prerequisites: Prerequisites) -> Self {
        let mut deployment = Self {
            processes: ServerProcesses::new().expect("failed to create a temporary directory"),
            prerequisites,
            kubernetes: RealApiServer::start_with(&ADMISSION_POLICY_FLAGS).expect("failed to start the API server"),
            cluster: Cluster::builder(3).flags(&["--trust-domain", "example.org"]).form(),
            load_balancer: free_address(),
        };

        let server_ca = fs::read_to_string(deployment.cluster.any().data_directory().join("server-ca.pem"));
        write_file("server-ca.pem", &server_ca.expect("failed to read server-ca.pem"));
        deployment.write_kubeconfig("kubeconfig", apiserver::ADMINISTRATOR);

        deployment.start_load_balancer();
        deployment.start_controller();
        deployment
    }

    fn start_load_balancer(&mut self) {
        let backends = self.cluster.servers.iter().map(|server| format!("server {} {}", server.name, server.https));
        let configuration = format!(
            "listen carrack\nbind {}\nbalance roundrobin\noption redispatch 1\n\
             timeout connect 5s\ntimeout client 60s\ntimeout server 60s\n{}\n",
            self.load_balancer,
            Vec::from_iter(backends).join("\n")
        );

        let file = write_file("haproxy.cfg", &configuration);
        self.processes.spawn(&self.prerequisites.haproxy, &["-f", &file]).expect("failed to start HAProxy");
    }

    fn start_controller(&mut self) {
        let crds = self.prerequisites.crds.to_string_lossy();
        self.kubernetes.kubectl(&["create", "--filename", &crds]).expect("failed to create the CRDs");
        wait::until("the CRDs to be served", || self.try_run("kubectl wait crd --all --for condition=Established"));
        self.kubernetes.apply(RESOURCES).expect("failed to apply resources.yaml");

        let token = self.run("kubectl create token cert-manager -n cert-manager");
        let kubeconfig = self.write_kubeconfig("controller-kubeconfig", token.trim());
        let flags = [
            "--leader-elect=false",
            "--cluster-issuer-ambient-credentials=false",
            "--issuer-ambient-credentials=false",
            "--feature-gates=ACMEUseARI=true",
            &format!("--kubeconfig={kubeconfig}"),
            &format!("--metrics-listen-address={}", free_address()),
            &format!("--internal-healthz-listen-address={}", free_address()),
        ];
        self.processes.spawn(&self.prerequisites.controller, &flags).expect("failed to start cert-manager");
    }

    fn write_kubeconfig(&self, name: &str, token: &str) -> String {
        let server = format!("https://{}", self.kubernetes.address);
        let kubeconfig = json!({
            "current-context": "test",
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test", "namespace": "shop" } }],
            "clusters": [{ "name": "test", "cluster": { "server": server, "certificate-authority": self.kubernetes.ca() } }],
            "users": [{ "name": "test", "user": { "token": token } }],
        });

        write_file(name, &kubeconfig.to_string())
    }

    /// Runs shell commands as the administrator of both carrack and Kubernetes.
    pub(super) fn try_run(&self, script: &str) -> Result<String, String> {
        let mut paths = vec![binary::carrack().with_file_name(""), self.prerequisites.kubectl.with_file_name("")];
        paths.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));

        let output = Command::new("sh")
            .args(["-ec", script])
            .current_dir(isolation::directory())
            .env_clear()
            .env("PATH", env::join_paths(paths).expect("invalid PATH"))
            .env("HOME", isolation::directory())
            .env("KUBECONFIG", "kubeconfig")
            .env("CARRACK_HTTP_ADDR", format!("http://{}", self.cluster.any().http))
            .env("CARRACK_TOKEN", &self.cluster.token)
            .output()
            .expect("failed to start sh");

        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr);
        if output.status.success() { Ok(stdout) } else { Err(format!("{script}\n{stdout}{stderr}")) }
    }

    pub(super) fn run(&self, script: &str) -> String {
        self.try_run(script).unwrap_or_else(|error| panic!("{error}"))
    }
}

/// Writes a file in the shell's working directory, and returns its path.
pub(super) fn write_file(name: &str, text: &str) -> String {
    let path = isolation::directory().join(name);
    fs::write(&path, text).expect("failed to write a test file");
    path.display().to_string()
}

//! Measures the memory and CPU time that one server needs to watch the injected pods of a real Kubernetes API server.

use std::{fs, thread, time::Duration};

use anyhow::{anyhow, ensure};
use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    node_pods::{METHOD, PodCluster},
    status, wait,
};
use clap::Args;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    figures::{Figures, progress},
    process,
};

const PODS_PATH: &str = "/api/v1/namespaces/shop/pods";
const PODS_PER_SERVICE: usize = 20;
const WRITERS: usize = 8;
const IDLE_DURATION: Duration = Duration::from_secs(20);
const CHANGES: u32 = 1_000;
const CHANGE_INTERVAL: Duration = Duration::from_millis(20);
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
const PROBLEM: &str = "pod_watch_failing";

/// Options of the `pod-watch` benchmark.
#[derive(Args)]
pub(crate) struct PodWatchArguments {
    /// Number of pods, which are all in one namespace
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1..=20_000))]
    pods: u16,
}

pub(crate) fn run(arguments: &PodWatchArguments) -> anyhow::Result<()> {
    let pod_count = usize::from(arguments.pods);
    let method = format!("--inject-auth-method={METHOD}");
    let cluster = Cluster::builder(1).flags(&["--inject-namespace=shop", &method]).form();
    let kubernetes = PodCluster::start(&cluster)?;
    let server = [cluster.any().process_id()];

    // The recommended role for node agents allows a list, which would distort the figures without the watch.
    kubernetes
        .kubectl(r#"patch clusterrole carrack-pod-reviewer --type=json -p=[{"op":"remove","path":"/rules/2"}]"#)?;

    progress("creating the pods");
    create_workloads(&kubernetes, pod_count)?;

    // The server lacks the permission so far, so its problem marks the start and the end of the list.
    status::wait_for_problem(&cluster, PROBLEM, "may not list");
    let mut figures = Figures::default();
    let mut add = |row: &str, value: f64| figures.add("server", row, value);
    add("memory without the watch, MiB", process::mean_memory(&server)?.resident_mib);
    add("idle CPU without the watch, % of a core", process::mean_cpu_percent(&server, IDLE_DURATION)?);

    progress("listing the pods");
    let before_list = process::cpu_seconds(&server)?;
    kubernetes.allow_watch()?;
    wait::until_within("the list", LIST_TIMEOUT, || {
        let problem = status::problem_messages(&cluster, PROBLEM);
        wait::holds(problem.is_empty(), || problem)
    });
    add("CPU time of the list, s", process::cpu_seconds(&server)? - before_list);
    add("idle CPU with the watch, % of a core", process::mean_cpu_percent(&server, IDLE_DURATION)?);
    add("memory with the watch, MiB", process::mean_memory(&server)?.resident_mib);

    progress("changing the pods");
    let before_changes = process::cpu_seconds(&server)?;
    let seconds = change_readiness(&kubernetes, pod_count)?;
    add("changes per second", f64::from(CHANGES) / seconds);
    add("CPU during the changes, % of a core", (process::cpu_seconds(&server)? - before_changes) * 100.0 / seconds);
    add("peak memory, MiB", process::memory(server[0])?.peak_mib);

    figures.print(false)
}

/// Creates pods with real sidecars, and a Service for each group of them.
fn create_workloads(kubernetes: &PodCluster, pod_count: usize) -> anyhow::Result<()> {
    let template = injected_pod(kubernetes)?;

    let create = |number: usize| {
        let app = format!("app-{}", number / PODS_PER_SERVICE);
        if number.is_multiple_of(PODS_PER_SERVICE) {
            let spec = json!({ "clusterIP": "None", "selector": { "app": app } });
            let service = json!({ "metadata": { "name": app }, "spec": spec });
            send(kubernetes, "POST", "/api/v1/namespaces/shop/services", Some(&service))?;
        }

        let mut pod = template.clone();
        pod["metadata"]["name"] = json!(format!("web-{number}"));
        pod["metadata"]["labels"] = json!({ "app": app, "version": "v1", "pod-template-hash": "6d5f8c7b9" });
        send(kubernetes, "POST", PODS_PATH, Some(&pod)).map(drop)
    };

    thread::scope(|scope| {
        let write = |first: usize| scope.spawn(move || (first..pod_count).step_by(WRITERS).try_for_each(create));
        let writers = Vec::from_iter((0..WRITERS).map(write));
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer panicked"))
    })
}

fn injected_pod(kubernetes: &PodCluster) -> anyhow::Result<Value> {
    let container = json!({ "name": "web", "image": "none", "ports": [{ "containerPort": 8080 }] });
    let metadata = json!({ "name": "web", "annotations": { "consul.hashicorp.com/connect-inject": "true" } });
    let spec = json!({ "serviceAccountName": "web", "containers": [container] });

    let directory = tempfile::tempdir()?;
    let file = directory.path().join("pod.yaml").display().to_string();
    fs::write(&file, json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }).to_string())?;
    fs::write(&file, Carrack::new(["inject", "--image=carrack", &file]).run().expect_output())?;

    Ok(serde_json::from_str(&kubernetes.kubectl(&format!("create --dry-run=client --output=json --filename={file}"))?)?)
}

/// Makes pods ready at a steady rate, and returns the seconds that it took.
fn change_readiness(kubernetes: &PodCluster, pod_count: usize) -> anyhow::Result<f64> {
    let started = Instant::now();

    for (change, number) in (1..=CHANGES).zip((0..pod_count).cycle()) {
        let path = format!("{PODS_PATH}/web-{number}/status");
        let mut pod = send(kubernetes, "GET", &path, None)?;
        pod["status"]["conditions"] = json!([{ "type": "Ready", "status": "True", "message": change.to_string() }]);
        send(kubernetes, "PUT", &path, Some(&pod))?;

        thread::sleep((CHANGE_INTERVAL * change).saturating_sub(started.elapsed()));
    }
    Ok(started.elapsed().as_secs_f64())
}

fn send(kubernetes: &PodCluster, method: &str, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
    let response = kubernetes.administrator.send(method, path, body).map_err(|error| anyhow!(error))?;
    ensure!(response.status < 300, "{method} {path}: {}", response.body);
    Ok(response.json())
}

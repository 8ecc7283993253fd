//! Runs the scripts in `packaging/`, which test the packages, the Helm chart and the Compose file. Each runs in its own
//! PID and mount namespaces, so no process or mount outlives it. They need root.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use carrack_tests::{apiserver, binary, program, released};

pub(crate) const HELM: &str = "kubernetes-helm=4.2.0";

/// Runs a script. Each of `programs` is a name and its conda-forge package, and is passed in an environment variable.
pub(crate) fn run(script: &str, namespaces: &[&str], programs: &[(&str, &str)]) {
    run_with_paths(script, namespaces, programs, &[]);
}

/// Like [`run`], and passes each of `paths` in the named environment variable.
#[expect(clippy::print_stdout, reason = "some scripts print measurements, which `--nocapture` shows")]
pub(crate) fn run_with_paths(script: &str, namespaces: &[&str], programs: &[(&str, &str)], paths: &[(&str, PathBuf)]) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("foreign/packaging").join(script);
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");

    let mut command = Command::new("unshare");
    command.args(["--pid", "--fork", "--kill-child", "--mount-proc"]).args(namespaces);
    command.args(["python3", "-B"]).arg(&script).current_dir(directory.path());
    command.env("CARRACK", binary::carrack()).env("CACHE", binary::target_directory().join("foreign"));
    command.envs(paths.iter().cloned());
    for (name, package) in programs {
        command.env(
            name.to_uppercase().replace('-', "_"),
            program::find(name, package).expect("failed to install a program"),
        );
    }

    let output = command.output().expect("failed to run `unshare` (from util-linux)");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{} failed; it needs root:\n{text}", script.display());

    print!("{text}");
}

#[test]
#[ignore = "run by .ci/full packaging"]
fn the_debian_package_and_the_tarball_install_and_issue_a_certificate() {
    run("test_packages.py", &[], &[]);
}

#[test]
#[ignore = "run by .ci/full packaging"]
fn the_helm_charts_pods_form_a_datacenter_and_survive_lost_volumes() {
    run_with_api_server("test_helm.py");
}

#[test]
#[ignore = "run by .ci/full packaging"]
fn the_admission_webhook_injects_pods_of_a_real_api_server() {
    run_with_api_server("test_webhook.py");
}

#[test]
#[ignore = "run by .ci/full packaging"]
fn unmodified_applications_get_mtls_from_a_label() {
    let paths = [("RELEASED_CARRACK", released::carrack()), ("CARRACK_SIDECAR", binary::sidecar().into())];
    run_with_cluster("test_transparent.py", &["--net"], &paths);
}

#[test]
#[ignore = "run by .ci/full packaging"]
fn injected_pods_lose_no_request_while_the_chart_is_upgraded_and_rolled_back() {
    let paths = [("RELEASED_CARRACK", released::carrack()), ("RELEASED_SOURCES", released::sources())];
    run_with_cluster("test_upgrade.py", &["--net"], &paths);
}

#[test]
#[ignore = "run by .ci/full packaging"]
fn the_cost_of_transparent_pods_is_measured() {
    run_with_cluster("bench_transparent.py", &["--net"], &[]);
}

/// Runs a script with all programs of a Kubernetes cluster.
pub(crate) fn run_with_cluster(script: &str, namespaces: &[&str], paths: &[(&str, PathBuf)]) {
    let server = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy"];
    let others = [("helm", HELM), ("kubectl", apiserver::CLIENT), ("etcd", apiserver::ETCD)];
    run_with_paths(script, namespaces, &[&server.map(|name| (name, apiserver::SERVER))[..], &others].concat(), paths);
}

fn run_with_api_server(script: &str) {
    let programs = [
        ("helm", HELM),
        ("kubectl", apiserver::CLIENT),
        ("kube-apiserver", apiserver::SERVER),
        ("etcd", apiserver::ETCD),
    ];
    run(script, &["--net"], &programs);
}

#[test]
#[ignore = "run by .ci/full packaging"]
fn the_compose_files_services_form_two_datacenters() {
    run("test_compose.py", &["--net"], &[("docker-compose", "docker-compose=5.5.1")]);
}

//! Follows the guides for the package and the Helm chart in a QEMU virtual machine. The scripts are in `packaging/`.

use std::path::PathBuf;

use carrack_tests::released;

use crate::packaging::{run, run_with_cluster};

#[test]
#[ignore = "run by .ci/full guest"]
fn the_package_serves_nginx_and_postgresql_under_systemd() {
    run("test_guest_systemd.py", &[], &[]);
}

#[test]
#[ignore = "run by .ci/full guest"]
fn the_chart_issues_halts_updates_and_restores_under_a_kubelet() {
    run_with_kubernetes("test_guest_chart.py", &[]);
}

#[test]
#[ignore = "run by .ci/full guest"]
fn pods_with_one_user_id_get_their_own_identities_from_the_charts_agent() {
    run_with_kubernetes("test_guest_pods.py", &[]);
}

#[test]
#[ignore = "run by .ci/full guest"]
fn annotated_pods_join_the_mesh_and_leave_no_records() {
    run_with_kubernetes("test_guest_injection.py", &[]);
}

#[test]
#[ignore = "run by .ci/full guest"]
fn a_label_gives_unmodified_pods_mtls_under_a_kubelet() {
    run_with_kubernetes("test_guest_transparent.py", &[]);
}

#[test]
#[ignore = "run by .ci/full guest"]
fn injected_pods_lose_no_request_while_the_released_chart_is_upgraded() {
    let paths = [("RELEASED_CARRACK", released::carrack()), ("RELEASED_SOURCES", released::sources())];
    run_with_kubernetes("test_guest_injection_upgrade.py", &paths);
}

fn run_with_kubernetes(script: &str, paths: &[(&str, PathBuf)]) {
    run_with_cluster(script, &[], paths);
}

//! The soak test of transparent pods. The benchmark `soak` covers the features that need no Kubernetes cluster.

use crate::packaging::run_with_cluster;

#[test]
#[ignore = "run by .ci/full soak"]
fn servers_and_sidecars_level_off_while_transparent_pods_come_and_go() {
    run_with_cluster("soak_transparent.py", &["--net"], &[]);
}

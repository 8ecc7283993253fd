//! A server that runs in a pod of Kubernetes: it finds the API server, its CA and its own token where Kubernetes puts
//! them. They are mounted there for its process alone.

use std::fs;

use carrack_tests::{cluster::Cluster, http::Answer, kubernetes::Kubernetes};
use serde_json::json;

#[test]
fn a_server_in_a_pod_needs_the_name_of_the_method_alone() {
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let directory = tempfile::tempdir().expect("a directory");
    let files = directory.path().join("serviceaccount");
    fs::create_dir(&files).expect("it is made");
    fs::write(files.join("ca.crt"), &kubernetes.ca).expect("it is written");
    fs::write(files.join("token"), &reviewer).expect("it is written");
    let cluster = Cluster::form_of(&kubernetes.pod(&files), 1);
    let manage = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    manage(&["acl", "auth-method", "create", "--type=kubernetes", "--name=k8s"]);
    let rule = ["acl", "binding-rule", "create", "--method=k8s", "--bind-type=service", "--bind-name=web"];
    assert!(manage(&rule).contains("matches service accounts in every Kubernetes namespace"));

    let shown = json!({ "AuthMethod": "k8s", "BearerToken": kubernetes.token("shop", "web", &[]) });
    let login =
        || -> Answer { cluster.any().client().send("POST", "/v1/acl/login", Some(&shown)).expect("an answer comes") };
    assert_eq!(login().status, 200);
    // Kubernetes renews the token in its file.
    kubernetes.end_token(&reviewer);
    let refused = login();
    assert!(refused.status == 503 && refused.body.contains("because of its own"), "{}", refused.body);
    fs::write(files.join("token"), kubernetes.token("carrack", "reviewer", &[])).expect("it is written");
    assert_eq!(login().status, 200);
}

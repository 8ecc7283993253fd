//! A server in a Kubernetes pod finds the API server, its CA and the service account token at the standard locations.
//! The test mounts those files for the server's process only.

use std::fs;

use carrack_tests::{cluster::Cluster, http::HttpResponse, kubernetes::Kubernetes};
use serde_json::json;

#[test]
fn a_server_in_a_pod_needs_only_the_name_of_the_auth_method() {
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let files = directory.path().join("serviceaccount");
    fs::create_dir(&files).expect("failed to create the service account directory");
    fs::write(files.join("ca.crt"), &kubernetes.ca).expect("failed to write a test file");
    fs::write(files.join("token"), &reviewer).expect("failed to write a test file");

    let cluster = Cluster::builder(1).program(&kubernetes.pod(&files)).form();
    let manage = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    manage(&["acl", "auth-method", "create", "--type=kubernetes", "--name=k8s"]);
    let rule = ["acl", "binding-rule", "create", "--method=k8s", "--bind-type=service", "--bind-name=web"];
    assert!(manage(&rule).contains("matches service accounts in every Kubernetes namespace"));

    let login_request = json!({ "AuthMethod": "k8s", "BearerToken": kubernetes.token("shop", "web", &[]) });
    let login = || -> HttpResponse {
        cluster.any().client().send("POST", "/v1/acl/login", Some(&login_request)).expect("the server did not respond")
    };
    assert_eq!(login().status, 200);

    // Kubernetes rotates the service account token by rewriting its file.
    kubernetes.invalidate_token(&reviewer);
    let refused = login();
    assert!(refused.status == 503 && refused.body.contains("because of its own"), "{}", refused.body);

    fs::write(files.join("token"), kubernetes.token("carrack", "reviewer", &[])).expect("failed to write a test file");
    assert_eq!(login().status, 200);
}

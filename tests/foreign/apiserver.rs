//! Logins against a real Kubernetes API server, with the RBAC resources that carrack's error message recommends.

use std::{fs, time::Duration};

use carrack_tests::{apiserver::RealApiServer, cluster::Cluster, wait};
use serde_json::{Value, json};

/// Kubernetes caches token reviews for 10 seconds, and the leader checks each service account every 15 seconds.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(120);

const PUBLISH_CA_RBAC: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: server-ca, namespace: shop}
rules:
- {apiGroups: [\"\"], resources: [configmaps], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: server-ca, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: server-ca}
subjects:
- {kind: ServiceAccount, name: reviewer, namespace: carrack}
";

#[test]
#[ignore = "run by .ci/full slow"]
fn a_pod_can_log_in_until_its_service_account_is_deleted() {
    let kubernetes = RealApiServer::start().expect("failed to start the Kubernetes API server");
    let kubectl = |arguments: &[&str]| kubernetes.kubectl(arguments).expect("kubectl failed");
    for namespace in ["carrack", "shop"] {
        kubectl(&["create", "namespace", namespace]);
    }
    kubectl(&["create", "serviceaccount", "reviewer", "--namespace", "carrack"]);
    kubectl(&["create", "serviceaccount", "web", "--namespace", "shop"]);
    let token = |account: &str, namespace: &str, more: &[&str]| {
        kubectl(&[&["create", "token", account, "--namespace", namespace][..], more].concat()).trim().to_owned()
    };

    let cluster = Cluster::form(1);
    let client = cluster.client();
    let put = |path: &str, body: &Value| client.send("PUT", path, Some(body)).expect("the server did not respond");
    let method = json!({ "Name": "k8s", "Type": "kubernetes", "Config": {
        "Host": kubernetes.address.to_string(),
        "CACert": fs::read_to_string(kubernetes.ca()).expect("failed to read the API server's CA file"),
        "ServiceAccountJWT": token("reviewer", "carrack", &[]), "BoundAudiences": ["carrack"],
        "PublishServerCATo": ["shop"],
    }});

    // The `reviewer` service account has no permissions yet, so carrack rejects the auth method and prints the RBAC
    // resources to apply. If Kubernetes responds too slowly, the auth method is stored unchecked and the response has a
    // note, so retry.
    let refused = wait::until("the auth method to be rejected", || {
        let response = put("/v1/acl/auth-method", &method);
        wait::holds(response.header("x-carrack-note").is_none(), || format!("{response:?}")).map(|()| response)
    });

    let (_, resources) = refused.body.split_once("\n\n").expect("the error message has no RBAC resources");
    kubernetes.apply(resources).expect("failed to apply the recommended RBAC resources");
    wait::until("the reviewer's permissions to take effect", || {
        let written = put("/v1/acl/auth-method", &method);
        wait::holds(written.status == 200 && written.header("x-carrack-note").is_none(), || format!("{written:?}"))
    });

    let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}" });
    assert_eq!(put("/v1/acl/binding-rule", &rule).status, 200);

    let log_in = |jwt: &str| {
        let body = json!({ "AuthMethod": "k8s", "BearerToken": jwt });
        client.send("POST", "/v1/acl/login", Some(&body)).expect("the server did not respond")
    };
    let jwt = token("web", "shop", &["--audience", "carrack"]);
    let login = log_in(&jwt);
    assert_eq!(login.status, 200, "{}", login.body);

    let pod = cluster
        .any()
        .client()
        .with_token(login.json()["SecretID"].as_str().expect("the login response has no SecretID"));
    let leaf = pod.read("/v1/agent/connect/ca/leaf/web").expect("failed to get a leaf for web with the login token");
    assert!(leaf["ServiceURI"].as_str().is_some_and(|uri| uri.ends_with("/svc/web")), "{leaf}");

    let wrong_audience = log_in(&token("web", "shop", &["--audience", "vault"]));
    assert_eq!(wrong_audience.status, 403, "{}", wrong_audience.body);

    kubernetes.apply(PUBLISH_CA_RBAC).expect("failed to apply the RBAC resources");
    wait::until("the server CA to be published in a ConfigMap", || {
        let server_ca = fs::read_to_string(cluster.any().data_directory().join("server-ca.pem"))
            .expect("failed to read the server's server-ca.pem");
        let found = ["get", "configmap", "carrack-server-ca", "--namespace", "shop", "--output", "json"];
        let found: Value = serde_json::from_str(&kubernetes.kubectl(&found)?).map_err(|error| error.to_string())?;
        wait::holds(found["data"]["server-ca.pem"] == json!(server_ca), || found.to_string())
    });

    kubectl(&["delete", "serviceaccount", "web", "--namespace", "shop"]);
    let after_deletion = log_in(&jwt);
    assert_eq!(after_deletion.status, 403, "{}", after_deletion.body);
    wait::until_within("the deleted account's token to be revoked", REVOCATION_TIMEOUT, || {
        let response = pod.send("GET", "/v1/acl/token/self", None)?;
        wait::holds(response.status == 403, || response.body.clone())
    });
}

//! Logins against a real Kubernetes API server, with the resources that carrack says are to be applied.

use std::{fs, time::Duration};

use carrack_tests::{apiserver::RealApiServer, cluster::Cluster, wait};
use serde_json::{Value, json};

/// Kubernetes remembers reviews for ten seconds, and the leader asks for each account every fifteen.
const ENDED_WITHIN: Duration = Duration::from_secs(120);

const PUBLISHES: &str = "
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
fn a_pod_logs_in_by_a_real_api_server_until_its_account_is_deleted() {
    let kubernetes = RealApiServer::start().expect("an API server starts");
    let kubectl = |arguments: &[&str]| kubernetes.kubectl(arguments).expect("kubectl ends well");
    for namespace in ["carrack", "shop"] {
        kubectl(&["create", "namespace", namespace]);
    }
    kubectl(&["create", "serviceaccount", "reviewer", "--namespace", "carrack"]);
    kubectl(&["create", "serviceaccount", "web", "--namespace", "shop"]);
    let token = |account: &str, namespace: &str, more: &[&str]| {
        kubectl(&[&["create", "token", account, "--namespace", namespace][..], more].concat()).trim().to_owned()
    };

    let cluster = Cluster::form(1);
    let client = cluster.any().client().with_token(&cluster.token);
    let put = |path: &str, body: &Value| client.send("PUT", path, Some(body)).expect("an answer comes");
    let method = json!({ "Name": "k8s", "Type": "kubernetes", "Config": {
        "Host": kubernetes.address.to_string(), "CACert": fs::read_to_string(kubernetes.ca()).expect("it has one"),
        "ServiceAccountJWT": token("reviewer", "carrack", &[]), "BoundAudiences": ["carrack"],
        "PublishServerCATo": ["shop"],
    }});
    // The reviewer may do nothing yet, and the refusal has what to apply.
    // Where Kubernetes answers late, the method is written unchecked, with a note.
    let refused = wait::until("a refusal", || {
        let answer = put("/v1/acl/auth-method", &method);
        wait::holds(answer.header("x-carrack-note").is_none(), || format!("{answer:?}")).map(|()| answer)
    });
    let (_, resources) = refused.body.split_once("\n\n").expect("the resources follow the reason");
    kubernetes.apply(resources).expect("they can be applied as they stand");
    wait::until("the rights to count", || {
        let written = put("/v1/acl/auth-method", &method);
        wait::holds(written.status == 200 && written.header("x-carrack-note").is_none(), || format!("{written:?}"))
    });
    let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}" });
    assert_eq!(put("/v1/acl/binding-rule", &rule).status, 200);

    let log_in = |shown: &str| {
        let body = json!({ "AuthMethod": "k8s", "BearerToken": shown });
        client.send("POST", "/v1/acl/login", Some(&body)).expect("an answer comes")
    };
    let shown = token("web", "shop", &["--audience", "carrack"]);
    let made = log_in(&shown);
    assert_eq!(made.status, 200, "{}", made.body);
    let pod = cluster.any().client().with_token(made.json()["SecretID"].as_str().expect("a token has one"));
    let leaf = pod.read("/v1/agent/connect/ca/leaf/web").expect("it is entitled");
    assert!(leaf["ServiceURI"].as_str().is_some_and(|uri| uri.ends_with("/svc/web")), "{leaf}");
    let elsewhere = log_in(&token("web", "shop", &["--audience", "vault"]));
    assert_eq!(elsewhere.status, 403, "{}", elsewhere.body);

    kubernetes.apply(PUBLISHES).expect("they can be applied");
    wait::until("pods to find the server CA", || {
        let own = fs::read_to_string(cluster.any().data_directory().join("server-ca.pem")).expect("servers have it");
        let found = ["get", "configmap", "carrack-server-ca", "--namespace", "shop", "--output", "json"];
        let found: Value = serde_json::from_str(&kubernetes.kubectl(&found)?).map_err(|error| error.to_string())?;
        wait::holds(found["data"]["server-ca.pem"] == json!(own), || found.to_string())
    });

    kubectl(&["delete", "serviceaccount", "web", "--namespace", "shop"]);
    let gone = log_in(&shown);
    assert_eq!(gone.status, 403, "{}", gone.body);
    wait::until_within("the login to end with its account", ENDED_WITHIN, || {
        let answer = pod.send("GET", "/v1/acl/token/self", None)?;
        wait::holds(answer.status == 403, || answer.body.clone())
    });
}

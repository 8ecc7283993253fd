//! Logins with a `kubernetes` auth method: Kubernetes validates the token, and confirms that its service account
//! exists.

use std::{fs, path::Path};

use carrack_tests::{
    agent::Agent,
    audit,
    cluster::Cluster,
    http::HttpResponse,
    kubernetes::{Fault, Kubernetes},
    server::Server,
    tokens, wait,
};
use serde_json::{Value, json};

fn login(server: &Server, token: &str) -> HttpResponse {
    let body = json!({ "AuthMethod": "k8s", "BearerToken": token, "Meta": { "pod": "web-1" } });
    server.client().send("POST", "/v1/acl/login", Some(&body)).expect("the server did not respond")
}

#[track_caller]
fn assert_refused(response: &HttpResponse, status: u16, phrase: &str) {
    assert!(
        response.status == status && response.body.contains(phrase),
        "{phrase}: {} {}",
        response.status,
        response.body
    );
    if status == 503 {
        assert_eq!(response.header("x-carrack-error-reason"), Some("platform_unavailable"), "{}", response.body);
    }
}

/// Returns whether any file under `directory` contains `bytes`.
fn any_file_contains(directory: &Path, bytes: &[u8]) -> bool {
    fs::read_dir(directory).expect("failed to list the directory").flatten().any(|entry| {
        let path = entry.path();
        if path.is_dir() {
            any_file_contains(&path, bytes)
        } else {
            fs::read(&path).unwrap_or_default().windows(bytes.len()).any(|window| window == bytes)
        }
    })
}

/// Regression test: Vault's Kubernetes auth method once accepted tokens of deleted service accounts.
#[test]
fn a_pod_gets_its_service_identity_until_its_service_account_is_deleted() {
    let mut cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    fs::write(path("ca.crt"), kubernetes.ca.trim_end()).expect("failed to write the file");
    fs::write(path("reviewer"), &reviewer).expect("failed to write the file");
    fs::write(path("pod"), kubernetes.token("shop", "web", &["carrack"])).expect("failed to write the file");
    fs::write(path("config.json"), r#"{"BoundAudiences": ["carrack"]}"#).expect("failed to write the file");

    let manage = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    let created = manage(&[
        "acl",
        "auth-method",
        "create",
        "--type=kubernetes",
        "--name=k8s",
        &format!("--config={}", path("config.json")),
        &format!("--kubernetes-host={}", kubernetes.address),
        &format!("--kubernetes-ca-cert={}", path("ca.crt")),
        &format!("--kubernetes-service-account-jwt={}", path("reviewer")),
    ]);
    let offered = "carrack acl binding-rule create --method k8s --selector 'serviceaccount.namespace == default' --bind-type service --bind-name '${serviceaccount.name}'";
    assert!(created.contains(offered) && !created.contains(&reviewer), "{created}");

    // No binding rule exists yet, so the login is denied. The error suggests a command that explains why.
    let login_arguments = ["login", "--method=k8s", "--bearer-token-file", &path("pod")];
    let refused = cluster.any().carrack("", &login_arguments).output_or_reason().unwrap_err();
    let denial = "Permission denied: no binding rule of the auth method `k8s` grants anything to the service account web of the namespace shop";
    assert!(refused.contains(denial) && refused.contains("next: run the suggested"), "{refused}");

    let (_, command) = refused
        .split_once("`carrack acl binding-rule test")
        .expect("the error suggests no `binding-rule test` command");
    let (command, _) = command.split_once('`').expect("the suggested command has no closing backtick");
    assert!(command.contains("serviceaccount.name=web serviceaccount.namespace=shop"), "{command}");

    let rule =
        ["acl", "binding-rule", "create", "--method=k8s", "--bind-type=service", "--bind-name=${serviceaccount.name}"];
    manage(&[&rule[..], &["--selector=serviceaccount.namespace == other"]].concat());
    let words: Vec<&str> = ["acl", "binding-rule", "test"].into_iter().chain(command.split_whitespace()).collect();
    assert!(manage(&words).contains("the rule's selector does not match this login"));
    manage(&[&rule[..], &["--selector=serviceaccount.namespace == shop"]].concat());
    assert!(manage(&words).contains("the service web"));

    // A server that joins later also receives the reviewer token, encrypted to its sealing key.
    cluster.add("b");
    let sink = path("token");
    let new_server = cluster.server("b");
    wait::until("a login on the new server to succeed", || {
        new_server.carrack("", &[&login_arguments[..], &["--token-sink-file", &sink]].concat()).output_or_reason()
    });

    let secret = fs::read_to_string(&sink).expect("failed to read the file");
    cluster.wait_until_known(&secret);
    let leaf = |service: &str| cluster.any().carrack(&secret, &["leaf", "get", service, "--out", &path(service)]);
    leaf("web").expect_output();
    leaf("api").output_or_reason().unwrap_err();

    let bearer = format!("--bearer-token-file={}", path("pod"));
    let out = format!("--out={}", path("in-one-step"));
    let with_login = |service| cluster.any().carrack("", &["leaf", "get", service, "--login=k8s", &bearer, &out]);
    with_login("web").expect_output();
    assert!(with_login("api").output_or_reason().unwrap_err().contains("Permission denied"));

    let login_token = cluster
        .any()
        .client()
        .with_token(&secret)
        .read("/v1/acl/token/self")
        .expect("the server rejected the login token");
    assert_eq!(login_token["ServiceIdentities"], json!([{ "ServiceName": "web" }]));

    cluster.any().carrack(&secret, &["logout"]).expect_output();
    leaf("web").output_or_reason().unwrap_err();

    for server in &cluster.servers {
        assert!(!any_file_contains(&server.data_directory(), reviewer.as_bytes()), "{}", server.name);
    }

    // Deleting a service account deletes its login tokens. A recreated account with the same name is a different
    // account.
    let created = login(cluster.any(), &kubernetes.token("shop", "web", &["carrack"])).json();
    let old = kubernetes.token("shop", "web", &["carrack"]);
    let secret = tokens::secret(&created).to_owned();
    let read_token = || cluster.any().client().with_token(&secret).send("GET", "/v1/acl/token/self", None);
    let leader = cluster.leader();
    let leader =
        cluster.servers.iter().find(|server| server.name == leader).expect("the cluster has no server with this name");

    kubernetes.fail(Some(Fault::Status(404)));
    wait::until("the status to report that service accounts cannot be checked", || {
        let status = leader.status(&cluster.token)?.to_string();
        wait::holds(status.contains("whether service accounts that have logged in still exist"), || status.clone())
    });
    assert_eq!(
        read_token().expect("the server did not respond").status,
        200,
        "expected the token to survive a failed service account check"
    );

    kubernetes.fail(None);
    kubernetes.delete_account("shop", "web");
    assert_refused(&login(cluster.any(), &old), 403, "the service account web of the namespace shop has been deleted");

    kubernetes.create_account("shop", "web");
    assert_refused(&login(cluster.any(), &old), 403, "was deleted and recreated after this credential was issued");
    wait::until("the deleted account's login token to be rejected", || {
        let response = read_token()?;
        wait::holds(response.status == 403, || response.body.clone())
    });
}

/// Regression test: Vault's Kubernetes auth method once accepted tokens that were issued for other
/// audiences.
#[test]
fn each_error_names_the_token_or_the_kubernetes_failure() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let client = cluster.client();
    let put = |token: &str, more: &Value| {
        let mut config =
            json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": token });
        for (name, value) in more.as_object().into_iter().flatten() {
            config[name] = value.clone();
        }
        let body = json!({ "Name": "k8s", "Type": "kubernetes", "Config": config });
        client.send("PUT", "/v1/acl/auth-method", Some(&body)).expect("the server did not respond")
    };

    // A reviewer without permissions is rejected, and the error includes the RBAC manifest to apply.
    kubernetes.create_account("carrack", "nobody");
    let refused = put(&kubernetes.token("carrack", "nobody", &[]), &json!({}));
    assert_refused(&refused, 400, "lacks the cluster-wide permission to create tokenreviews and get serviceaccounts");
    assert_refused(&refused, 400, "- kind: ServiceAccount\n  namespace: carrack\n  name: nobody\n");
    assert_refused(&put(&kubernetes.token("carrack", "reviewer", &["vault"]), &json!({})), 400, "the reviewer's token");

    for (config, status, phrase) in [
        (json!({ "ConsulNamespacePrefix": "k8s-" }), 400, "need MapNamespaces"),
        (json!({ "ServiceAccountJWT": "" }), 400, "ServiceAccountJWT is required"),
        (json!({ "ServiceAccountJWT": "<hidden>" }), 400, "none was written before"),
        (json!({ "Host": "", "ServiceAccountJWT": "" }), 400, "Host is required"),
        (json!({ "Host": "http://10.0.0.1" }), 400, "must begin with https://"),
        (json!({ "CACert": "none" }), 400, "CACert: "),
    ] {
        assert_refused(&put(&reviewer, &config), status, phrase);
    }

    // The auth method's `Timeout` must cover four TokenReview attempts on a busy machine. The pauses between them take
    // up to a second.
    let settings = json!({ "Timeout": "5s", "BoundAudiences": ["carrack"] });
    let created = put(&reviewer, &settings);
    assert_eq!((created.status, &created.json()["Warning"]), (200, &Value::Null), "{}", created.body);
    let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}" });
    let rule_response = client.send("PUT", "/v1/acl/binding-rule", Some(&rule)).expect("the server did not respond");
    assert_eq!(rule_response.status, 200, "{}", rule_response.body);
    check_reviewer_token_is_hidden(&cluster, &reviewer);

    let server = cluster.any();
    let good = kubernetes.token("shop", "web", &["carrack"]);
    let connections = kubernetes.connections();
    for _ in 0..5 {
        assert_eq!(login(server, &good).status, 200);
    }
    // The leader's background check of the service account may open connections at the same time.
    assert!(kubernetes.connections() <= connections + 2, "logins do not reuse the connection to Kubernetes");

    // The server retries transient failures of the Kubernetes API.
    kubernetes.refuse(2);
    assert_eq!(login(server, &good).status, 200);

    let update = json!({ "Description": "noted" });
    let path = format!(
        "/v1/acl/token/{}",
        login(server, &good).json()["AccessorID"].as_str().expect("the token has no AccessorID")
    );
    let changed = client.send("PUT", &path, Some(&update)).expect("the server did not respond");
    assert_refused(&changed, 400, "identifies its service account");

    kubernetes.annotate("shop", "web", "consul.hashicorp.com/service-name", "bank");
    let created = login(server, &good);
    assert_eq!(created.json()["ServiceIdentities"], json!([{ "ServiceName": "web" }]));
    assert!(created.header("x-carrack-note").is_some_and(|note| note.contains("AllowServiceNameAnnotation")));

    for (fault, status, phrase) in [
        (Fault::NoAudiences, 403, "did not confirm that the token is valid for the audience carrack"),
        (Fault::User("system:serviceaccount:shop:bank".into()), 403, "`sub` claim does not match"),
        (Fault::User("system:admin".into()), 403, "does not belong to a service account"),
        (Fault::User("system:serviceaccount:shop:../../secrets/x".into()), 403, "does not belong to a service account"),
        (Fault::Status(500), 503, "responded with HTTP status 500"),
        (Fault::Status(404), 503, "is it a Kubernetes API server?"),
        (Fault::Hang, 503, "the request timed out"),
    ] {
        kubernetes.fail(Some(fault));
        let refused = login(server, &good);
        assert_refused(&refused, status, phrase);
        assert!(!refused.body.contains(&good) && !refused.body.contains(&reviewer), "{}", refused.body);
    }

    // The auth method can still be written while Kubernetes is unresponsive. The response has a warning.
    let written = put(&reviewer, &settings);
    let warning = written.json()["Warning"].to_string();
    assert!(
        written.status == 200 && warning.contains("logins with this auth method do not work yet"),
        "{}",
        written.body
    );

    kubernetes.fail(None);
    assert_refused(
        &login(server, &kubernetes.token("shop", "web", &["vault"])),
        403,
        "TokenReview API rejected the token",
    );

    kubernetes.invalidate_token(&good);
    assert_refused(&login(server, &good), 403, "the auth method `k8s` refuses this token");

    kubernetes.invalidate_token(&reviewer);
    let good = kubernetes.token("shop", "web", &["carrack"]);
    assert_refused(&login(server, &good), 503, "reviewer token (ServiceAccountJWT): Kubernetes returned HTTP 401");
}

#[test]
fn same_named_accounts_in_two_namespaces_are_different_services() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let client = cluster.client();
    let put = |path: &str, body: &Value| {
        let response = client.send("PUT", path, Some(body)).expect("the server did not respond");
        assert_eq!(response.status, 200, "{}", response.body);
    };

    for name in ["shop", "k-billing"] {
        put("/v1/namespace", &json!({ "Name": name }));
    }
    let config = json!({
        "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer,
        "MapNamespaces": true, "ConsulNamespacePrefix": "k-", "ConsulNamespaceOverrides": { "shop": "shop" },
    });
    put("/v1/acl/auth-method", &json!({ "Name": "k8s", "Type": "kubernetes", "Config": config }));
    put(
        "/v1/acl/binding-rule",
        &json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}" }),
    );

    for (kubernetes_namespace, namespace) in [("shop", "shop"), ("billing", "k-billing")] {
        kubernetes.create_account(kubernetes_namespace, "web");
        let created = login(cluster.any(), &kubernetes.token(kubernetes_namespace, "web", &[])).json();
        assert_eq!(created["Namespace"], json!(namespace), "{created}");
        let pod_client = cluster.any().client().with_token(tokens::secret(&created));
        let leaf = pod_client
            .read("/v1/agent/connect/ca/leaf/web")
            .expect("failed to get a leaf for web with the login token");
        let uri = leaf["ServiceURI"].as_str().expect("the leaf has no ServiceURI");
        assert!(uri.contains(&format!("/ns/{namespace}/")), "{uri}");
    }

    kubernetes.create_account("other", "web");
    assert_refused(&login(cluster.any(), &kubernetes.token("other", "web", &[])), 403, "no binding rule");
}

/// Only a client that may write the auth method can read the reviewer token. Writing back a copy in which the token is
/// hidden keeps the stored token.
#[track_caller]
fn check_reviewer_token_is_hidden(cluster: &Cluster, reviewer: &str) {
    let client = cluster.client();
    let created = tokens::create_with_rules(&client, "reader", r#"acl = "read""#);
    let reader = cluster.any().client().with_token(tokens::secret(&created));

    let path = "/v1/acl/auth-method/k8s";
    let mut hidden = reader.read(path).expect("failed to read the auth method");
    let unredacted = client.read(path).expect("failed to read the auth method");
    assert_eq!(
        (&hidden["Config"]["ServiceAccountJWT"], &unredacted["Config"]["ServiceAccountJWT"]),
        (&json!("<hidden>"), &json!(reviewer))
    );

    let reads = |actor: &str| audit::list(cluster, &["--action", "auth-method.read-secret", "--actor", actor]);
    let own = client.read("/v1/acl/token/self").expect("failed to read the client's own token");
    assert_eq!(
        [&own, &created]
            .map(|token| reads(token["AccessorID"].as_str().expect("the token has no AccessorID")).is_empty()),
        [false, true]
    );

    let written = client.send("PUT", path, Some(&hidden)).expect("the server did not respond");
    assert_eq!((written.status, &written.json()), (200, &unredacted), "{}", written.body);
    hidden["Config"]["ServiceAccountJWT"] = json!(reviewer);
    assert_eq!(hidden, unredacted);
}

#[test]
fn an_agent_joins_with_its_pod_token_and_is_named_after_its_host() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let token_file = directory.path().join("token");
    fs::write(&token_file, kubernetes.token("shop", "web", &[])).expect("failed to write the file");

    let client = cluster.client();
    let config =
        json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer });
    for (path, body) in [
        ("/v1/acl/auth-method", json!({ "Name": "k8s", "Type": "kubernetes", "Config": config })),
        ("/v1/acl/binding-rule", json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "web" })),
    ] {
        let created = client.send("PUT", path, Some(&body)).expect("the server did not respond");
        assert_eq!(created.status, 200, "{}", created.body);
    }

    let mut agent = Agent::new("agent", directory.path());
    let server = format!("http://{}", cluster.any().http);
    agent.flags = ["--login", "k8s", "--bearer-token-file", &token_file.display().to_string(), "--http-addr", &server]
        .map(Into::into)
        .into();

    // A binding rule that grants only a service identity does not let an agent join.
    let refused = agent
        .run_until_exit(None)
        .output_or_reason()
        .expect_err("the agent joined although no binding rule grants a node identity");
    assert!(refused.contains("start it with --sidecar"), "{refused}");
    assert!(refused.contains("--bind-type node --bind-name '${pod.node}'"), "{refused}");

    let rule = json!({ "AuthMethod": "k8s", "BindType": "node", "BindName": "${pod.node}",
        "Selector": "serviceaccount.namespace == shop and pod.name == \"web-1\"" });
    let created = client.send("PUT", "/v1/acl/binding-rule", Some(&rule)).expect("the server did not respond");
    assert_eq!(created.status, 200, "{}", created.body);
    agent.start(None);
    agent.wait_until_ready();
    let agents = client.read("/v1/carrack/agents").expect("failed to list the agents");
    assert_eq!(agents[0]["NodeName"], "host-of-web", "{agents}");
    agent.kill();

    // After joining, the agent restarts with the same flags even if the pod's token file is missing.
    let token = fs::read(&token_file).expect("failed to read the file");
    fs::remove_file(&token_file).expect("failed to remove the token file");
    agent.flags.push("--leave-on-stop".into());
    agent.start(None);
    agent.wait_until_ready();

    // With `--leave-on-stop`, stopping deletes the agent's record. A container restarted in the same pod joins again.
    assert!(agent.stop(), "the agent did not exit cleanly");
    assert_eq!(client.read("/v1/carrack/agents").expect("failed to list the agents"), json!([]));

    fs::write(&token_file, token).expect("failed to write the file");
    agent.start(None);
    agent.wait_until_ready();
    assert_eq!(client.read("/v1/carrack/agents").expect("failed to list the agents")[0]["NodeName"], "host-of-web");
}

#[test]
fn the_server_ca_is_published_to_a_config_map_and_updated_on_rotation() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let client = cluster.client();
    let put = |namespaces: &Value| {
        let config = json!({
            "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer,
            "PublishServerCATo": namespaces,
        });
        let method = json!({ "Name": "k8s", "Type": "kubernetes", "Config": config });
        client.send("PUT", "/v1/acl/auth-method", Some(&method)).expect("the server did not respond")
    };

    assert_refused(&put(&json!(["shop/../kube-system"])), 400, "PublishServerCATo must contain at most 256 valid");

    assert_eq!(put(&json!(["shop"])).status, 200);
    wait::until("the status to report the missing ConfigMap permission", || {
        let status = client.read("/v1/carrack/status").expect("failed to read the server's status").to_string();
        let missing = "may not create and patch configmaps in the Kubernetes namespace shop";
        wait::holds(status.contains(missing), || status)
    });

    kubernetes.allow("carrack", "reviewer", &["patch configmaps"]);
    let published = || {
        let server_ca = fs::read_to_string(cluster.any().data_directory().join("server-ca.pem"))
            .expect("failed to read server-ca.pem");
        let found = kubernetes.config_map("shop", "carrack-server-ca")["server-ca.pem"].clone();
        wait::holds(found == json!(server_ca), || format!("{found}"))?;
        Ok(server_ca)
    };
    let before = wait::until("the ConfigMap to contain the server CA", published);

    cluster.carrack(&["ca", "rotate", "--server-ca"]).expect_output();
    wait::until("the ConfigMap to contain the new root", || {
        let now = published()?;
        wait::holds(now != before, || now)
    });
}

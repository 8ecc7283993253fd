//! Logins by the type `kubernetes`: the cluster is asked who has a token, and whether his account still stands.

use std::{fs, path::Path};

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::Answer,
    kubernetes::{Fault, Kubernetes},
    server::Server,
    wait,
};
use serde_json::{Value, json};

fn login(server: &Server, token: &str) -> Answer {
    let body = json!({ "AuthMethod": "k8s", "BearerToken": token, "Meta": { "pod": "web-1" } });
    server.client().send("POST", "/v1/acl/login", Some(&body)).expect("an answer comes")
}

#[track_caller]
fn assert_refused(answer: &Answer, status: u16, words: &str) {
    assert!(answer.status == status && answer.body.contains(words), "{words}: {} {}", answer.status, answer.body);
    if status == 503 {
        assert_eq!(answer.header("x-carrack-error-reason"), Some("platform_unavailable"), "{}", answer.body);
    }
}

/// Whether any file below holds these bytes.
fn is_written(directory: &Path, bytes: &[u8]) -> bool {
    fs::read_dir(directory).expect("it is a directory").flatten().any(|entry| {
        let path = entry.path();
        match path.is_dir() {
            true => is_written(&path, bytes),
            false => fs::read(&path).unwrap_or_default().windows(bytes.len()).any(|window| window == bytes),
        }
    })
}

/// Vault's Kubernetes auth took tokens of accounts that were deleted.
#[test]
fn a_pod_is_the_service_of_its_account_until_the_account_is_gone() {
    let mut cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    fs::write(path("ca.crt"), kubernetes.ca.trim_end()).expect("it is written");
    fs::write(path("reviewer"), &reviewer).expect("it is written");
    fs::write(path("pod"), kubernetes.token("shop", "web", &["carrack"])).expect("it is written");
    fs::write(path("config.json"), r#"{"BoundAudiences": ["carrack"]}"#).expect("it is written");

    let manage = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    let made = manage(&[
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
    assert!(made.contains(offered) && !made.contains(&reviewer), "{made}");

    // Nobody gets anything yet, and the refusal has the command that shows why.
    let show = ["login", "--method=k8s", "--bearer-token-file", &path("pod")];
    let refused = cluster.any().carrack("", &show).output_or_reason().unwrap_err();
    let who = "Permission denied: no binding rule of the auth method `k8s` grants anything to the service account web of the namespace shop";
    assert!(refused.contains(who) && refused.contains("next: run the suggested"), "{refused}");
    let (_, command) = refused.split_once("`carrack acl binding-rule test").expect("it names the command");
    let (command, _) = command.split_once('`').expect("the command ends");
    assert!(command.contains("serviceaccount.name=web serviceaccount.namespace=shop"), "{command}");
    let rule =
        ["acl", "binding-rule", "create", "--method=k8s", "--bind-type=service", "--bind-name=${serviceaccount.name}"];
    manage(&[&rule[..], &["--selector=serviceaccount.namespace == other"]].concat());
    let words: Vec<&str> = ["acl", "binding-rule", "test"].into_iter().chain(command.split_whitespace()).collect();
    assert!(manage(&words).contains("the rule's selector does not match this login"));
    manage(&[&rule[..], &["--selector=serviceaccount.namespace == shop"]].concat());
    assert!(manage(&words).contains("the service web"));

    // The token is sealed to a server that comes later, too.
    cluster.add("b");
    let sink = path("token");
    let late = cluster.server("b");
    wait::until("the new server can ask Kubernetes", || {
        late.carrack("", &[&show[..], &["--token-sink-file", &sink]].concat()).output_or_reason()
    });
    let secret = fs::read_to_string(&sink).expect("it is read");
    cluster.wait_until_known(&secret);
    let leaf = |service: &str| cluster.any().carrack(&secret, &["leaf", "get", service, "--out", &path(service)]);
    leaf("web").expect_output();
    leaf("api").output_or_reason().unwrap_err();
    let (bearer, out) = (format!("--bearer-token-file={}", path("pod")), format!("--out={}", path("in-one-step")));
    let with_login = |service| cluster.any().carrack("", &["leaf", "get", service, "--login=k8s", &bearer, &out]);
    with_login("web").expect_output();
    assert!(with_login("api").output_or_reason().unwrap_err().contains("Permission denied"));
    let own = cluster.any().client().with_token(&secret).read("/v1/acl/token/self").expect("it is known");
    assert_eq!(own["ServiceIdentities"], json!([{ "ServiceName": "web" }]));
    cluster.any().carrack(&secret, &["logout"]).expect_output();
    leaf("web").output_or_reason().unwrap_err();
    for server in &cluster.servers {
        assert!(!is_written(&server.data_directory(), reviewer.as_bytes()), "{}", server.name);
    }

    // With the account goes the token, and another account of its name is another.
    let made = login(cluster.any(), &kubernetes.token("shop", "web", &["carrack"])).json();
    let old = kubernetes.token("shop", "web", &["carrack"]);
    let secret = made["SecretID"].as_str().expect("a login has one").to_owned();
    let own = || cluster.any().client().with_token(&secret).send("GET", "/v1/acl/token/self", None);
    let leader = cluster.leader();
    let leader = cluster.servers.iter().find(|server| server.name == leader).expect("it is one of them");
    kubernetes.fail(Some(Fault::Status(404)));
    wait::until("the status says that nothing is known of the account", || {
        let status = leader.status(&cluster.token)?.to_string();
        wait::holds(status.contains("whether service accounts that have logged in still exist"), || status.clone())
    });
    assert_eq!(own().expect("an answer comes").status, 200, "what is not known ends no token");
    kubernetes.fail(None);
    kubernetes.delete_account("shop", "web");
    assert_refused(&login(cluster.any(), &old), 403, "the service account web of the namespace shop has been deleted");
    kubernetes.make_account("shop", "web");
    assert_refused(&login(cluster.any(), &old), 403, "was deleted and recreated after this credential was issued");
    wait::until("the token of an account that is gone ends", || {
        let answer = own()?;
        wait::holds(answer.status == 403, || answer.body.clone())
    });
}

/// Vault's Kubernetes auth took tokens that were for others: audiences were not passed on, or not looked at.
#[test]
fn each_refusal_says_which_token_is_meant_or_what_kubernetes_does() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let client = cluster.any().client().with_token(&cluster.token);
    let put = |token: &str, more: &Value| {
        let mut config =
            json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": token });
        for (name, value) in more.as_object().into_iter().flatten() {
            config[name] = value.clone();
        }
        let body = json!({ "Name": "k8s", "Type": "kubernetes", "Config": config });
        client.send("PUT", "/v1/acl/auth-method", Some(&body)).expect("an answer comes")
    };
    // Who may do nothing is refused with what to apply.
    kubernetes.make_account("carrack", "nobody");
    let refused = put(&kubernetes.token("carrack", "nobody", &[]), &json!({}));
    assert_refused(&refused, 400, "lacks the cluster-wide permission to create tokenreviews and get serviceaccounts");
    assert_refused(&refused, 400, "- kind: ServiceAccount\n  namespace: carrack\n  name: nobody\n");
    assert_refused(&put(&kubernetes.token("carrack", "reviewer", &["vault"]), &json!({})), 400, "the reviewer's token");
    for (config, status, words) in [
        (json!({ "ConsulNamespacePrefix": "k8s-" }), 400, "need MapNamespaces"),
        (json!({ "ServiceAccountJWT": "" }), 400, "ServiceAccountJWT is required"),
        (json!({ "ServiceAccountJWT": "<hidden>" }), 400, "none was written before"),
        (json!({ "Host": "", "ServiceAccountJWT": "" }), 400, "Host is required"),
        (json!({ "Host": "http://10.0.0.1" }), 400, "must begin with https://"),
        (json!({ "CACert": "none" }), 400, "CACert: "),
    ] {
        assert_refused(&put(&reviewer, &config), status, words);
    }

    // The timeout must cover four attempts on a busy machine. The pauses between them take up to a second.
    let settings = json!({ "Timeout": "5s", "BoundAudiences": ["carrack"] });
    let made = put(&reviewer, &settings);
    assert_eq!((made.status, &made.json()["Warning"]), (200, &Value::Null), "{}", made.body);
    let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}" });
    let ruled = client.send("PUT", "/v1/acl/binding-rule", Some(&rule)).expect("an answer comes");
    assert_eq!(ruled.status, 200, "{}", ruled.body);
    secrets(&cluster, &reviewer);

    let server = cluster.any();
    let good = kubernetes.token("shop", "web", &["carrack"]);
    let connections = kubernetes.connections();
    for _ in 0..5 {
        assert_eq!(login(server, &good).status, 200);
    }
    // The leader may ask for their account at the same time.
    assert!(kubernetes.connections() <= connections + 2, "each login makes a connection of its own");
    // What passes is tried again.
    kubernetes.refuse(2);
    assert_eq!(login(server, &good).status, 200);
    let read = json!({ "Description": "noted" });
    let path = format!("/v1/acl/token/{}", login(server, &good).json()["AccessorID"].as_str().expect("it has one"));
    let changed = client.send("PUT", &path, Some(&read)).expect("an answer comes");
    assert_refused(&changed, 400, "identifies its service account");
    kubernetes.annotate("shop", "web", "consul.hashicorp.com/service-name", "bank");
    let made = login(server, &good);
    assert_eq!(made.json()["ServiceIdentities"], json!([{ "ServiceName": "web" }]));
    assert!(made.header("x-carrack-note").is_some_and(|note| note.contains("AllowServiceNameAnnotation")));

    for (fault, status, words) in [
        (Fault::NoAudiences, 403, "did not confirm that the token is valid for the audience carrack"),
        (Fault::User("system:serviceaccount:shop:bank".into()), 403, "`sub` claim does not match"),
        (Fault::User("system:admin".into()), 403, "does not belong to a service account"),
        (Fault::User("system:serviceaccount:shop:../../secrets/x".into()), 403, "does not belong to a service account"),
        (Fault::Status(500), 503, "responded with HTTP status 500"),
        (Fault::Status(404), 503, "is it a Kubernetes API server?"),
        (Fault::Silence, 503, "the request timed out"),
    ] {
        kubernetes.fail(Some(fault));
        let refused = login(server, &good);
        assert_refused(&refused, status, words);
        assert!(!refused.body.contains(&good) && !refused.body.contains(&reviewer), "{}", refused.body);
    }
    // Who writes the method is not held up by that.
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
    kubernetes.end_token(&good);
    assert_refused(&login(server, &good), 403, "the auth method `k8s` refuses this token");
    kubernetes.end_token(&reviewer);
    let good = kubernetes.token("shop", "web", &["carrack"]);
    assert_refused(&login(server, &good), 503, "reviewer token (ServiceAccountJWT): Kubernetes returned HTTP 401");
}

#[test]
fn accounts_of_one_name_in_two_namespaces_are_two_services() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let client = cluster.any().client().with_token(&cluster.token);
    let put = |path: &str, body: &Value| {
        let answer = client.send("PUT", path, Some(body)).expect("an answer comes");
        assert_eq!(answer.status, 200, "{}", answer.body);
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
    for (theirs, ours) in [("shop", "shop"), ("billing", "k-billing")] {
        kubernetes.make_account(theirs, "web");
        let made = login(cluster.any(), &kubernetes.token(theirs, "web", &[])).json();
        assert_eq!(made["Namespace"], json!(ours), "{made}");
        let own = cluster.any().client().with_token(made["SecretID"].as_str().expect("a login has one"));
        let leaf = own.read("/v1/agent/connect/ca/leaf/web").expect("it is entitled");
        let uri = leaf["ServiceURI"].as_str().expect("a URI");
        assert!(uri.contains(&format!("/ns/{ours}/")), "{uri}");
    }
    kubernetes.make_account("other", "web");
    assert_refused(&login(cluster.any(), &kubernetes.token("other", "web", &[])), 403, "no binding rule");
}

/// Only a client that may write the auth method can read the reviewer token. Writing back a copy in which the token is
/// hidden keeps the stored token.
#[track_caller]
fn secrets(cluster: &Cluster, reviewer: &str) {
    let client = cluster.any().client().with_token(&cluster.token);
    let policy = json!({ "Name": "reader", "Rules": "acl = \"read\"" });
    assert_eq!(client.send("PUT", "/v1/acl/policy", Some(&policy)).expect("an answer comes").status, 200);
    let made = client.send("PUT", "/v1/acl/token", Some(&json!({ "Policies": [{ "Name": "reader" }] })));
    let made = made.expect("an answer comes").json();
    let reader = cluster.any().client().with_token(made["SecretID"].as_str().expect("a token has one"));
    let path = "/v1/acl/auth-method/k8s";
    let (mut hidden, shown) = (reader.read(path).expect("it is read"), client.read(path).expect("it is read"));
    assert_eq!(
        (&hidden["Config"]["ServiceAccountJWT"], &shown["Config"]["ServiceAccountJWT"]),
        (&json!("<hidden>"), &json!(reviewer))
    );
    let reads = |actor: &str| crate::audit::list(cluster, &["--action", "auth-method.read-secret", "--actor", actor]);
    let own = client.read("/v1/acl/token/self").expect("the token exists");
    assert_eq!([&own, &made].map(|it| reads(it["AccessorID"].as_str().expect("a token")).is_empty()), [false, true]);
    let written = client.send("PUT", path, Some(&hidden)).expect("an answer comes");
    assert_eq!((written.status, &written.json()), (200, &shown), "{}", written.body);
    hidden["Config"]["ServiceAccountJWT"] = json!(reviewer);
    assert_eq!(hidden, shown);
}

#[test]
fn an_agent_joins_by_the_token_of_its_pod_and_is_named_by_its_host() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let directory = tempfile::tempdir().expect("a directory");
    let shown = directory.path().join("token");
    fs::write(&shown, kubernetes.token("shop", "web", &[])).expect("it is written");
    let client = cluster.any().client().with_token(&cluster.token);
    let config =
        json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer });
    for (path, body) in [
        ("/v1/acl/auth-method", json!({ "Name": "k8s", "Type": "kubernetes", "Config": config })),
        ("/v1/acl/binding-rule", json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "web" })),
    ] {
        let made = client.send("PUT", path, Some(&body)).expect("an answer comes");
        assert_eq!(made.status, 200, "{}", made.body);
    }
    let mut agent = Agent::new("agent", directory.path());
    let server = format!("http://{}", cluster.any().http);
    agent.flags = ["--login", "k8s", "--bearer-token-file", &shown.display().to_string(), "--http-addr", &server]
        .map(Into::into)
        .into();
    // A rule that gives a service makes nobody a node.
    let refused = agent.start_in_vain(None).output_or_reason().expect_err("no rule names a node");
    assert!(refused.contains("--bind-type node --bind-name '${pod.uid}'"), "{refused}");
    let rule = json!({ "AuthMethod": "k8s", "BindType": "node", "BindName": "${pod.node}",
        "Selector": "serviceaccount.namespace == shop and pod.name == \"web-1\"" });
    let made = client.send("PUT", "/v1/acl/binding-rule", Some(&rule)).expect("an answer comes");
    assert_eq!(made.status, 200, "{}", made.body);
    agent.start(None);
    agent.wait_until_ready();
    let agents = client.read("/v1/carrack/agents").expect("a list");
    assert_eq!(agents[0]["NodeName"], "host-of-web", "{agents}");
    agent.kill();
    // The same command line goes on with what has joined, when the pod's token is gone.
    let token = fs::read(&shown).expect("it is there");
    fs::remove_file(&shown).expect("it is there");
    agent.flags.push("--leave-on-stop".into());
    agent.start(None);
    agent.wait_until_ready();
    // Its record ends with its pod, and a container that is started again in the same pod joins anew.
    assert!(agent.stop(), "it ends cleanly");
    assert_eq!(client.read("/v1/carrack/agents").expect("a list"), json!([]));
    fs::write(&shown, token).expect("it is written");
    agent.start(None);
    agent.wait_until_ready();
    assert_eq!(client.read("/v1/carrack/agents").expect("a list")[0]["NodeName"], "host-of-web");
}

#[test]
fn pods_find_the_server_ca_in_a_config_map_which_follows_its_rotation() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let client = cluster.any().client().with_token(&cluster.token);
    let put = |namespaces: &Value| {
        let config = json!({
            "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer,
            "PublishServerCATo": namespaces,
        });
        let method = json!({ "Name": "k8s", "Type": "kubernetes", "Config": config });
        client.send("PUT", "/v1/acl/auth-method", Some(&method)).expect("an answer comes")
    };
    assert_refused(&put(&json!(["shop/../kube-system"])), 400, "PublishServerCATo must contain at most 256 valid");
    assert_eq!(put(&json!(["shop"])).status, 200);
    wait::until("the status to say what is in the way", || {
        let status = client.read("/v1/carrack/status").expect("a status").to_string();
        let missing = "may not create and patch configmaps in the Kubernetes namespace shop";
        wait::holds(status.contains(missing), || status)
    });
    kubernetes.allow("carrack", "reviewer", &["patch configmaps"]);
    let published = || {
        let own = fs::read_to_string(cluster.any().data_directory().join("server-ca.pem")).expect("servers have it");
        let found = kubernetes.config_map("shop", "carrack-server-ca")["server-ca.pem"].clone();
        wait::holds(found == json!(own), || format!("{found}"))?;
        Ok(own)
    };
    let before = wait::until("the roots to be there", published);
    cluster.carrack(&["ca", "rotate", "--server-ca"]).expect_output();
    wait::until("the new root to be there too", || {
        let now = published()?;
        wait::holds(now != before, || now)
    });
}

//! Operating a `kubernetes` auth method: renewing its token, sidecar agents, and partial failures of background tasks.

use std::fs;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::CommandResult,
    kubernetes::{Fault, Kubernetes},
    ports::free_address,
    wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

const METHOD: &str = "/v1/acl/auth-method/k8s";

/// One server with the auth method `k8s`, and a binding rule that maps each Kubernetes service account to the service
/// of the same name.
struct Setup {
    cluster: Cluster,
    kubernetes: Kubernetes,
    directory: TempDir,
}

impl Setup {
    fn new(mut config: Value) -> Self {
        let (kubernetes, reviewer) = Kubernetes::with_reviewer();
        config["Host"] = json!(kubernetes.address.to_string());
        config["CACert"] = json!(kubernetes.ca);
        config["ServiceAccountJWT"] = json!(reviewer);
        let setup = Self {
            cluster: Cluster::form(1),
            kubernetes,
            directory: tempfile::tempdir().expect("failed to create a temporary directory"),
        };

        let method = json!({ "Name": "k8s", "Type": "kubernetes", "DisplayName": "Production", "MaxTokenTTL": "1h", "Config": config });
        setup.put("/v1/acl/auth-method", &method);
        let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}" });
        setup.put("/v1/acl/binding-rule", &rule);
        setup
    }

    #[track_caller]
    fn put(&self, path: &str, body: &Value) {
        let client = self.cluster.client();
        let response = client.send("PUT", path, Some(body)).expect("the server did not respond");
        assert_eq!(response.status, 200, "{}", response.body);
    }

    fn read(&self, path: &str) -> Value {
        self.cluster.client().read(path).expect("the GET request failed")
    }

    fn problems(&self) -> String {
        self.read("/v1/carrack/status")["Problems"].to_string()
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        fs::write(&path, text).expect("failed to write the file");
        path.display().to_string()
    }

    #[track_caller]
    fn method(&self, arguments: &[&str]) -> CommandResult {
        let result = self.cluster.carrack(&[&["acl", "auth-method"], arguments].concat());
        assert_eq!(result.code, Some(0), "{result:?}");
        result
    }

    #[track_caller]
    fn login(&self, namespace: &str, account: &str) -> Value {
        self.kubernetes.create_account(namespace, account);
        let body = json!({ "AuthMethod": "k8s", "BearerToken": self.kubernetes.token(namespace, account, &[]) });
        let response =
            self.cluster.any().client().send("POST", "/v1/acl/login", Some(&body)).expect("the server did not respond");
        assert_eq!(response.status, 200, "{}", response.body);
        response.json()
    }

    fn agent(&self, name: &str, account: &str) -> Agent {
        let token = self.file(&format!("{name}.jwt"), &self.kubernetes.token("shop", account, &[]));
        let mut agent = Agent::new(name, self.directory.path());
        let server = format!("http://{}", self.cluster.any().http);
        agent.flags = ["--login", "k8s", "--bearer-token-file", &token, "--http-addr", &server].map(Into::into).into();
        agent
    }
}

#[test]
fn renewing_the_reviewer_token_keeps_the_other_settings() {
    let setup = Setup::new(json!({ "Timeout": "7s" }));
    setup.put("/v1/namespace", &json!({ "Name": "billing" }));
    setup.method(&["update", "k8s", "--namespace-rule", "billing=serviceaccount.namespace == billing"]);
    assert!(setup.method(&["read", "k8s"]).output.contains("billing for serviceaccount.namespace == billing"));
    let mut expected = setup.read(METHOD);

    let short = setup.kubernetes.expiring_token("carrack", "reviewer", 600);
    let updated = setup.method(&["update", "k8s", "--kubernetes-service-account-jwt", &setup.file("short", &short)]);
    assert!(updated.output.contains("expires at") && !updated.output.contains(&short), "{updated:?}");
    assert!(setup.problems().contains("of the auth method `k8s` expires at"), "{}", setup.problems());

    let actual = setup.read(METHOD);
    expected["Config"]["ServiceAccountJWT"] = json!(short);
    expected["ModifyIndex"] = actual["ModifyIndex"].clone();
    assert_eq!(actual, expected);

    let long = setup.file("long", &setup.kubernetes.expiring_token("carrack", "reviewer", 365 * 86_400));
    let host = setup.kubernetes.address.to_string();
    let ca = setup.file("ca", &setup.kubernetes.ca);
    let create = ["create", "--name=k8s", "--type=kubernetes", "--kubernetes-host", &host, "--kubernetes-ca-cert", &ca];
    let replaced = setup.method(&[&create[..], &["--kubernetes-service-account-jwt", &long]].concat());
    assert!(replaced.errors.contains("dropped these settings: DisplayName, MaxTokenTTL, Timeout;"), "{replaced:?}");
    assert!(!setup.problems().contains("reviewer"), "{}", setup.problems());
    assert_eq!(setup.login("billing", "web")["Namespace"], "billing");

    setup.method(&["update", "--name=k8s", "--no-namespace-rules", "--max-token-ttl=1h"]);
    setup.method(&["update", "k8s", "--max-token-ttl=0s"]);
    let cleared = setup.read(METHOD);
    assert_eq!((&cleared["NamespaceRules"], &cleared["MaxTokenTTL"]), (&Value::Null, &Value::Null));
}

#[test]
fn a_login_prints_the_servers_note_and_the_kubernetes_rejection_reason() {
    let setup = Setup::new(json!({ "MapNamespaces": true, "ConsulNamespaceOverrides": { "shop": "" } }));
    let namespace = setup.login("shop", "web")["Namespace"].clone();
    assert_eq!(namespace.as_str().unwrap_or("default"), "default");

    let login = |audiences: &[&str]| {
        let token = setup.file("pod", &setup.kubernetes.token("shop", "web", audiences));
        setup.cluster.any().carrack("", &["login", "--method=k8s", "--bearer-token-file", &token])
    };
    setup.kubernetes.annotate("shop", "web", "consul.hashicorp.com/service-name", "bank");
    let annotated = login(&[]);
    assert!(annotated.code == Some(0) && annotated.errors.contains("AllowServiceNameAnnotation"), "{annotated:?}");

    let refused = login(&["https://vault.example.org"]);
    assert!(refused.errors.contains("is invalid for the target audiences"), "{refused:?}");
}

#[test]
fn failing_namespaces_do_not_affect_the_others() {
    let setup = Setup::new(json!({}));
    setup.kubernetes.allow("carrack", "reviewer", &["patch configmaps"]);

    // Create more service accounts than the server checks in one batch, in a namespace that sorts before `shop`.
    let accounts: Vec<String> = (0..20).map(|number| format!("account-{number:02}")).collect();
    for account in &accounts {
        setup.login("broken-a", account);
    }
    let secret = setup.login("shop", "web")["SecretID"].as_str().expect("the token has no SecretID").to_owned();

    setup.kubernetes.fail(Some(Fault::Namespaces("broken", 403)));
    setup.kubernetes.delete_account("shop", "web");
    let config = setup.file("config", r#"{"PublishServerCATo": ["broken-a", "broken-b", "shop"]}"#);
    setup.method(&["update", "k8s", "--config", &config]);

    wait::until("the healthy namespace to be served, and each failure to be named", || {
        let response = setup.cluster.any().client().with_token(&secret).send("GET", "/v1/acl/token/self", None)?;
        wait::holds(response.status == 403, || response.body.clone())?;
        wait::holds(!setup.kubernetes.config_map("shop", "carrack-server-ca").is_null(), || "no ConfigMap".into())?;

        let problems = setup.problems();
        let names_accounts = accounts.iter().all(|account| problems.contains(&format!("broken-a/{account}")));
        let names_namespaces = problems.contains("namespace broken-a") && problems.contains("namespace broken-b");
        wait::holds(names_accounts && names_namespaces, || problems)
    });

    setup.kubernetes.fail(None);
    wait::until("the problems to clear", || {
        let problems = setup.problems();
        wait::holds(!problems.contains("broken"), || problems)
    });
}

#[test]
fn status_names_each_federated_bundle_that_cannot_be_refreshed() {
    let setup = Setup::new(json!({}));
    let url = format!("https://{}/bundle", free_address());
    let document = setup.cluster.carrack(&["bundle", "show"]).expect_output();
    let file = setup.file("bundle", &document);

    for domain in ["a.example", "b.example"] {
        setup.cluster.carrack(&["bundle", "federate", domain, &url, "--bundle", &file]).expect_output();
    }

    wait::until("the status to report both bundles", || {
        let problems = setup.problems();
        wait::holds(problems.contains("a.example cannot be") && problems.contains("b.example cannot be"), || problems)
    });
}

#[test]
fn a_displaced_or_removed_agent_logs_in_again_when_restarted() {
    let mut setup = Setup::new(json!({}));
    let mut first = setup.agent("first", "web");
    let mut second = setup.agent("second", "web");

    let selector = r#"serviceaccount.namespace == "shop" and serviceaccount.name == "web""#;
    let advice = first.run_until_exit(None).errors;
    assert!(
        advice.contains(&format!("--selector '{selector}' --bind-type node --bind-name '${{pod.node}}'")),
        "{advice}"
    );

    // The mock Kubernetes API reports the same pod for both tokens, so both agents get the same node name.
    let rule = json!({ "AuthMethod": "k8s", "BindType": "node", "BindName": "${pod.uid}", "Selector": selector });
    setup.put("/v1/acl/binding-rule", &rule);
    for agent in [&mut first, &mut second] {
        agent.start(None);
        agent.wait_until_ready();
    }
    assert!(second.log().contains("this agent displaces"), "{}", second.log());

    second.kill();
    first.kill();
    first.start(None);
    first.wait_until_ready();
    assert!(first.log().contains("logged in again with a new key"), "{}", first.log());

    let node = setup.read("/v1/carrack/agents")[0]["NodeName"].as_str().expect("the agent has no NodeName").to_owned();
    setup.cluster.carrack(&["agent", "remove", &node]).expect_output();
    first.kill();
    first.start(None);
    first.wait_until_ready();

    // While all servers are down, a restarted agent keeps its identity and starts.
    first.kill();
    setup.cluster.kill_all();
    first.start(None);
    wait::until("the agent to listen", || first.client().send("GET", "/readyz", None));
    assert_eq!(first.log().matches("logged in again").count(), 2, "{}", first.log());
}

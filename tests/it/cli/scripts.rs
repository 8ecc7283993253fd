//! What scripts rely on: exit codes, complete lists, errors as JSON, and advice for common mistakes.

use std::{fs, thread};

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::Carrack,
    load::csr,
    openssl::expect_openssl,
    renewal::Renewal,
    rotation::{rotate, wait_until_over},
    tokens, wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

fn json_error(errors: &str) -> Value {
    serde_json::from_str(errors).unwrap_or_else(|error| panic!("standard error is not valid JSON ({error}): {errors}"))
}

#[test]
fn an_error_is_json_with_its_code_and_request_id() {
    let cluster = Cluster::form(1);
    let secret = "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6";

    let refused = cluster.any().carrack(secret, &["acl", "token", "list", "--format", "json"]);
    let error = json_error(&refused.errors);
    assert_eq!((refused.code, &error["Status"], &error["Reason"]), (Some(1), &json!(403), &json!("token_not_found")));
    assert!(error["RequestID"].is_string() && error["Code"] != "http_error", "{error}");

    let usage = Carrack::new(["status", secret, "--format=json"]).run();
    assert_eq!((usage.code, &json_error(&usage.errors)["Code"]), (Some(2), &json!("usage")));
    assert!(!usage.errors.contains(secret), "{usage:?}");
}

#[test]
fn lists_follow_their_cursor() {
    const COUNT: usize = 1010;
    let cluster = Cluster::form(1);
    let client = cluster.client();
    let request = csr(&cluster, "web");
    let sign = |slot: usize| {
        let body = json!({ "Csr": request, "Slot": slot.to_string() });
        wait::until("a certificate", || {
            let response = client.send("PUT", "/v1/carrack/sign", Some(&body))?;
            wait::holds(response.status == 200, || response.body.clone())
        });
    };

    thread::scope(|scope| {
        (0..10).for_each(|first| drop(scope.spawn(move || (first..COUNT).step_by(10).for_each(sign))))
    });

    let first_page = client.read("/v1/carrack/leaves").expect("failed to read a page of the leaf list");
    assert_eq!((first_page["Leaves"].as_array().map(Vec::len), &first_page["IsCut"]), (Some(1000), &json!(true)));

    let listed = cluster.carrack(&["leaf", "list", "--format", "json"]).expect_json();
    assert_eq!(listed.as_array().map(Vec::len), Some(COUNT));
    assert_eq!(cluster.carrack(&["leaf", "list"]).expect_output().lines().count(), COUNT + 1);
}

#[test]
fn a_watch_fails_if_its_rotation_is_rolled_back() {
    let cluster = Cluster::form(1);

    let watched = thread::scope(|scope| {
        let command = cluster.any().command(&cluster.token, &["ca", "rotate", "--pause-before", "activate", "--watch"]);
        let watch = scope.spawn(|| command.run());
        wait::until("the pause", || {
            let status = cluster.carrack(&["ca", "status"]).output_or_reason()?;
            wait::holds(status.contains(": paused"), || status)
        });

        cluster.carrack(&["ca", "rollback"]).expect_output();
        watch.join().expect("the thread that runs the command panicked")
    });

    assert!(watched.code == Some(1) && watched.errors.contains("was rolled back"), "{watched:?}");
    assert!(cluster.carrack(&["ca", "status", "--watch"]).expect_output().contains("was rolled back"));
}

#[test]
fn a_watch_names_a_stopped_and_a_removed_agent_and_waits_for_neither() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    for name in ["first", "second"] {
        let mut agent = Agent::new(name, directory.path());
        agent.start(Some(&cluster.agent_token(name)));
        agent.wait_until_ready();
        assert!(agent.stop());
    }

    let page = cluster.client().read("/v1/carrack/agents?after=first");
    assert_eq!(page.expect("failed to read a page of the agent list")[0]["NodeName"], "second");

    cluster.carrack(&["agent", "remove", "first"]).expect_output();
    let rotation = rotate(&cluster, &[]);
    wait_until_over(&cluster, rotation);

    let watched = cluster.carrack(&["ca", "status", "--watch"]).expect_output();
    assert!(watched.contains(" finished: ") && watched.contains("the removed agent first"), "{watched}");
    assert!(watched.contains("the disconnected agent second"), "{watched}");
}

#[test]
fn a_blocking_read_of_an_expanded_token_returns_when_the_token_changes() {
    let cluster = Cluster::form(1);
    let client = cluster.client();
    let token = cluster.carrack(&["acl", "token", "create", "--service-identity", "web", "--format", "json"]);
    let path =
        format!("/v1/acl/token/{}", token.expect_json()["AccessorID"].as_str().expect("the token has no AccessorID"));

    let index = |query: &str| {
        let response =
            client.send("GET", &format!("{path}?expanded{query}"), None).expect("the server did not respond");
        response
            .header("x-consul-index")
            .expect("the response has no Consul index")
            .parse::<u64>()
            .expect("the Consul index is not a number")
    };

    let before = index("");
    client.send("PUT", &path, Some(&json!({ "Description": "changed" }))).expect("the server did not respond");
    assert!(index(&format!("&index={before}&wait=10s")) > before);
}

#[test]
fn renewal_rereads_its_token_file() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let file = directory.path().join("token");
    let write_token = || {
        let token = cluster.carrack(&["acl", "token", "create", "--service-identity", "web", "--format", "json"]);
        let token = token.expect_json();
        fs::write(&file, tokens::secret(&token)).expect("failed to write the file");
        token["AccessorID"].as_str().expect("the token has no AccessorID").to_owned()
    };

    let old = write_token();
    let flags = ["--token", &format!("@{}", file.display())];
    let renewal = Renewal::start(&cluster, "web", &directory.path().join("tls"), &flags);
    let first = renewal.wait_for_new_leaf("");

    write_token();
    cluster.carrack(&["acl", "token", "delete", &old]).expect_output();
    cluster.carrack(&["ca", "rotate"]).expect_output();
    renewal.wait_for_new_leaf(&first);
}

#[test]
fn common_mistakes_get_advice_that_applies() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let assert_advice = |arguments: &[&str], code: i32, advice: &str| {
        let result = cluster.carrack(arguments);
        assert!(result.code == Some(code) && result.errors.contains(advice), "{result:?}");
    };

    assert_advice(&["agent", "cache"], 1, "the address of an agent");
    assert_advice(&["ca", "config", "LeafCertTLL=24h"], 1, "`LeafCertTLL`");
    assert_advice(&["ca", "config", "LeafCertTLL=24h"], 1, "did you mean LeafCertTTL?");

    let request = ["req", "-new", "-nodes", "-newkey", "ed25519", "-subj", "/CN=web", "-keyout", &path("key")];
    expect_openssl(&[&request[..], &["-out", &path("csr")]].concat());
    assert_advice(&["sign", "--csr", &path("csr")], 1, ".carrack/ns/default/dc/dc1/svc/SERVICE");

    assert_advice(&["leaf", "get", "web", "--out", &path("csr/web")], 1, "cannot write to the directory");
    assert_eq!(cluster.carrack(&["leaf", "list", "--format", "json"]).expect_json(), json!([]));
    assert_advice(&["leaf", "get", "web", "--out", &path("web"), "--ttl", "7d"], 0, "sooner than --ttl 7d");
    assert_eq!(cluster.carrack(&["leaf", "get", "web", "--out", &path("web"), "--ttl", "3d"]).errors, "");

    // The API must return `7d` as `168h`, because Go's duration parser has no unit for days.
    cluster.carrack(&["ca", "config", "LeafCertTTL=7d"]).expect_output();
    let written = cluster.client().read("/v1/connect/ca/configuration");
    assert_eq!(written.expect("failed to read the CA configuration")["Config"]["LeafCertTTL"], "168h");

    assert_advice(&["jwt", "get", "web", "--audience", "a", "--ttl", "2h"], 0, "at most 1h");
    assert_eq!(Carrack::new(["version"]).run().expect_output(), Carrack::new(["--version"]).run().expect_output());

    let rule = ["--selector", "unix.uid == 1", "--bind-type", "service", "--bind-name", "web"];
    cluster.carrack(&[&["acl", "binding-rule", "create", "--method", "unix"], &rule[..]].concat()).expect_output();
    for (method, count) in [("unix", 1), ("other", 0)] {
        let rules = cluster.carrack(&["acl", "binding-rule", "list", "--method", method, "--format", "json"]);
        assert_eq!(rules.expect_json().as_array().map(Vec::len), Some(count));
    }

    let start_page = cluster.any().client().send("GET", "/", None).expect("the server did not respond");
    assert_eq!(start_page.header("location"), Some("/ui/"));
}

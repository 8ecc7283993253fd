//! Follows `docs/guides/namespaces.md` with the CLI, servers and an agent: two teams each have a service named `web`.

use carrack_tests::{agent::Agent, cluster::Cluster, command::CommandResult, http::get, leaf::leaf_path, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

mod commands;

fn json_field(result: CommandResult, field: &str) -> String {
    let json: Value = result.expect_json();
    json[field].as_str().unwrap_or_else(|| panic!("the field {field} is missing from {json}")).to_owned()
}

fn as_json<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &["--format", "json"]].concat()
}

#[test]
fn namespaces_isolate_same_named_services_and_deletion_denies_their_connections() {
    let cluster = Cluster::form(3);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let run = |token: &str, arguments: &[&str]| cluster.any().carrack(token, arguments);
    let manage = |arguments: &[&str]| run(&cluster.token, arguments);

    let rules = directory.path().join("administrators.hcl");
    let text = "acl = \"write\"\r\nservice_prefix \"\" {\r\n  policy = \"write\"\r\n  intentions = \"write\"\r\n}\r\n";
    std::fs::write(&rules, text).expect("failed to write the file");
    let rules = format!("@{}", rules.display());

    let mut administrators = Vec::new();
    for team in ["team-a", "team-b"] {
        manage(&["namespace", "create", team, "--description", "a team"]).expect_output();
        let within = ["--namespace", team];
        let policy = ["acl", "policy", "create", "--name", "administrators", "--rules", &rules];
        manage(&[&within[..], &policy].concat()).expect_output();
        let token = ["acl", "token", "create", "--policy", "administrators"];
        administrators.push(json_field(manage(&as_json(&[&within[..], &token].concat())), "SecretID"));
    }

    let listed = manage(&["namespace", "list"]).expect_output();
    assert!(listed.contains("default") && listed.contains("team-a"), "{listed}");

    // An administrator's commands default to the namespace of the administrator's token.
    let web = as_json(&["acl", "token", "create", "--service-identity", "web"]);
    let web_tokens: Vec<String> =
        administrators.iter().map(|secret| json_field(run(secret, &web), "SecretID")).collect();
    let refused = run(&administrators[0], &["acl", "token", "create", "--service-identity", "team-b/web"]);
    assert!(refused.output_or_reason().unwrap_err().contains("in namespace `team-a` cannot link to"));

    let out = directory.path().join("leaf");
    for service in ["web", "team-a/web"] {
        run(&web_tokens[0], &["leaf", "get", service, "--out", &out.display().to_string()]).expect_output();
    }
    let refused = run(&web_tokens[0], &["leaf", "get", "team-b/web", "--out", &out.display().to_string()]);
    assert!(refused.output_or_reason().unwrap_err().contains("service:write"));

    // One agent serves both `web` services, each with its own identity.
    let host = Agent::join(&cluster, "n1", directory.path());
    let uri = |secret: &str| {
        let response = get(&host.client().with_token(secret), &leaf_path("web"));
        assert_eq!(response.status, 200, "{}", response.body);
        response.json()["ServiceURI"].as_str().expect("the leaf has no ServiceURI").to_owned()
    };
    let a = uri(&web_tokens[0]);
    let b = uri(&web_tokens[1]);
    assert!(a.contains("/ns/team-a/") && b.contains("/ns/team-b/"), "{a} {b}");

    // Only the team that owns the destination service may write an intention for it.
    run(&administrators[1], &["intention", "create", "team-a/web", "web", "--allow"]).expect_output();
    let refused = run(&administrators[0], &["intention", "create", "web", "team-b/web", "--allow"]);
    assert!(refused.output_or_reason().unwrap_err().contains("intention:write"));

    let authorize = |client: &str| {
        let request = json!({ "Target": "web", "ClientCertURI": client, "ClientCertSerial": "01" });
        let client = host.client().with_token(&web_tokens[1]);
        client.send("POST", "/v1/agent/connect/authorize", Some(&request)).map(|response| response.json())
    };
    wait::until("the agent to receive the intention", || {
        let response = authorize(&a)?;
        wait::holds(response["Authorized"] == json!(true), || response.to_string())
    });
    assert_eq!(authorize(&b).expect("the server did not respond")["Authorized"], json!(false));

    // Deleting a non-empty namespace first lists its contents and requires `--force`.
    let refused = manage(&["namespace", "delete", "team-a"]).output_or_reason().unwrap_err();
    assert!(
        refused.contains("2 tokens, 1 policy, 0 roles and 1 intention") && refused.contains("--force"),
        "{refused}"
    );

    manage(&["namespace", "delete", "team-a", "--force"]).expect_output();
    wait::until("the agent to report the deleted namespace", || {
        let response = authorize(&a)?;
        let reason = response["Reason"].as_str().unwrap_or_default();
        wait::holds(reason.contains("`team-a` has been deleted"), || response.to_string())
    });
    let read = manage(&["namespace", "read", "team-a"]).expect_output();
    assert!(read.contains("Name reusable at"), "{read}");
}

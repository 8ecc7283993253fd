//! The audit log resists floods and impersonation by less privileged users, and records each outcome accurately.

use std::{fs, io::Write};

use carrack_tests::{
    audit::{list, one},
    cluster::Cluster,
    command::Carrack,
    http::{Http, put, request_id},
    server::Start,
    tokens::{self, team_administrator},
    wait,
};
use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

#[test]
fn delegated_writes_displace_no_operator_record_and_status_reports_the_overflow() {
    let mut cluster = Cluster::builder(1).flags(&["--audit-size-max", "1MiB"]).form();
    let team = team_administrator(&cluster.client());
    let is_reported = |cluster: &Cluster| cluster.carrack(&["status", "--quiet"]).output.contains("[audit_overflow]");
    assert!(!is_reported(&cluster));

    let write = |number: usize| {
        let body = json!({ "Action": "allow", "Description": format!("{number:0>500}") });
        put(&team, "/v1/connect/intentions/exact?source=a&destination=b", &body)
    };
    let first = write(0);
    (1..500).for_each(|number| drop(write(number)));

    for _ in 0..2 {
        wait::until("the status to report audit_overflow", || wait::holds(is_reported(&cluster), String::new));
        assert!(list(&cluster, &["--request-id", request_id(&first)]).is_empty());
        assert_eq!(one(&cluster, &["--action", "token.bootstrap"])["Log"], "archive");
        one(&cluster, &["--action", "namespace.create", "--log", "changes"]);
        wait::until("intact logs", || cluster.carrack(&["audit", "verify"]).output_or_reason());
        cluster.kill_all();
        cluster.server("a").start(Start::Again);
        cluster.wait_until_all_issue();
    }
}

#[test]
fn a_reused_accessor_is_shown_with_its_namespace_and_creation_index() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let team = team_administrator(&operator);
    let accessor = "11111111-2222-4333-8444-555555555555";

    let actors = [(&operator, "global-management"), (&team, "admin")].map(|(creator, policy)| {
        let token = json!({ "AccessorID": accessor, "Description": "alice", "Policies": [{ "Name": policy }] });
        let token = tokens::create(creator, &token);
        let client = operator.with_token(tokens::secret(&token));
        let written = put(&client, "/v1/acl/policy", &json!({ "Name": "p" }));
        assert_eq!(creator.send("DELETE", &format!("/v1/acl/token/{accessor}"), None).unwrap().status, 200);
        let record = one(&cluster, &["--request-id", request_id(&written)]);
        assert_eq!(record["Actor"]["CreateIndex"], token["CreateIndex"]);
        (record["Actor"]["Namespace"].clone(), record["Delegated"] == true)
    });

    assert_eq!(actors, [(json!("default"), false), (json!("team"), true)]);
    let text = cluster.carrack(&["audit", "list", "--target", "policy/team/p"]).expect_output();
    assert!(text.replace("policy/team/p", "").contains("team"), "{text}");
}

#[test]
fn only_a_change_is_a_success_and_a_hidden_object_is_a_denial() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let team = team_administrator(&operator);
    let outcome = |client: &Http, method: &str, path: &str, body: Option<&Value>| {
        let response = client.send(method, path, body).unwrap();
        (response.status, one(&cluster, &["--request-id", request_id(&response)])["Outcome"].clone())
    };

    let entry =
        json!({ "Kind": "service-intentions", "Name": "db", "Sources": [{ "Name": "web", "Action": "allow" }] });
    assert_eq!(outcome(&operator, "PUT", "/v1/config", Some(&entry)), (200, json!("success")));
    assert_eq!(outcome(&operator, "PUT", "/v1/config?cas=1", Some(&entry)), (200, json!("failed")));
    assert_eq!(outcome(&operator, "DELETE", "/v1/config/service-intentions/absent", None), (200, json!("unchanged")));

    let own = operator.read("/v1/acl/token/self").unwrap();
    let path = format!("/v1/acl/token/{}", own["AccessorID"].as_str().unwrap());
    assert_eq!(outcome(&team, "GET", &path, None), (404, json!("denied")));

    let forged = operator.with_header("origin", "http://other.example").post_form("/ui/actions/halt", "").unwrap();
    let record = one(&cluster, &["--request-id", request_id(&forged)]);
    assert_eq!([&record["Action"], &record["Outcome"]], ["ui.request", "denied"]);
}

#[test]
fn copies_in_other_formats_are_verified_and_a_file_without_records_is_named() {
    let cluster = Cluster::form(1);
    let log = fs::read_to_string(cluster.any().data_directory().join("audit/changes-0000000001.jsonl")).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let verify = |name: &str, bytes: Vec<u8>| {
        let path = directory.path().join(name);
        fs::write(&path, bytes).unwrap();
        Carrack::new(["audit", "verify", "--path", path.to_str().unwrap()]).run()
    };
    let gzip = |text: &str| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    };
    let utf16 = |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let docker = |text: &str| {
        let lines = text.lines().map(|line| format!("{}\n", json!({ "log": format!("{line}\n"), "stream": "stdout" })));
        lines.collect::<String>().into_bytes()
    };
    // logrotate's `copytruncate` leaves NULs before the first line.
    let truncated = |text: &str| format!("\0\0\0\0{text}").into_bytes();

    for encode in [gzip as fn(&str) -> Vec<u8>, utf16, docker, truncated] {
        verify("copy", encode(&log)).expect_output();
        let changed = verify("copy", encode(&log.replacen("root.activate", "root.activatf", 1)));
        assert!(changed.code == Some(3) && changed.output.contains("was changed"), "{changed:?}");
    }

    fs::write(directory.path().join("copy"), &log).unwrap();
    let other = directory.path().join("other.log");
    fs::write(&other, "no record\n").unwrap();
    let paths = ["--path", &format!("{}/copy", directory.path().display()), "--path", other.to_str().unwrap()];
    let [verified, listed] =
        ["verify", "list"].map(|command| Carrack::new([&["audit", command][..], &paths].concat()).run());
    assert!(verified.code == Some(3) && verified.output.contains("other.log"), "{verified:?}");
    assert!(listed.code == Some(0) && listed.errors.contains("other.log"), "{listed:?}");
}

#[test]
fn a_server_with_a_replaced_disk_does_not_look_like_tampering() {
    let mut cluster = Cluster::form(3);
    let directory = tempfile::tempdir().unwrap();
    let heads = directory.path().join("heads.json").display().to_string();
    let saved = wait::until("the heads of the audit logs", || {
        cluster.carrack(&["audit", "verify", "--format", "json"]).output_or_reason()
    });
    fs::write(&heads, saved).unwrap();

    cluster.server("c").kill();
    cluster.carrack(&["members", "remove", "c"]).expect_output();
    cluster.server("c").wipe();
    cluster.servers.retain(|server| server.name != "c");
    cluster.add("c");
    cluster.wait_until_voting("c");

    // Retry `audit verify`, because the other servers may not be able to reach the new server `c` yet.
    wait::until("the verification to succeed", || {
        let verified = cluster.carrack(&["audit", "verify", "--heads", &heads]);
        let text = format!("{verified:?}");
        wait::holds(verified.code == Some(0) && text.contains("replaced"), || text)
    });
}

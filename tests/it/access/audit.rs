//! The audit log of real servers: what it records, that it survives failures, and that tampering is detected.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use carrack_tests::{
    agent::Agent,
    audit::{list, one},
    cluster::Cluster,
    http::{put, request_id},
    platform::Platform,
    server::{Server, Start},
    status::{wait_for_problem, wait_until_resolved},
    tokens, wait,
    wan::Wan,
};
use serde_json::json;

fn first_file(server: &Server) -> PathBuf {
    server.data_directory().join("audit/changes-0000000001.jsonl")
}

#[test]
fn a_change_record_has_its_actor_and_values_and_survives_a_server_crash() {
    let mut cluster = Cluster::form(3);
    let follower = cluster.followers().remove(0);
    let anonymous = cluster.server(&follower).client();
    let token = cluster.token.clone();
    let admin = anonymous.with_token(&token);
    let platform = Platform::new();
    put(&admin, "/v1/acl/auth-method", &platform.method("sso", &[]));
    put(
        &admin,
        "/v1/acl/binding-rule",
        &json!({ "AuthMethod": "sso", "BindType": "policy", "BindName": "global-management" }),
    );

    let login = json!({ "AuthMethod": "sso", "BearerToken": platform.token(json!({ "sub": "alice" })) });
    let alice = anonymous.send("POST", "/v1/acl/login", Some(&login)).expect("the HTTP request failed").json();
    let client = anonymous.with_token(tokens::secret(&alice));
    let path = "/v1/connect/intentions/exact?source=*&destination=*";
    put(&client, path, &json!({ "Action": "deny" }));
    let response = put(&client, path, &json!({ "Action": "allow" }));
    cluster.server(&follower).kill();

    let record = one(&cluster, &["--request-id", request_id(&response)]);
    let actor = json!({
        "Type": "token", "AccessorID": alice["AccessorID"], "Description": alice["Description"], "AuthMethod": "sso", "Identity": "alice",
        "Namespace": "default", "CreateIndex": alice["CreateIndex"],
    });
    assert_eq!((&record["Actor"], &record["HandledBy"]), (&actor, &json!(follower)));
    let values = [
        &record["Action"],
        &record["Target"],
        &record["Changes"][0]["Old"]["Action"],
        &record["Changes"][0]["New"]["Action"],
    ];
    assert_eq!(values, ["intention.write", "intention/* => *", "deny", "allow"]);
    assert!(record["Address"].as_str().is_some_and(|address| address.starts_with("127.")) && record["Index"].is_u64());

    assert_eq!(one(&cluster, &["--actor", "alice", "--log", "logins"])["Action"], "login");
    assert_eq!(list(&cluster, &["--actor", "alice", "--action", "intention", "--since", "1h"]).len(), 2);
    assert!(list(&cluster, &["--until", "2001-01-01"]).is_empty());
    assert_eq!(one(&cluster, &["--action", "root.activate"])["Actor"]["Type"], "server");
    assert_eq!(one(&cluster, &["--action", "server.join", "--target", "server/c"])["Actor"]["Name"], "c");
    let listed = cluster.carrack(&["audit", "list"]);
    assert!(listed.errors.contains(&format!("on server {follower} are missing")), "{}", listed.errors);

    // Delete the killed server's last audit record, as if it had crashed between the Raft commit and the audit write.
    let file = first_file(cluster.server(&follower));
    let text = fs::read_to_string(&file).expect("failed to read the audit log file");
    fs::write(&file, &text[..text.find(request_id(&response)).unwrap_or(text.len())])
        .expect("failed to write the audit log file");

    cluster.kill_all();
    cluster.servers.iter_mut().for_each(|server| server.start(Start::Again));
    cluster.wait_until_all_issue();
    for server in &cluster.servers {
        one(&cluster, &["--request-id", request_id(&response), "--server", &server.name]);
        wait::until("the request ID in the server's log", || {
            wait::holds(server.log().contains(request_id(&response)), String::new)
        });
        assert_eq!(
            fs::metadata(first_file(server)).expect("failed to stat the audit log file").permissions().mode() & 0o777,
            0o600
        );
    }
    cluster.carrack(&["audit", "verify"]).expect_output();
}

#[test]
fn a_forwarded_request_keeps_its_id_and_the_secondary_records_what_it_replicates() {
    let wan = Wan::new(Duration::ZERO);
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut agent = Agent::new("host", directory.path());
    agent.start(Some(&secondary.agent_token("host")));
    agent.wait_until_ready();
    let client = agent.client().with_token(&primary.token);

    let response = put(&client, "/v1/acl/policy", &json!({ "Name": "p", "Rules": "audit = \"read\"" }));
    let record = one(&primary, &["--request-id", request_id(&response)]);
    assert_eq!([&record["Target"], &record["Via"]], ["policy/p", "datacenter/dc2/server/1"]);
    assert!(secondary.any().log().contains(request_id(&response)));
    assert_eq!(one(&secondary, &["--target", "policy/p"])["Action"], "replication.apply");
    assert_eq!(one(&secondary, &["--action", "agent.join"])["Actor"]["Name"], "host");
    assert_eq!(one(&primary, &["--action", "datacenter.join", "--log", "changes"])["Target"], "datacenter/dc2");

    let denied = agent.client().send("GET", "/v1/carrack/audit", None).expect("the HTTP request failed");
    let record = one(&secondary, &["--request-id", request_id(&denied)]);
    assert_eq!([&record["Outcome"], &record["Via"], &record["Actor"]["Type"]], ["denied", "agent/host", "anonymous"]);
    for path in ["/livez", "/no/such/route"] {
        assert_eq!(request_id(&agent.client().send("GET", path, None).expect("the HTTP request failed")).len(), 24);
    }

    let auditor = tokens::create(&client, &json!({ "Policies": [{ "Name": "p" }] }));
    secondary.wait_until_known(tokens::secret(&auditor));
    let listed = agent.command(tokens::secret(&auditor), &["audit", "list"]).run();
    assert!(listed.expect_output().contains("agent-token.create"));
}

#[test]
fn verify_names_the_record_in_which_one_byte_was_changed() {
    let mut cluster = Cluster::builder(1).flags(&["--audit-size-max", "1MiB"]).form();
    let client = cluster.client();
    // Make enough changes to fill several audit log files.
    for number in 0..300 {
        put(&client, "/v1/acl/policy", &json!({ "Name": format!("policy-{number}") }));
    }

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let heads = directory.path().join("heads.json").display().to_string();
    fs::write(&heads, cluster.carrack(&["audit", "verify", "--format", "json"]).expect_output())
        .expect("failed to write the audit log file");
    cluster.carrack(&["audit", "verify", "--heads", &heads]).expect_output();

    let file = first_file(cluster.any());
    let data = cluster.any().data_directory().display().to_string();
    let sequence = one(&cluster, &["--target", "policy/policy-42"])["Sequence"].clone();
    let text = fs::read_to_string(&file).expect("failed to read the audit log file");
    fs::write(&file, text.replacen("policy/policy-42", "policy/policy-43", 1))
        .expect("failed to write the audit log file");

    for flags in [&[][..], &["--path", &data]] {
        let listed = cluster.carrack(&[&["audit", "list", "--target", "policy/policy-43"], flags].concat());
        assert!(listed.errors.contains("changed or damaged") && listed.output.matches("policy-43").count() == 1);
        let verified = cluster.carrack(&[&["audit", "verify"], flags].concat());
        let problem = format!("record {sequence} in the changes log of dc1/a was changed");
        assert!(
            verified.code == Some(3) && verified.output.contains(&problem),
            "{}{}",
            verified.output,
            verified.errors
        );
    }

    cluster.server("a").stop();
    let saved_by_an_editor = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    fs::write(&file, saved_by_an_editor).expect("failed to write the audit log file");
    let offline = |flags: &[&str]| carrack_tests::command::Carrack::new([&["audit", "verify"], flags].concat()).run();
    offline(&["--path", &data, "--heads", &heads]).expect_output();

    fs::write(directory.path().join("empty"), "").expect("failed to create an empty file");
    assert_eq!(offline(&["--path", &directory.path().join("empty").display().to_string()]).code, Some(3));
    let truncated = offline(&["--path", &file.display().to_string(), "--heads", &heads]);
    assert!(truncated.code == Some(3) && truncated.output.contains("truncated"), "{}", truncated.output);
}

#[test]
fn a_flood_of_denials_is_aggregated_and_displaces_no_change() {
    // A slow flood spans more aggregation windows, and so needs more records. The log's share has room for all of them.
    let cluster = Cluster::builder(1).flags(&["--audit-size-max", "4MiB"]).form();
    let client = cluster.any().client();
    let before = list(&cluster, &["--action", "token.bootstrap"]);

    for number in (0..250).flat_map(|number| [number; 4]) {
        let response =
            client.send("DELETE", &format!("/v1/carrack/agents/host-{number}"), None).expect("the HTTP request failed");
        assert_eq!(response.status, 403);
    }

    let denials = wait::until("the counts of all denials", || {
        let denials = list(&cluster, &["--action", "agent.remove"]);
        let count: u64 = denials.iter().filter_map(|record| record["Count"].as_u64()).sum();
        wait::holds(count == 1000, || count.to_string()).map(|()| denials)
    });
    assert!(denials.len() < 1000 && denials.iter().all(|record| record["Log"] == "denials"), "{}", denials.len());
    assert_eq!((before.len(), &list(&cluster, &["--action", "token.bootstrap"])), (1, &before));
}

#[test]
fn a_failed_write_blocks_operations_only_if_the_setting_says_so_and_loses_no_change() {
    for (on_failure, status) in [("continue", 200), ("block", 503)] {
        let cluster = Cluster::builder(1).flags(&["--audit-on-failure", on_failure]).form();
        let client = cluster.client();
        let audit = cluster.any().data_directory().join("audit");
        let request =
            |method, path: &str| client.send(method, path, Some(&json!({ "Name": "p" })).filter(|_| method == "PUT"));

        // Replace the audit directory with a file, which makes audit writes fail even for the root user.
        fs::rename(&audit, audit.with_extension("moved")).expect("failed to move the audit directory");
        fs::write(&audit, "").expect("failed to create an empty file");
        let response = request("PUT", "/v1/acl/policy").expect("the HTTP request failed");
        assert_eq!(response.status, status, "{}", response.body);
        client.read("/v1/agent/connect/ca/leaf/web").expect("issuance failed while the audit log was unwritable");
        let saved = cluster.carrack(&["snapshot", "save", &audit.with_extension("backup").display().to_string()]);
        assert_eq!(saved.code == Some(0), status == 200, "{}", saved.errors);

        wait_for_problem(&cluster, "audit_failing", "");

        fs::remove_file(&audit).expect("failed to remove the file that blocks the audit directory");
        // The server may recreate the audit directory at any moment, so move the old files into it one by one.
        fs::create_dir_all(&audit).expect("failed to create the audit directory");
        for entry in
            fs::read_dir(audit.with_extension("moved")).expect("failed to list the moved audit directory").flatten()
        {
            fs::rename(entry.path(), audit.join(entry.file_name())).expect("failed to move an audit log file back");
        }
        wait_until_resolved(&cluster, "audit_failing");
        if status == 503 {
            assert_eq!(request("PUT", "/v1/acl/policy").expect("the HTTP request failed").status, 200);
        }

        one(&cluster, &["--target", "policy/p"]);
        assert_eq!(
            list(&cluster, &["--action", "backup.download", "--log", "changes"]).len(),
            usize::from(status == 200)
        );
    }
}

#[test]
fn a_new_record_reaches_syslog_standard_output_and_a_follower_of_the_log() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = directory.path().join("log");
    let cluster = Cluster::builder(1).flags(&["--audit-stdout", "--audit-syslog", &path.display().to_string()]).form();
    let follow = ["audit", "list", "--follow", "--since", "1h", "--action", "token"];
    let mut command = cluster.any().command(&cluster.token, &follow).into_command();
    let mut follower = command.stdout(Stdio::piped()).spawn().expect("failed to start carrack");
    let mut lines = BufReader::new(follower.stdout.take().expect("the command's stdout is not piped"))
        .lines()
        .map_while(Result::ok);
    assert!(lines.any(|line| line.contains("token.bootstrap")));

    cluster.carrack(&["acl", "token", "create", "--policy", "global-management"]).expect_output();
    assert!(lines.next().is_some_and(|line| line.contains("token.create")));
    follower.kill().and_then(|()| follower.wait()).expect("failed to kill the command");

    // The syslog daemon starts late, and still receives every record.
    assert!(cluster.carrack(&["status", "--quiet"]).output.contains("[audit_failing]"));
    let syslog = UnixDatagram::bind(&path).expect("failed to bind the syslog socket");
    syslog.set_read_timeout(Some(Duration::from_secs(120))).expect("failed to set the read timeout");
    let mut buffer = vec![0; 1 << 16];
    let mut messages = std::iter::from_fn(|| {
        syslog.recv(&mut buffer).ok().map(|length| String::from_utf8_lossy(&buffer[..length]).into_owned())
    });

    let message =
        messages.find(|message| message.contains("token.create")).expect("syslog received no token.create record");
    assert!(message.starts_with("<86>carrack-audit["), "{message}");
    let (_, line) = message.split_once(": ").expect("the syslog message has no record after its tag");
    wait::until("the copy on standard output", || wait::holds(cluster.any().log().contains(line), String::new));
    wait::until("the problem to clear", || cluster.carrack(&["status", "--quiet"]).output_or_reason());

    fs::write(path.with_extension("txt"), &message).expect("failed to save the syslog message");
    for copy in [path.with_extension("txt"), cluster.any().log_file()].map(|copy| copy.display().to_string()) {
        one(&cluster, &["--path", &copy, "--action", "token.create"]);
        cluster.carrack(&["audit", "verify", "--path", &copy, "--server", "a"]).expect_output();
    }

    cluster.carrack(&["ca", "halt"]).expect_output();
    let halts = cluster.carrack(&["audit", "list", "--action", "issuance"]).expect_output();
    assert!(halts.contains("(Halted: false -> true)"), "{halts}");
}

//! Renewal of certificate files by `carrack leaf get --renew` and by an agent: during a root rotation, during a server
//! outage, and when the reload hook fails.

mod failing_renewal;
mod host_faults;
mod one_shot;
mod revocation_expiry;

use std::{fs, path::Path};

use carrack_tests::{
    agent::Agent, cluster::Cluster, json::text, openssl::expect_openssl, renewal::Renewal, tokens, wait,
};
use serde_json::Value;

const FILES: [&str; 5] = ["chain.pem", "roots.pem", "web.combined.pem", "web.key", "web.pem"];

/// Asserts that all certificate files exist, the key matches the leaf, and the chain verifies.
#[track_caller]
fn assert_files_consistent(directory: &Path) {
    let file = |name: &str| directory.join(name).display().to_string();
    let names = fs::read_dir(directory)
        .expect("failed to list the directory")
        .map(|entry| entry.expect("failed to read a directory entry").file_name());
    let mut names: Vec<String> = names.map(|name| name.into_string().expect("a file name is not UTF-8")).collect();
    names.retain(|name| !name.starts_with("..") && !name.ends_with(".p12"));
    names.sort();
    assert_eq!(names, FILES);

    let public_key = expect_openssl(&["pkey", "-in", &file("web.key"), "-pubout"]);
    for with_leaf in ["web.pem", "web.combined.pem"] {
        assert_eq!(expect_openssl(&["x509", "-in", &file(with_leaf), "-noout", "-pubkey"]), public_key);
    }
    assert_eq!(expect_openssl(&["pkey", "-in", &file("web.combined.pem"), "-pubout"]), public_key);

    let verify =
        ["verify", "-x509_strict", "-no-CApath", "-CAfile", &file("roots.pem"), "-untrusted", &file("chain.pem")];
    expect_openssl(&[&verify[..], &[&file("web.pem")]].concat());
}

#[track_caller]
fn rotate(cluster: &Cluster) {
    let rotated = cluster.carrack(&["ca", "rotate", "--format", "json"]).expect_json();
    let id = rotated["ID"].as_u64().expect("the rotation has no ID");
    wait::until("the rotation to finish", || {
        let status = cluster.client().read("/v1/carrack/ca?stale")?;
        let is_finished = status["Rotation"].is_null() && status["LastRotation"]["ID"] == id;
        wait::holds(is_finished, || status["Rotation"].to_string())
    });
}

#[test]
fn files_are_renewed_after_a_rotation_and_kept_while_the_servers_are_down() {
    let mut cluster = Cluster::form(1);
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let directory = scratch.path().join("tls");
    // Renewal must work in a directory that already has files from a plain `leaf get`.
    let out = directory.to_str().expect("the path is not UTF-8");
    cluster.carrack(&["leaf", "get", "web", "--out", out]).expect_output();
    let plain = fs::read_to_string(directory.join("web.pem")).expect("failed to read the leaf file");

    let hook_log = scratch.path().join("told");
    let command = format!("sh -c 'env >> \"{0}\"; echo told >> \"{0}\"'", hook_log.display());
    let renewal = Renewal::start(&cluster, "web", &directory, &["--exec", &command]);
    let first = renewal.wait_for_new_leaf(&plain);
    assert_files_consistent(&directory);
    let hook_runs = || fs::read_to_string(&hook_log).unwrap_or_default().lines().filter(|line| *line == "told").count();
    wait::until("the reload hook to run", || wait::holds(hook_runs() == 1, || renewal.log()));
    let variables = fs::read_to_string(&hook_log).expect("failed to read the reload hook's output");
    assert!(!variables.contains(&cluster.token) && !variables.contains("CARRACK_"), "{variables}");

    let in_use = Renewal::start(&cluster, "web", &directory, &[]);
    wait::until("a second renewal process to be refused", || {
        wait::holds(in_use.log().contains("another process manages the certificate files in"), || in_use.log())
    });

    rotate(&cluster);
    renewal.wait_for_new_leaf(&first);
    wait::until("the reload hook to run again", || wait::holds(hook_runs() >= 2, || renewal.log()));
    wait::until("roots.pem to contain both roots", || {
        let roots = fs::read_to_string(directory.join("roots.pem")).map_err(|error| error.to_string())?;
        wait::holds(roots.matches("BEGIN").count() == 2, || renewal.log())
    });
    assert_files_consistent(&directory);

    let last = fs::read_to_string(renewal.leaf()).expect("failed to read the leaf file");
    cluster.server("a").kill();
    wait::until("the log to report the outage and the files' expiry", || {
        let log = renewal.log();
        wait::holds(log.contains("no response from the server") && log.contains("expire at 20"), || log)
    });
    assert_eq!(fs::read_to_string(renewal.leaf()).expect("failed to read the leaf file"), last);
    assert_eq!(renewal.stop(), Some(1), "expected exit code 1 when renewal is stopped during an outage");
    assert_files_consistent(&directory);
}

#[test]
fn permanent_errors_exit_and_a_failing_reload_hook_is_logged() {
    let cluster = Cluster::form(1);
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = |name: &str| scratch.path().join(name).display().to_string();
    let run = |token: &str, flags: &[&str]| {
        cluster.any().carrack(token, &[&["leaf", "get", "web", "--renew"][..], flags].concat())
    };

    let refused = run("6f9619ff-8b86-4d01-b42d-00cf4fc964ff", &["--out", &path("none")]);
    assert!(refused.code == Some(1) && refused.errors.contains("ACL not found"), "{}", refused.errors);
    let shell = run(&cluster.token, &["--out", &path("none"), "--exec", "nginx -t && nginx -s reload"]);
    assert!(shell.code == Some(2) && shell.errors.contains("write sh -c"), "{}", shell.errors);
    let open = run(&cluster.token, &["--out", &path("none"), "--mode", "0644"]);
    assert!(open.code == Some(2) && open.errors.contains("0600"), "{}", open.errors);

    fs::write(path("file"), "").expect("failed to create an empty file");
    let no_directory = run(&cluster.token, &["--out", &path("file/tls")]);
    assert!(
        no_directory.code == Some(1) && no_directory.errors.contains("cannot create the parent directory"),
        "{}",
        no_directory.errors
    );

    let renewal =
        Renewal::start(&cluster, "web", &scratch.path().join("tls"), &["--signal", &format!("HUP:{}", path("no.pid"))]);
    renewal.wait_for_new_leaf("");
    wait::until("the log to report the failed reload signal", || {
        let log = renewal.log();
        wait::holds(
            log.contains(&format!("cannot read a process ID from {}", path("no.pid")))
                && log.contains("retrying in 60 s"),
            || log,
        )
    });
    assert_eq!(renewal.stop(), Some(1));
}

#[test]
fn an_agent_renews_files_and_reports_their_errors() {
    let cluster = Cluster::form(1);
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = |name: &str| scratch.path().join(name).display().to_string();
    fs::write(path("token"), format!("{}\n", cluster.token)).expect("failed to write the token file");
    let files = format!(
        "[[files]]\nservice = \"web\"\ndirectory = \"{0}\"\ntoken_file = \"{1}\"\nmode = 0o640\nexec = \"test -e {2}\"\n\n\
         [[files]]\nservice = \"api\"\ndirectory = \"{0}-api\"\ntoken_file = \"{1}-of-api\"\n",
        path("tls"),
        path("token"),
        path("there")
    );
    fs::write(path("agent.toml"), files).expect("failed to write the configuration file");

    let mut agent = Agent::new("agent", scratch.path());
    agent.flags = vec!["--config".into(), path("agent.toml")];
    agent.start(Some(&cluster.agent_token("web-1")));
    agent.wait_until_ready();
    let wait_for_errors = |what: &str, condition: &dyn Fn(&str) -> bool| {
        wait::until(what, || {
            let cache: Value = agent.client().with_token(&cluster.token).read("/v1/carrack/agent/cache")?;
            let errors = cache["Trouble"].as_str().unwrap_or_default();
            wait::holds(condition(errors), || format!("{errors}\n{}", agent.log()))
        });
    };

    wait_for_errors("the agent to report the reload hook and the missing token file", &|errors| {
        errors.contains("the new certificate files of web in")
            && errors.contains("failed with exit status: 1")
            && errors.contains("token-of-api")
    });
    let metrics = agent.client().send("GET", "/metrics", None).expect("failed to read the metrics").body;
    assert!(
        metrics.contains("agent_reload_hooks_failing 1\n") && metrics.contains("agent_files_failing 1\n"),
        "{metrics}"
    );
    assert!(metrics.contains(r#"expiry_timestamp_seconds{kind="agent",id="web-1"}"#), "{metrics}");
    wait::until("the status to report the agent's file errors", || {
        let problems = cluster.carrack(&["status", "--quiet"]).output;
        wait::holds(problems.contains("`web-1` cannot update certificate files"), || problems)
    });

    let directory = scratch.path().join("tls");
    assert_files_consistent(&directory);
    let leaf = agent
        .client()
        .with_token(&cluster.token)
        .read("/v1/agent/connect/ca/leaf/web")
        .expect("failed to obtain a leaf certificate");
    let written = fs::read_to_string(directory.join("web.pem")).expect("failed to read the leaf file");
    assert_eq!(
        leaf["CertPEM"].as_str(),
        Some(written.as_str()),
        "the file's leaf differs from the leaf that the agent serves"
    );

    fs::copy(path("token"), path("token-of-api")).expect("failed to copy the token file");
    wait_for_errors("the token file error to clear", &|errors| {
        errors.contains("files of web") && !errors.contains("files of api")
    });

    rotate(&cluster);
    wait::until("the files to contain a leaf under the new root", || {
        let leaf = fs::read_to_string(directory.join("web.pem")).map_err(|error| error.to_string())?;
        wait::holds(leaf != written, || agent.log())
    });
    assert!(agent.stop(), "{}", agent.log());
    assert_files_consistent(&directory);
}

#[test]
fn all_leaves_of_an_identity_or_a_token_are_revoked_at_once() {
    let cluster = Cluster::form(1);
    let server = cluster.any();
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let leaf = |token: &str, service: &str, number: u32| -> Value {
        let out = scratch.path().join(format!("{service}-{number}")).display().to_string();
        server.carrack(token, &["leaf", "get", service, "--out", &out, "--format", "json"]).expect_json()
    };

    let token = tokens::create_with_cli(&cluster, &["--service-identity", "web"]);
    let secret = tokens::secret(&token).to_owned();
    let accessor = text(&token["AccessorID"]).to_owned();
    let by_token = leaf(&secret, "web", 1);
    let by_management = [leaf(&cluster.token, "web", 2), leaf(&cluster.token, "web", 3)];
    let other = leaf(&cluster.token, "api", 1);

    let revoke = |flags: &[&str]| server.carrack(&cluster.token, &[&["leaf", "revoke"][..], flags].concat());
    let revoked = |flags: &[&str]| -> Vec<String> {
        let response = revoke(&[flags, &["--format", "json"]].concat()).expect_json();
        response["Revoked"]
            .as_array()
            .expect("the response has no Revoked list")
            .iter()
            .map(|leaf| text(&leaf["SerialNumber"]).to_owned())
            .collect()
    };

    assert_eq!(revoked(&["--accessor", &accessor]), [text(&by_token["SerialNumber"])]);
    let all = [&by_token, &by_management[0], &by_management[1]].map(|leaf| text(&leaf["SerialNumber"]));
    assert_eq!(revoked(&["--spiffe-id", text(&by_token["SpiffeID"]), "--reason", "lost"]), all);
    let listed = server.carrack(&cluster.token, &["leaf", "revoked", "--format", "json"]).expect_json().to_string();
    assert!(
        all.iter().all(|serial| listed.contains(serial)) && !listed.contains(text(&other["SerialNumber"])),
        "{listed}"
    );

    let none = revoke(&["--spiffe-id", &text(&other["SpiffeID"]).replace("api", "nobody")]);
    assert!(none.code == Some(2) && none.errors.contains("no unexpired leaf"), "{}", none.errors);
    assert_eq!(revoke(&[]).code, Some(2));
    assert_eq!(revoke(&["33:9b", "--accessor", &accessor]).code, Some(2));
}

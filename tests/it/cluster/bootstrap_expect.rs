//! Servers that share one command line form a datacenter, and replace themselves after losing a disk.

mod unfinished_join;

use std::fs;

use carrack_tests::{
    cluster::Cluster,
    command::expect_failure,
    server::{Server, Start},
    status::{wait_for_problem_on, wait_for_problems_on},
    tokens, wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

const TOKEN: &str = "3f1b6c0e-8d52-4a77-9c41-5e2f0a9b7d13";

/// Servers with the same flags, apart from their names, ports and data directories.
struct Site {
    servers: Vec<Server>,
    directory: TempDir,
}

impl Site {
    fn new(size: usize, more: &[&str]) -> Self {
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let servers = Vec::from_iter(["a", "b", "c"][..size].iter().map(|name| Server::new(name, directory.path())));
        let addresses = Vec::from_iter(servers.iter().map(|server| server.grpc.to_string())).join(",");
        let mut site = Self { servers, directory };
        site.write("secret", "the first secret has at least 32 characters\n");
        site.write("token", &format!("\u{feff}{TOKEN}\r\n"));

        let flags = [
            format!("--bootstrap-expect={size}"),
            format!("--server-address={addresses}"),
            format!("--join-secret-file={}", site.path("secret")),
            format!("--bootstrap-marker-file={}", site.path("marker")),
            format!("--initial-management-token-file={}", site.path("token")),
            "--without-recovery".into(),
        ];
        for server in &mut site.servers {
            server.flags = flags.iter().cloned().chain(more.iter().map(ToString::to_string)).collect();
        }
        site
    }

    fn formed(size: usize) -> Self {
        let mut site = Self::new(size, &[]);
        site.start_all();
        site.wait_for_voters(TOKEN);
        site
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path("new"), text).expect("failed to write the file");
        fs::rename(self.path("new"), self.path(name)).expect("failed to replace the file");
    }

    fn start_all(&mut self) {
        self.servers.iter_mut().filter(|server| !server.is_started()).for_each(|server| server.start(Start::Again));
    }

    fn lose_disk(&mut self, number: usize) {
        self.servers[number].kill();
        self.servers[number].wipe();
    }

    /// Waits until every server is ready and a voter, and returns the ID of the active root.
    #[track_caller]
    fn wait_for_voters(&mut self, token: &str) -> Value {
        self.servers.iter_mut().for_each(Server::wait_until_ready);
        let roots = self.servers.iter().map(|server| {
            wait::until("every server to vote", || {
                let status = server.status(token)?;
                let members = status["Members"].as_array().ok_or("no members")?;
                let all_vote =
                    members.len() == self.servers.len() && members.iter().all(|member| member["Voter"] == true);
                wait::holds(all_vote, || status.to_string()).map(|()| status["Ca"]["ActiveRootId"].clone())
            })
        });

        let mut roots = Vec::from_iter(roots);
        roots.dedup();
        assert!(roots.len() == 1 && roots[0].is_string(), "{roots:?}");
        roots.remove(0)
    }
}

/// Waits until a starting server is live and reports the given reason for not being ready.
#[track_caller]
fn expect_waiting(server: &Server, reason: &str) {
    wait::until(reason, || {
        let response = server.client().send("GET", "/readyz", None)?;
        wait::holds(response.status == 503 && response.body.contains(reason), || response.body.clone())
    });
    assert_eq!(server.client().send("GET", "/livez", None).map(|response| response.status), Ok(200));
    assert!(!server.data_directory().join("identity.toml").exists());
}

#[test]
fn three_servers_form_one_datacenter_and_survive_the_loss_of_the_founders_disk() {
    let mut site = Site::new(3, &[]);
    site.servers[..2].iter_mut().for_each(|server| server.start(Start::Again));
    site.servers[..2].iter().for_each(|server| expect_waiting(server, &format!("{}: ", site.servers[2].grpc)));
    assert!(site.servers[1].stop().success(), "the waiting server did not exit cleanly on SIGTERM");

    site.start_all();
    let root = site.wait_for_voters(TOKEN);
    site.servers[2]
        .client()
        .with_token(TOKEN)
        .read("/v1/agent/connect/ca/leaf/web")
        .expect("failed to obtain a leaf certificate");

    let mut duplicate = Server::new("b", &site.directory.path().join("twin"));
    duplicate.flags = site.servers[1].flags.clone();
    duplicate.start(Start::Again);
    expect_waiting(&duplicate, "a member named `b` is running");
    duplicate.kill();

    site.lose_disk(0);
    site.start_all();
    assert_eq!(site.wait_for_voters(TOKEN), root);
    let members = site.servers[0].carrack(TOKEN, &["members", "list", "--format", "json"]).expect_json();
    assert_eq!((&members[2]["NodeName"], &members[2]["NodeId"]), (&json!("a"), &json!(4)), "{members}");

    // Two of three servers lose their disks. Although they are a majority, they must not form a new datacenter while
    // the third server is down or has no quorum.
    site.servers[2].kill();
    (0..2).for_each(|number| site.lose_disk(number));
    site.servers[..2].iter_mut().for_each(|server| server.start(Start::Again));
    expect_waiting(&site.servers[0], "every address must respond");
    site.start_all();
    expect_waiting(&site.servers[0], "the datacenter exists");

    (0..3).for_each(|number| site.lose_disk(number));
    site.start_all();
    site.servers.iter().for_each(|server| expect_waiting(server, "marker file"));
    fs::remove_file(site.path("marker")).expect("failed to delete the marker file");
    assert_ne!(site.wait_for_voters(TOKEN), root);
}

#[test]
fn the_status_reports_a_member_that_the_formation_addresses_omit() {
    let mut site = Site::formed(1);
    let mut added = Server::new("b", site.directory.path());
    added.flags = site.servers[0].flags.clone();
    added.start(Start::Again);
    wait_for_problem_on(&site.servers[0], TOKEN, "members_unlisted", "server_address omits the members b");

    site.servers[0].kill();
    site.servers[0].flags.push(format!("--server-address={}", added.grpc));
    site.start_all();
    wait_for_problems_on(&site.servers[0], TOKEN, |problems| problems == "[]");
}

#[test]
fn backups_of_the_datacenter_prevent_a_second_formation_unless_it_is_forced() {
    let backups = TempDir::new().expect("failed to create a temporary directory");
    let mut site = Site::new(1, &[&format!("--backup-directory={}", backups.path().display())]);
    site.start_all();
    let root = site.wait_for_voters(TOKEN);
    wait::until("a backup", || {
        let mut names =
            fs::read_dir(backups.path()).expect("failed to list the directory").flatten().map(|entry| entry.path());
        wait::holds(names.any(|name| name.extension().is_some_and(|extension| extension == "snap")), String::new)
    });

    wait::until("the marker", || fs::remove_file(site.path("marker")).map_err(|error| error.to_string()));
    site.lose_disk(0);
    site.start_all();
    expect_waiting(&site.servers[0], "--bootstrap-despite-backups");

    site.servers[0].kill();
    site.servers[0].flags.push("--bootstrap-despite-backups".into());
    site.start_all();
    assert_ne!(site.wait_for_voters(TOKEN), root);
}

#[test]
fn a_server_with_another_secret_neither_counts_nor_joins() {
    let mut site = Site::new(2, &[]);
    site.write("other", "another secret that has at least 32 characters");
    site.servers[1].flags[2] = format!("--join-secret-file={}", site.path("other"));

    site.start_all();
    site.servers.iter().for_each(|server| expect_waiting(server, "different join secret"));
    assert!(site.servers.iter().all(|server| !server.log().contains("32 characters")));
}

#[test]
fn a_replaced_disabled_or_compromised_secret_admits_no_server() {
    let mut site = Site::formed(1);
    let start = |site: &Site, name: &str| {
        let mut server = Server::new(name, site.directory.path());
        server.flags = site.servers[0].flags[1..].to_vec();
        server.start(Start::Again);
        server
    };

    site.servers[0].carrack(TOKEN, &["members", "disable-join-secret"]).expect_output();
    let joiner = start(&site, "b");
    expect_waiting(&joiner, "an operator has disabled the join secret");

    let second = "the second secret has at least 32 characters";
    site.write("secret", second);
    site.servers.push(joiner);
    site.wait_for_voters(TOKEN);

    site.write("secret", "the third secret has at least 32 characters");
    site.servers.push(start(&site, "c"));
    site.wait_for_voters(TOKEN);
    site.write("secret", second);
    wait_for_problem_on(&site.servers[0], TOKEN, "task_failing", "newer join secret");

    site.write("secret", "the third secret has at least 32 characters");
    // `ca revoke` fails if removing the server takes longer than 15 s. It is idempotent, so retry it.
    let revoked = wait::until("the removal of the server", || {
        let result = site.servers[0].carrack(TOKEN, &["ca", "revoke", "--server", "c"]);
        wait::holds(!result.errors.contains("is not removed yet"), || result.errors.clone()).map(|()| result)
    });
    revoked.expect_output();
    wait_for_problem_on(&site.servers[0], TOKEN, "task_failing", "a compromised server could read it");

    site.lose_disk(2);
    site.start_all();
    expect_waiting(&site.servers[2], "a compromised server could read it");

    site.write("secret", "the fourth secret has at least 32 characters");
    site.servers[2].wait_until_ready();
}

#[test]
fn a_secondary_forms_with_its_federation_token_and_ignores_the_management_token() {
    let primary = Cluster::form(1);
    let files = TempDir::new().expect("failed to create a temporary directory");
    let file = files.path().join("federation-token").display().to_string();
    for is_created in [true, false] {
        let saved =
            primary.carrack(&["federation", "token", "--datacenter", "dc2", "--out", &file, "--format", "json"]);
        assert_eq!(saved.expect_json()["Created"], is_created);
    }

    let mut site = Site::new(3, &["--datacenter=dc2", &format!("--join-primary=@{file}")]);
    site.start_all();
    let root = site.wait_for_voters(&primary.token);
    assert_eq!(
        root,
        primary.any().status(&primary.token).expect("failed to read the server's status")["Ca"]["ActiveRootId"]
    );
    assert!(site.servers[0].status(TOKEN).is_err());
    assert!(site.servers[0].log().contains("uses the primary's management tokens"), "{}", site.servers[0].log_tail());

    fs::remove_file(&file).expect("failed to delete the used token file");
    site.lose_disk(0);
    site.start_all();
    assert_eq!(site.wait_for_voters(&primary.token), root);

    // `ca revoke` runs in the primary and may report that dc2's server is not removed yet. Only dc2's operator can
    // remove it.
    let revoked = primary.carrack(&["ca", "revoke", "--server", "dc2/b"]);
    assert!(revoked.output.contains("revoked"), "{revoked:?}");
    wait_for_problem_on(&site.servers[0], &primary.token, "task_failing", "a compromised server could read it");
}

#[test]
fn the_initial_token_and_auth_methods_apply_only_once() {
    let mut site = Site::new(1, &[]);
    let flag = format!("--initial-auth-file={}", site.path("auth"));
    site.servers[0].flags.push(flag);
    for (text, error) in [(r#"{"AuthMethods": [{"Name": "local"}]}"#, "Type is required"), ("", "has no AuthMethods")] {
        site.write("auth", text);
        site.start_all();
        assert_eq!(site.servers[0].wait_for_exit().code(), Some(1));
        assert!(site.servers[0].log().contains(error), "{}", site.servers[0].log_tail());
    }

    let rule = json!({ "AuthMethod": "local", "BindType": "service", "BindName": "${unix.user}" });
    site.write(
        "auth",
        &json!({ "AuthMethods": [{ "Name": "local", "Type": "unix" }], "BindingRules": [rule] }).to_string(),
    );
    site.start_all();
    site.wait_for_voters(TOKEN);

    let server = &mut site.servers[0];
    let initial = server.client().with_token(TOKEN);
    assert_eq!(
        initial.read("/v1/acl/binding-rules").expect("failed to list the binding rules")[0]["BindName"],
        "${unix.user}"
    );
    expect_failure(&server.carrack("", &["acl", "bootstrap"]), "no longer allowed");

    let next = tokens::create(&initial, &json!({ "Policies": [{ "Name": "global-management" }] }));
    let next = server.client().with_token(tokens::secret(&next));
    let accessor =
        initial.read("/v1/acl/token/self").expect("failed to read the management token")["AccessorID"].clone();
    for path in [
        format!("/v1/acl/token/{}", accessor.as_str().expect("the token has no AccessorID")),
        "/v1/acl/auth-method/local".into(),
    ] {
        assert_eq!(next.send("DELETE", &path, None).map(|response| response.status), Ok(200));
    }

    server.stop();
    server.start(Start::Again);
    server.wait_until_ready();
    next.read("/v1/agent/connect/ca/leaf/web").expect("failed to obtain a leaf certificate");
    assert!(initial.read("/v1/acl/token/self").is_err());
    assert_eq!(next.read("/v1/acl/auth-methods"), Ok(json!([])));
}

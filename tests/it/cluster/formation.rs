//! Servers form a datacenter and issue certificates.

use std::process::{Child, Stdio};

use carrack_tests::{
    cluster::Cluster, command::Carrack, http::Http, in_process::Datacenter, ports::free_address, wait,
};

#[tokio::test(flavor = "multi_thread")]
async fn three_servers_form_a_datacenter_in_which_each_issues() -> anyhow::Result<()> {
    let datacenter = Datacenter::form(3).await?;

    for node in &datacenter.nodes {
        assert!(node.running().context().issuance.service.issuer().is_some(), "{}", node.name);
    }
    Ok(())
}

/// A child process that is killed on drop, even if the test panics.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[test]
fn the_printed_join_command_needs_no_name_datacenter_or_address() {
    let cluster = Cluster::form(1);
    let created = cluster.carrack(&["token", "join", "--node", "late", "--format", "json"]).expect_json();
    let command = created["Command"].as_str().expect("the response has no Command").to_owned();

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let data = directory.path().join("data").display().to_string();
    let http = free_address();
    let with_free_port = |name: &str| (name.to_owned(), format!("0.0.0.0:{}", free_address().port()));
    // Override the default ports and data directory, which all servers on this machine would share.
    let listen = [
        with_free_port("--listen-raft"),
        with_free_port("--listen-grpc"),
        with_free_port("--listen-wan"),
        with_free_port("--listen-https"),
    ];
    let others = [("--data-dir".to_owned(), data), ("--listen-http".to_owned(), http.to_string())];
    let settings = listen.into_iter().chain(others).flat_map(|(flag, value)| [flag, value]).collect::<Vec<_>>();

    let run = |arguments: &[&str]| {
        let arguments = arguments.iter().copied().chain(settings.iter().map(String::as_str));
        let mut command = Carrack::new(arguments).into_command();
        ChildGuard(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("failed to start carrack"))
    };
    let is_ready = || {
        let response = Http::new(http).send("GET", "/readyz", None)?;
        wait::holds(response.status == 200, || response.body.clone())
    };

    let server = run(&command.split(' ').skip(1).collect::<Vec<_>>());
    wait::until("the server to join", is_ready);
    let members = cluster.client().read("/v1/carrack/members").expect("failed to list the members");
    assert!(members.to_string().contains("\"NodeName\":\"late\""), "{members}");

    // A restart needs neither the port and data directory flags nor the join token.
    drop(server);
    let _server = run(&["server"]);
    wait::until("the restarted server to be ready", is_ready);
}

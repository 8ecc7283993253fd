//! A datacenter forms, and issues.

use std::process::{Child, Stdio};

use carrack_tests::{
    cluster::Cluster, command::Carrack, http::Http, in_process::Datacenter, ports::free_address, wait,
};

#[tokio::test(flavor = "multi_thread")]
async fn three_servers_form_a_datacenter_in_which_each_issues() -> anyhow::Result<()> {
    let datacenter = Datacenter::form(3).await?;
    for place in &datacenter.places {
        assert!(place.running().context().issuance_service.issuer().is_some(), "{}", place.name);
    }
    Ok(())
}

/// A process that ends with its test, however that ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[test]
fn the_command_that_a_join_token_comes_with_needs_no_name_no_datacenter_and_no_address() {
    let cluster = Cluster::form(1);
    let made = cluster.carrack(&["token", "join", "--node", "late", "--format", "json"]).expect_json();
    let command = made["Command"].as_str().expect("a command").to_owned();
    let place = tempfile::tempdir().expect("a temporary directory can be made");
    let (data, http) = (place.path().join("data").display().to_string(), free_address());
    let own = |name: &str| (name.to_owned(), format!("0.0.0.0:{}", free_address().port()));
    // The default ports and directory are one for all servers of this machine.
    let listen = [own("--listen-raft"), own("--listen-grpc"), own("--listen-wan"), own("--listen-https")];
    let others = [("--data-dir".to_owned(), data), ("--listen-http".to_owned(), http.to_string())];
    let settings = listen.into_iter().chain(others).flat_map(|(flag, value)| [flag, value]).collect::<Vec<_>>();
    let run = |arguments: &[&str]| {
        let arguments = arguments.iter().copied().chain(settings.iter().map(String::as_str));
        let mut command = Carrack::new(arguments).into_command();
        Running(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the carrack binary can be started"))
    };
    let is_ready = || {
        let answer = Http::new(http).send("GET", "/readyz", None)?;
        wait::holds(answer.status == 200, || answer.body.clone())
    };

    let server = run(&command.split(' ').skip(1).collect::<Vec<_>>());
    wait::until("the server to join", is_ready);
    let members = cluster.any().client().with_token(&cluster.token).read("/v1/carrack/members").expect("the members");
    assert!(members.to_string().contains("\"NodeName\":\"late\""), "{members}");

    // Nor does a later start, without the token.
    drop(server);
    let _server = run(&["server"]);
    wait::until("the server to come back", is_ready);
}

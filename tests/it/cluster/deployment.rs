//! The features that service managers, Kubernetes and packages rely on.

use std::{
    fs::{self, Permissions},
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
    path::Path,
};

use carrack_tests::{
    agent::Agent,
    binary,
    cluster::Cluster,
    command::{Carrack, expect_failure},
    http::Http,
    ports::free_address,
    script,
    server::{Server, Start},
    wait,
};
use serde_json::json;
use tempfile::TempDir;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("failed to stat the file").permissions().mode() & 0o7777
}

#[test]
fn a_server_starts_on_a_kubernetes_volume_and_makes_it_private() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut server = Server::new("a", directory.path());
    let data = server.data_directory();
    let program = directory.path().join("pod");
    let links = "CARRACK_PORT=tcp://10.0.0.1:8501 CARRACK_PORT_8501_TCP_ADDR=10.0.0.1 CARRACK_SERVICE_HOST=10.0.0.1";
    script::write(&program, &format!("{links} exec '{}' \"$@\"", binary::carrack().display()));
    server.program = Some(program);
    server.flags = vec!["--without-recovery".into()];

    fs::create_dir_all(&data).expect("failed to create the data directory");
    fs::set_permissions(&data, Permissions::from_mode(0o777)).expect("failed to set the permissions");

    for _ in 0..2 {
        server.start(Start::Bootstrap);
        server.wait_until_ready();
        server.stop();
        assert_eq!(
            [&data, &data.join("keys"), &data.join("keys/server.key")].map(|path| mode(path)),
            [0o700, 0o700, 0o600]
        );
        Carrack::of(Path::new("chmod"), ["-R", "g+rwXs", &data.display().to_string()]).run().expect_output();
    }
    assert!(!server.log().contains("ignoring the environment variable"), "{}", server.log_tail());

    fs::set_permissions(data.join("keys/server.key"), Permissions::from_mode(0o664))
        .expect("failed to set the permissions");
    server.start(Start::Again);
    assert_eq!(server.wait_for_exit().code(), Some(1), "expected the server to refuse a world-readable key");
}

#[test]
fn a_server_and_an_agent_notify_systemd() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let path = directory.path().join("notify");
    let program = directory.path().join("unit");
    let socket = UnixDatagram::bind(&path).expect("failed to bind the notification socket");
    socket.set_read_timeout(Some(wait::DEFAULT_TIMEOUT)).expect("failed to set the read timeout");

    let expect = |prefix: &str| {
        wait::until(prefix, || {
            let mut message = [0; 4096];
            let length = socket.recv(&mut message).expect("failed to receive a systemd notification");
            let message = String::from_utf8_lossy(&message[..length]);
            wait::holds(message.starts_with(prefix), || message.to_string())
        });
    };

    let variables = format!("NOTIFY_SOCKET='{}' WATCHDOG_USEC=30000000 WATCHDOG_PID=$$", path.display());
    script::write(&program, &format!("{variables} exec '{}' \"$@\"", binary::carrack().display()));
    let mut cluster = Cluster::form(1);

    let mut agent = Agent::new("host", directory.path());
    agent.program = Some(program.clone());
    agent.start(Some(&cluster.agent_token("host")));
    expect("READY=1\nSTATUS=agent of host");
    assert!(agent.stop());
    expect("STOPPING=1");

    let server = cluster.server("a");
    server.stop();
    server.program = Some(program);
    server.start(Start::Again);
    ["WATCHDOG=1", "READY=1\nSTATUS=server a"].into_iter().for_each(expect);
    server.send_sighup();
    ["RELOADING=1", "READY=1", "WATCHDOG=1"].into_iter().for_each(expect);
    server.stop();
    expect("STOPPING=1");

    let secret = directory.path().join("secret");
    fs::write(&secret, "s".repeat(32)).expect("failed to write the file");
    server.wipe();
    server.flags =
        vec![format!("--join-secret-file={}", secret.display()), format!("--server-address={}", free_address())];
    server.start(Start::Again);
    expect("READY=1\nSTATUS=no member of the datacenter was found");
}

#[test]
fn a_halted_server_passes_the_api_probe_until_it_loses_its_leader() {
    let mut cluster = Cluster::form(2);
    cluster.carrack(&["ca", "halt"]).expect_output();
    let client = cluster.servers[0].client();
    let wait_for_status = |path: &str, status: u16| {
        wait::until(path, || {
            let response = client.send("GET", path, None)?;
            wait::holds(response.status == status, || response.body.clone())
        });
    };

    wait_for_status("/readyz", 503);
    wait_for_status("/readyz?api", 200);

    cluster.servers[1].kill();
    wait_for_status("/readyz?api", 503);
}

#[test]
fn validation_opens_the_configured_files_and_fails_only_if_it_is_strict() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let write = |name: &str, text: &str| {
        fs::write(directory.path().join(name), text).expect("failed to write the configuration file")
    };
    let run = |arguments: &[&str]| Carrack::new(arguments).directory(directory.path()).run();

    let server = "data_dir = 'data'\nadvertise.address = '127.0.0.1'\njoin_secret_file = 'secret'\n\
                  acl.initial_management_token_file = 'token'\nacl.initial_auth_file = 'auth'\n\
                  https.cert_file = 'chain'\nhttps.key_file = 'key'\n";
    write("server.toml", server);
    write("agent.toml", "[[files]]\nservice = 'web'\ndirectory = 'web'\ntoken_file = 'token'\n");
    write("secret", "too short");

    let report = run(&["config", "validate", "--config=server.toml", "--format=json"]).expect_json();
    assert_eq!(report["UnusableFiles"].as_array().map(Vec::len), Some(4), "{report}");

    for command in
        [&["config", "validate", "--strict"][..], &["server", "--validate", "--bootstrap", "--without-recovery"]]
    {
        let failed = run(&[command, &["--config=server.toml"]].concat());
        assert_eq!(failed.code, Some(1), "{}", failed.errors);
        assert!(failed.errors.contains("at least 32 characters"), "{}", failed.errors);
    }

    let agent = ["agent", "--validate", "--leave-on-stop", "--config=agent.toml"];
    assert_eq!(run(&agent).code, Some(1));
    write("token", "6f1c0c4e-5b0a-4c57-9f0e-2f4b8f6f3d11\r\n");
    run(&agent).expect_output();
    assert!(!directory.path().join("data").exists(), "`config validate` created the data directory");
}

#[test]
fn an_agents_metrics_listener_serves_only_monitoring_routes() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let address = free_address();
    let mut agent = Agent::new("host", directory.path());
    agent.flags = vec![format!("--listen-metrics={address}")];
    agent.start(Some(&cluster.agent_token("host")));

    let client = Http::new(address).with_token(&cluster.token).with_header("Host", "agent.example.org");
    for (path, status) in [("/readyz", 200), ("/livez", 200), ("/metrics", 200), ("/v1/agent/connect/ca/leaf/web", 404)]
    {
        wait::until(path, || {
            let response = client.send("GET", path, None)?;
            wait::holds(response.status == status, || response.body.clone())
        });
    }
}

#[test]
fn leadership_is_transferred_through_any_server_but_never_to_one_that_is_down() {
    let mut cluster = Cluster::form(3);
    let transfer = |server: &Server, token: &str, target: &[&str]| {
        server.carrack(token, &[&["members", "transfer-leader", "--format", "json"], target].concat())
    };

    let token = cluster.token.clone();
    assert_eq!(transfer(cluster.any(), "", &[]).code, Some(1));

    let follower = cluster.followers().remove(0);
    wait::until("the follower to lead", || {
        let response = transfer(cluster.server(&follower), &token, &[&follower]).output_or_reason()?;
        wait::holds(response.contains(&format!("\"Leader\": \"{follower}\"")), || response)
    });

    let former = cluster.leader();
    wait::until("another leader", || {
        transfer(cluster.server(&former), &token, &[]).output_or_reason()?;
        wait::holds(cluster.leader() != former, || "the leader is the same".into())
    });

    let down = cluster.followers().remove(0);
    cluster.server(&down).kill();
    expect_failure(&cluster.carrack(&["members", "transfer-leader", &down]), "is not a reachable");
    expect_failure(&cluster.carrack(&["members", "transfer-leader", "unknown"]), "no server has this name");
}

#[test]
fn config_init_writes_a_working_configuration_and_replaces_nothing() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut server = Server::new("a", directory.path());
    let init = |more: &[&str]| {
        let address = format!("--server-address={}", server.grpc);
        let arguments = ["config", "init", "--out=etc", "--format=json", &address];
        Carrack::new([&arguments, more].concat()).directory(directory.path()).run()
    };

    assert!(init(&["--bootstrap-expect=1", "--leaf-cert-ttl=1s"]).errors.contains("ca.leaf_cert_ttl"));
    assert_eq!([init(&[]).code, init(&["--bootstrap-expect=1", "--recovery-key=etc/key"]).code], [Some(2); 2]);
    assert!(init(&["--bootstrap-expect=1", "--node-name=a"]).errors.contains("differs between servers"));
    assert!(init(&["--server-address=b,b"]).errors.contains("duplicate"));
    assert_eq!(fs::read_dir(directory.path()).expect("failed to list the directory").count(), 0);

    let settings = ["--bootstrap-expect=1", "--trust-domain=example.org"];
    assert_eq!(init(&settings).expect_json()["Written"].as_array().map(Vec::len), Some(4));
    assert_eq!(init(&settings).expect_json()["Written"], json!([]));
    assert_eq!(init(&settings[..1]).code, Some(2));
    let file = |name: &str| directory.path().join(name);
    assert_eq!(["etc/join-secret", "etc/management-token", "recovery.key"].map(|name| mode(&file(name))), [0o600; 3]);

    server.flags = vec![format!("--config={}", file("etc/server.toml").display())];
    server.start(Start::Again);
    server.wait_until_ready();

    let [token, backup, key] =
        ["etc/management-token", "backup", "recovery.key"].map(|name| file(name).display().to_string());
    server.carrack(&format!("@{token}"), &["snapshot", "save", &backup]).expect_output();
    Carrack::new(["snapshot", "recover", &backup, "--recovery-key", &key, "--drill"]).run().expect_output();
}

#[test]
fn a_secondarys_configuration_never_forms_a_primary() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut server = Server::new("a", directory.path());
    let address = format!("--server-address={}", server.grpc);
    let arguments = ["config", "init", "--out=etc", "--secondary", "--bootstrap-expect=1", "--backup-directory=saved"];

    let printed =
        Carrack::new([&arguments[..], &[&address]].concat()).directory(directory.path()).run().expect_output();
    assert!(printed.contains("--join-primary @"), "{printed}");
    let file = directory.path().join("etc/server.toml");
    assert!(fs::read_to_string(&file).expect("failed to read the configuration file").contains("/saved\""));

    server.flags = vec![format!("--config={}", file.display())];
    server.start(Start::Again);
    wait::until("the server to wait for a federation token", || {
        let reason = server.client().send("GET", "/readyz", None)?.body;
        wait::holds(reason.contains("has no federation token"), || reason)
    });
}

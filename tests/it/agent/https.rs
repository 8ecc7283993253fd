//! The agent's API over TLS, with curl and OpenSSL as its clients.

use std::{fs, process::Command};

use carrack_tests::{agent::Agent, cluster::Cluster, openssl::openssl, ports::free_address, roots, wait};

#[test]
fn the_agent_serves_https_on_loopback_through_a_rotation_a_revocation_and_a_restart() {
    let mut cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let https = free_address();
    let mut agent = Agent::new("n1", directory.path());
    agent.flags = vec![format!("--listen-https=0.0.0.0:{}", https.port())];
    assert!(agent.run_until_exit(None).errors.contains("must listen on a loopback address"));

    agent.flags = vec![format!("--listen-https={https}")];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    let [roots, presented] =
        ["roots.pem", "presented.pem"].map(|name| directory.path().join(name).display().to_string());
    let save_roots = || fs::write(&roots, roots::bundle_pem(&cluster)).unwrap();
    let token = format!("X-Consul-Token: {}", cluster.token);
    let request = |host: &str, path: &str| {
        let url = format!("https://{host}:{}{path}", https.port());
        let mut curl = Command::new("curl");
        let output = curl.args(["--noproxy", "*", "-sSf", "--cacert", &roots, "-H", &token, &url]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let inspect = |flags: &[&str]| {
        fs::write(&presented, openssl(&["s_client", "-connect", &https.to_string()]).1).unwrap();
        openssl(&[&["x509", "-noout", "-in", &presented], flags].concat()).1
    };
    let wait_for_new_certificate = |former: &str| {
        wait::until("a new certificate", || wait::holds(inspect(&["-serial"]) != former, || agent.log()));
        request("localhost", "/v1/connect/ca/roots");
    };

    save_roots();
    for host in ["localhost", "127.0.0.1"] {
        assert!(request(host, "/v1/agent/connect/ca/leaf/web").contains("PrivateKeyPEM"));
    }

    let names = inspect(&["-ext", "subjectAltName"]);
    assert!(
        names.trim_end().ends_with("/id/n1, DNS:localhost, IP Address:127.0.0.1, IP Address:0:0:0:0:0:0:0:1"),
        "{names}"
    );

    let address = format!("https://localhost:{}", https.port());
    agent.command(&cluster.token, &["status", "--http-addr", &address, "--cacert", &roots]).run().expect_output();

    let serial = inspect(&["-serial"]);
    cluster.carrack(&["leaf", "revoke", serial.trim().trim_start_matches("serial=")]).expect_output();
    wait_for_new_certificate(&serial);

    // The client still has only the old root.
    let serial = inspect(&["-serial"]);
    cluster.carrack(&["ca", "rotate"]).expect_output();
    wait_for_new_certificate(&serial);

    cluster.kill_all();
    agent.kill();
    agent.start(None);
    wait::until("the restarted agent", || {
        wait::holds(agent.log().matches("HTTPS API on").count() == 2, || agent.log())
    });
    assert_eq!(request("localhost", "/livez"), "ok\n");
}

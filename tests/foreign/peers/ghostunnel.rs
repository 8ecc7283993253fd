//! ghostunnel connects `api` to `web` with the commands from `docs/guides/spiffe-tools.md`.

use carrack_tests::wait;

use super::required_program;
use crate::{
    isolation,
    programs::{
        code_blocks,
        tools_guide::{GUIDE, Terminal},
    },
};

const TUNNEL_REQUEST: &str = "curl -fsS --max-time 30 http://127.0.0.1:9001/";

/// Starts the application and the guide's tunnels, and waits until a request passes through them.
fn start_tunnels(terminal: &Terminal, commands: &str) {
    terminal.expect("mkdir www; printf hello > www/index.html");
    terminal.start_jobs("python3 -m http.server --bind 127.0.0.1 --directory www 8080 &");
    terminal.start_jobs(commands);

    assert_eq!(wait::until("the tunnels", || terminal.run(TUNNEL_REQUEST)), "hello");
}

/// Sends a request directly to a ghostunnel server, with a new certificate of `service`.
fn request_as(terminal: &Terminal, service: &str, port: u16, roots: &str) -> Result<String, String> {
    terminal.run(&format!(
        "carrack leaf get {service} --out direct > /dev/null
        curl -fsS --max-time 30 --cert direct/{service}.pem --key direct/{service}.key --cacert {roots} \
          --resolve web.internal:{port}:127.0.0.1 https://web.internal:{port}/"
    ))
}

fn assert_only_api_is_allowed(terminal: &Terminal, port: u16) {
    wait::until("api to be allowed", || request_as(terminal, "api", port, "direct/roots.pem"));

    terminal.shell.write("program.log", "");
    assert!(request_as(terminal, "other", port, "direct/roots.pem").is_err());
    wait::until("the refusal to be logged", || terminal.run("grep -q unauthorized program.log"));
}

/// Rotates the root, and asserts that the tunnel works while and after its server changes certificates.
fn assert_tunnel_survives_rotation(terminal: &Terminal) {
    terminal.rotate();

    wait::until("the server to present a certificate under the new root", || {
        let renewed = request_as(terminal, "api", 8443, "new-root.pem");
        assert_eq!(terminal.expect(TUNNEL_REQUEST), "hello");
        renewed
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn a_workload_api_tunnel_between_datacenters_survives_a_rotation_and_an_outage() {
    required_program("ghostunnel");

    isolation::on_loopback(|| {
        let mut terminal = Terminal::open();
        start_tunnels(&terminal, &code_blocks(GUIDE, "ghostunnel with the Workload API")[0]);
        assert_only_api_is_allowed(&terminal, 8443);

        terminal.expect("carrack service names api --dns api.internal --common-name api");
        for (port, flag) in [(8444, "--allow-dns api.internal"), (8445, "--allow-cn api")] {
            terminal
                .start_jobs(&format!("ghostunnel server --listen 127.0.0.1:{port} --target 127.0.0.1:8080 {flag} &"));
            assert_only_api_is_allowed(&terminal, port);
        }

        assert_tunnel_survives_rotation(&terminal);

        terminal.stop_cluster();
        assert_eq!(terminal.expect(TUNNEL_REQUEST), "hello");
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn a_tunnel_with_certificate_files_survives_a_rotation() {
    required_program("ghostunnel");

    isolation::on_loopback(|| {
        let terminal = Terminal::open();
        let blocks = code_blocks(GUIDE, "ghostunnel with certificate files");
        terminal.start_jobs(&blocks[0]);
        wait::until("the files", || {
            terminal.run("ls web/web.combined.pem web/roots.pem api/api.combined.pem api/roots.pem")
        });

        start_tunnels(&terminal, &blocks[1]);
        assert_only_api_is_allowed(&terminal, 8443);
        assert_tunnel_survives_rotation(&terminal);
    });
}

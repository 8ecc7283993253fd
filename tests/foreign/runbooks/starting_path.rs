//! Follows `docs/start` on blank machines. Every step runs on the machines that its page names, and must print what the
//! page shows. nginx, curl and openssl are real. Scripts in this directory stand in for apt, ssh, scp and systemctl.

use std::{fs, path::Path};

use carrack_tests::wait;

use super::{
    machine::{Machine, isolated},
    start_page::{Step, parse_steps},
};

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");
/// The only block that is not executed. The `packaging` stage builds and installs the real package.
const BUILD: &str = "packaging/build deb";
const PACKAGE: &str = concat!("target/packages/carrack_", env!("CARGO_PKG_VERSION"), "_amd64.deb");
/// Keeps exported variables between steps, and shows both output streams, as the reader's terminal does.
const TERMINAL: &str = "touch /run/exports; source /run/exports; trap 'export -p >/run/exports' EXIT; exec 2>&1";

const CURL: &str = "curl --silent --show-error --resolve web.internal:8443:10.0.0.4 https://web.internal:8443";
const AS_API: &str = "--cert /var/lib/carrack-certs/api/api.pem --key /var/lib/carrack-certs/api/api.key";
const SERVED_SERIAL: &str = "openssl s_client -connect 10.0.0.4:8443 </dev/null | openssl x509 -noout -serial";
const GREETING: &str = "hello over mTLS\n";

#[test]
#[ignore = "run by .ci/full runbooks"]
fn a_new_user_gets_a_certificate_a_rotation_and_a_backup() {
    isolated(|| {
        let site = Site::new();
        let before_rotation =
            ["start/concepts.md", "start/install.md", "start/servers.md", "start/first-certificate.md"];
        let from_rotation = ["start/rotate-and-back-up.md", "operations/production.md"];
        assert_path_is_complete(&[before_rotation.as_slice(), from_rotation.as_slice()].concat());

        site.follow(&before_rotation);
        site.wait_for_three_voters();
        let old_root = site.save_active_root("old-root.pem");
        let old_serial = site.web.run(SERVED_SERIAL);
        assert_nginx_requires_mtls(&site.web, "old-root.pem");

        site.follow(&from_rotation);
        assert_ne!(site.save_active_root("new-root.pem"), old_root);
        wait::until("nginx to serve a new certificate", || {
            let serial = site.web.try_run(SERVED_SERIAL)?;
            wait::holds(serial != old_serial, || serial)
        });
        assert_nginx_requires_mtls(&site.web, "new-root.pem");
        // The cross-signed certificate keeps a client working that has not received the new root.
        assert_nginx_requires_mtls(&site.web, "old-root.pem");

        assert_backup_needs_no_server(&site);
    });
}

/// The machines that `docs/start/install.md` lists.
struct Site {
    servers: [Machine; 3],
    web: Machine,
    workstation: Machine,
}

impl Site {
    fn new() -> Self {
        Self {
            servers: [1, 2, 3].map(|number| Machine::blank(&format!("ca-{number}"), &format!("10.0.0.{number}"))),
            web: Machine::blank("web-1", "10.0.0.4"),
            workstation: Machine::blank("workstation", "10.0.0.5"),
        }
    }

    fn follow(&self, pages: &[&str]) {
        for step in pages.iter().flat_map(|page| parse_steps(&read_page(page))) {
            for machine in self.machines(&step.location) {
                if step.commands == BUILD {
                    machine.run(&format!("install -D /dev/null {PACKAGE}"));
                } else {
                    run_step(&step, machine);
                }
            }
        }
    }

    fn machines(&self, location: &str) -> Vec<&Machine> {
        match location {
            "ca-1" => vec![&self.servers[0]],
            "web-1" => vec![&self.web],
            "your workstation" => vec![&self.workstation],
            "all three servers" => self.servers.iter().collect(),
            "all four machines" => self.servers.iter().chain([&self.web]).collect(),
            _ => panic!("`{location}` is not a known machine"),
        }
    }

    fn wait_for_three_voters(&self) {
        wait::until("three voters", || {
            let voters = self.servers[0].try_run(&format!("{TERMINAL}\ncarrack members list --field Voter"))?;
            wait::holds(voters.lines().eq(["true"; 3]), || voters)
        });
    }

    /// Writes the certificate of the active root to a file on `web-1`, and returns it.
    fn save_active_root(&self, file: &str) -> String {
        let bundle = self.servers[0].query("ca roots");
        let roots = bundle["Roots"].as_array().expect("the trust bundle has no roots");
        let active = roots.iter().find(|root| root["Active"] == true).expect("no root is active");
        let certificate = active["RootCert"].as_str().expect("the root has no certificate");

        fs::write(self.web.path(file), certificate).expect("failed to write the root");
        certificate.into()
    }
}

fn read_page(page: &str) -> String {
    fs::read_to_string(Path::new(DOCS).join(page)).expect("failed to read the page")
}

#[expect(clippy::print_stdout, reason = "the transcript belongs to the test's output")]
fn run_step(step: &Step, machine: &Machine) {
    println!("--- on {}:\n{}", machine.name, step.commands);
    let attempt = || -> Result<String, String> {
        let output = machine.try_run(&format!("{TERMINAL}\n{}", step.commands))?;
        step.check_output(&output)?;
        Ok(output)
    };

    let output = if step.is_repeatable {
        wait::until("the step to succeed", attempt)
    } else {
        attempt().unwrap_or_else(|failure| panic!("{failure}"))
    };
    println!("{output}");
}

/// Asserts that `pages` includes all of `docs/start`, and that each page ends with a link to the next one.
fn assert_path_is_complete(pages: &[&str]) {
    for entry in fs::read_dir(Path::new(DOCS).join("start")).expect("failed to list the pages") {
        let path = entry.expect("failed to list the pages").path();
        assert!(pages.iter().any(|page| path.ends_with(page)), "the test does not follow {}", path.display());
    }

    for (page, next) in pages.iter().zip(&pages[1..]) {
        let link = format!("{}).\n", next.trim_start_matches("start/"));
        assert!(read_page(page).ends_with(&link), "{page} does not end with a link to {next}");
    }
}

/// Asserts that a client that trusts only `root` can verify nginx, and is served only if it presents a certificate.
#[track_caller]
fn assert_nginx_requires_mtls(web: &Machine, root: &str) {
    // Just after a reload, an old worker can still accept a connection.
    assert_eq!(web.run_until_success(&format!("{CURL} --cacert {root} {AS_API}")), GREETING);

    let refusal = web.run_until_success(&format!("{CURL} --cacert {root}"));
    assert!(refusal.contains("400 No required SSL certificate was sent"), "{refusal}");
}

/// Asserts that the files on the workstation suffice for a recovery, and that the key has left the server.
fn assert_backup_needs_no_server(site: &Site) {
    assert!(!site.servers[0].path("recovery.key").exists());
    for server in &site.servers {
        server.run("systemctl kill --signal KILL carrack-server");
    }

    site.workstation.copy_to(&site.web, "dc1.snap");
    site.workstation.copy_to(&site.web, "recovery.key");
    site.web.run("carrack snapshot recover dc1.snap --recovery-key recovery.key --drill");
}

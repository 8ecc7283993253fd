//! Services log in to PostgreSQL, MariaDB and Mosquitto with their common names, as in `docs/guides/databases.md`.

use std::{fs, process::Command};

use carrack_tests::{cluster::Cluster, program, renewal::Renewal, wait};

use super::{
    code_blocks,
    host::{Host, Postgres, Program},
    substitute,
};

const GUIDE: &str = include_str!("../../../docs/guides/databases.md");
const MOSQUITTO: &str = "mosquitto=2.0.20";

/// A host with the certificate files of `db`, `web` (common name `app`), `other` (`other`) and `unnamed`.
struct Fixture {
    renewals: Vec<Renewal>,
    host: Host,
    cluster: Cluster,
}

impl Fixture {
    fn new(server_flags: &[&str]) -> Self {
        let cluster = Cluster::form(1);
        let host = Host::new();
        for names in ["db --dns db.internal --dns localhost", "web --common-name app", "other --common-name other"] {
            cluster.carrack(&Vec::from_iter(["service", "names"].into_iter().chain(names.split(' ')))).expect_output();
        }

        let clients = ["web", "other", "unnamed"].map(|service| host.renew(&cluster, service, &[]));
        let renewals = clients.into_iter().chain([host.renew(&cluster, "db", server_flags)]).collect();
        Self { renewals, host, cluster }
    }

    /// Checks that only `web` logs in with a command from the guide, also with a certificate under a new root.
    fn expect_only_web(&self, command: &str, refusals: [&str; 2], reload: impl Fn()) {
        let log_in = |service: &str| {
            let command = self.host.localize(&command.replace("web/web", &format!("{service}/{service}")));
            let output = Command::new("sh").args(["-c", &command]).output().map_err(|error| error.to_string())?;
            let errors = String::from_utf8_lossy(&output.stderr);
            let log = || fs::read_to_string(self.host.log()).unwrap_or_default();
            wait::holds(output.status.success() && errors.is_empty(), || format!("{errors}\n{}", log()))
        };

        wait::until("web to log in", || log_in("web"));
        for (service, reason) in ["other", "unnamed"].into_iter().zip(refusals) {
            let refusal = log_in(service).expect_err(service);
            assert!(refusal.contains(reason), "{service}: {refusal}");
        }

        let leaves = Vec::from_iter(
            self.renewals.iter().map(|renewal| fs::read_to_string(renewal.leaf()).expect("no leaf file")),
        );
        self.cluster.carrack(&["ca", "rotate"]).expect_output();
        self.renewals.iter().zip(leaves).for_each(|(renewal, leaf)| drop(renewal.wait_for_new_leaf(&leaf)));
        reload();
        wait::until("web to log in after a rotation", || log_in("web"));
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.host.path(name), text).expect("failed to write a test file");
        self.host.path(name)
    }
}

#[test]
fn postgresql_accepts_only_the_service_with_the_users_name() {
    let postgres = Postgres::find();
    let fixture = Fixture::new(if postgres.user.is_some() { &["--owner", "postgres"] } else { &[] });
    let server = postgres.start(&fixture.host);

    let port = format!("port={} dbname=template1", fixture.host.address.port());
    let psql = substitute(code_blocks(GUIDE, "PostgreSQL")[1].trim(), &[("port=5432 dbname=postgres", &port)]);
    let command = format!("{}/{psql} --no-password --command 'select 1'", postgres.programs.display());
    fixture.expect_only_web(&command, ["certificate authentication failed"; 2], || {
        server.signal(rustix::process::Signal::HUP)
    });
}

#[test]
#[ignore = "run by .ci/full slow"]
fn mariadb_accepts_only_the_required_subject() {
    let fixture = Fixture::new(&[]);
    let host = &fixture.host;
    let page = code_blocks(GUIDE, "MariaDB");
    let data = host.path("data");
    let socket = host.path("socket");
    let port = host.address.port();
    let users = fixture.write("users.sql", &page[1]);
    let local = format!("datadir={data}\nsocket={socket}\nport={port}\nbind_address=127.0.0.1\nuser=root\n");
    let settings = format!("--defaults-file={}", fixture.write("my.cnf", &(host.localize(&page[0]) + &local)));

    let installed =
        Command::new("mariadb-install-db").args([&settings, "--skip-test-db", &format!("--datadir={data}")]).output();
    assert!(installed.as_ref().is_ok_and(|output| output.status.success()), "{installed:?}");
    let mut server = Command::new("/usr/sbin/mariadbd");
    let _server =
        Program::start(server.args([settings, format!("--init-file={users}")]), &host.log(), "mariadb-server-core");

    let client = substitute(page[2].trim(), &[("db.internal", &format!("localhost --protocol tcp --port {port}"))]);
    fixture.expect_only_web(&format!("{client} --execute 'select 1'"), ["Access denied"; 2], || {
        assert!(
            Command::new("mariadb").args(["--socket", &socket, "--execute", "FLUSH SSL"]).status().unwrap().success()
        );
    });
}

#[test]
#[ignore = "run by .ci/full slow"]
fn mosquitto_lets_only_the_named_user_publish() {
    let fixture = Fixture::new(&[]);
    let programs = program::install(MOSQUITTO).unwrap();
    let host = &fixture.host;
    let page = code_blocks(GUIDE, "Mosquitto");
    let port = host.address.port().to_string();
    let acl = fixture.write("acl", &page[1]);
    let settings = substitute(&page[0], &[("8883", &format!("{port} 127.0.0.1")), ("/etc/mosquitto/acl", &acl)]);
    let settings = fixture.write("mosquitto.conf", &format!("user root\n{}", host.localize(&settings)));
    let server =
        Program::start(Command::new(programs.join("sbin/mosquitto")).args(["-c", &settings]), &host.log(), "mosquitto");

    let client = substitute(page[2].trim(), &[("db.internal", "localhost"), ("8883", &port)]);
    let command = format!("'{}'/bin/{client}", programs.display());
    fixture
        .expect_only_web(&command, ["Not authorized", "Bad User Name"], || server.signal(rustix::process::Signal::HUP));
}

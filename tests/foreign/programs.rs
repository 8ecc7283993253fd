//! Programs that load their certificate from files serve TLS during a root rotation, with the configurations from
//! `docs/guides/programs.md`. Clients connect continuously, and no connection may fail.

mod acme;
pub(crate) mod host;
mod logins;
pub(crate) mod shell;
pub(crate) mod tools_guide;

use std::{
    fs,
    process::{Command, Stdio},
};

use carrack_tests::{
    cluster::Cluster,
    leaf::LeafFiles,
    renewal::Renewal,
    steady::{SteadyLoad, request_over_mtls},
    wait,
};

use self::host::{Host, Postgres, Program};

const GUIDE: &str = include_str!("../../docs/guides/programs.md");
/// The number of connections that must succeed before and after the rotation.
const CONNECTIONS: u64 = 50;

/// Returns the indented code blocks in a section of a Markdown page.
pub(crate) fn code_blocks(page: &str, section: &str) -> Vec<String> {
    let (_, section) =
        page.split_once(&format!("\n## {section}\n")).expect("the section is missing from the Markdown page");
    let section = section.split("\n## ").next().expect("split returned no parts");

    let mut blocks = vec![String::new()];
    for line in section.lines() {
        match line.strip_prefix("    ") {
            Some(line) => *blocks.last_mut().expect("the list of code blocks is empty") += &format!("{line}\n"),
            None if line.is_empty() => blocks.last_mut().expect("the list of code blocks is empty").push('\n'),
            None => blocks.push(String::new()),
        }
    }

    blocks.into_iter().map(|block| block.trim().to_owned() + "\n").filter(|block| block != "\n").collect()
}

/// Applies each `(from, to)` replacement to `text`. Panics if a `from` does not occur.
#[track_caller]
pub(crate) fn substitute(text: &str, replacements: &[(&str, &str)]) -> String {
    replacements.iter().fold(text.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{from} is not in {text}");
        text.replace(from, to)
    })
}

/// A datacenter, a client certificate, and the host of the program under test.
struct Fixture {
    cluster: Cluster,
    host: Host,
    client: LeafFiles,
}

impl Fixture {
    fn new() -> Self {
        let cluster = Cluster::form(1);
        let host = Host::new();
        let client = LeafFiles::generate(&cluster, "client", host.directory.path());
        Self { cluster, host, client }
    }

    /// Returns the certificate that the program presents, as PEM.
    fn presented_leaf(&self, protocol: &[&str]) -> Result<String, String> {
        let mut command = Command::new("openssl");
        command.args(["s_client", "-connect", &self.host.address.to_string()]).args(protocol);
        let output = command.stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        first_certificate(&text)
            .ok_or_else(|| format!("{text}\n{}", fs::read_to_string(self.host.log()).unwrap_or_default()))
    }

    /// Rotates the root under load, and waits until the program presents a leaf under the new root.
    #[track_caller]
    fn rotate_under_load(&self, load: SteadyLoad, renewal: &Renewal, protocol: &[&str]) {
        load.wait_for(CONNECTIONS);
        let old_leaf = fs::read_to_string(renewal.leaf()).expect("failed to read the leaf file");

        self.cluster.carrack(&["ca", "rotate"]).expect_output();
        renewal.wait_for_new_leaf(&old_leaf);
        wait::until("the program to present the new leaf", || {
            let presented = self.presented_leaf(protocol)?;
            let leaf = fs::read_to_string(renewal.leaf()).map_err(|error| error.to_string())?;
            wait::holds(leaf.starts_with(&presented) && !old_leaf.starts_with(&presented), || renewal.log())
        });

        load.wait_for(CONNECTIONS);
        load.expect_no_failure();
    }

    fn https_probe(&self, renewal: &Renewal) -> impl Fn() -> Result<(), String> + Send + Sync + 'static {
        let address = self.host.address;
        let roots = renewal.file("roots.pem");
        let client = self.client.clone();
        move || request_over_mtls(address, &roots, &client)
    }

    #[track_caller]
    fn wait_until_served(&self, query: impl Fn() -> Result<(), String>) {
        wait::until("the program to serve", || {
            query().map_err(|error| format!("{error}\n{}", fs::read_to_string(self.host.log()).unwrap_or_default()))
        });
    }
}

pub(crate) fn first_certificate(text: &str) -> Option<String> {
    let end = "-----END CERTIFICATE-----";
    let begin = text.find("-----BEGIN CERTIFICATE-----")?;
    let end = text.find(end)? + end.len();
    Some(text[begin..end].to_owned())
}

#[test]
fn nginx_serves_through_a_rotation() {
    let fixture = Fixture::new();
    // nginx is not running when the first files are written, so that reload fails. The `--exec` reload hook runs again
    // after a minute, or when the files next change.
    let renewal = fixture.host.renew(&fixture.cluster, "web", &["--exec", &fixture.host.nginx_hook()]);
    let _nginx = fixture.host.start_nginx();
    fixture.wait_until_served(fixture.https_probe(&renewal));
    fixture.rotate_under_load(SteadyLoad::start(fixture.https_probe(&renewal)), &renewal, &[]);
}

#[test]
fn haproxy_serves_through_a_rotation() {
    let fixture = Fixture::new();
    let renewal = fixture.host.renew(&fixture.cluster, "web", &["--signal", &fixture.host.haproxy_hook()]);
    let _haproxy = fixture.host.start_haproxy();
    fixture.wait_until_served(fixture.https_probe(&renewal));
    fixture.rotate_under_load(SteadyLoad::start(fixture.https_probe(&renewal)), &renewal, &[]);
}

#[test]
fn postgresql_serves_through_a_rotation() {
    let fixture = Fixture::new();
    let postgres = Postgres::find();
    let names = code_blocks(GUIDE, "Host names").concat();
    let names: Vec<&str> = names.split_whitespace().skip(1).collect();
    fixture.cluster.carrack(&names).expect_output();

    let page = code_blocks(GUIDE, "PostgreSQL");
    let [_settings, _clients, get, _agent, _capabilities, psql] = page.as_slice() else {
        panic!("expected six code blocks, found {page:#?}")
    };

    let data = fixture.host.path("database/data");
    let port = fixture.host.address.port();
    let signal = substitute(get.trim(), &[("/var/lib/postgresql/15/main", &data)]);
    let signal = signal.rsplit(' ').next().expect("the guide's command has no signal argument").to_owned();
    let owner = if postgres.user.is_some() { &["--owner", "postgres"][..] } else { &[] };
    let flags = [owner, &["--signal", &signal]].concat();
    let renewal = fixture.host.renew(&fixture.cluster, "db", &flags);
    let _postgres = postgres.start(&fixture.host);

    let connection = substitute(
        psql.trim().trim_start_matches("psql ").trim_matches('"'),
        &[
            ("port=5432", &format!("port={port}")),
            ("/var/lib/carrack-certs/web/roots.pem", &renewal.file("roots.pem")),
            ("/var/lib/carrack-certs/web/web.pem", &fixture.client.leaf),
            ("/var/lib/carrack-certs/web/web.key", &fixture.client.key),
        ],
    );
    let query = move |connection: &str| postgres.query(connection);
    fixture.wait_until_served(|| query(&connection));

    let refused = query(&connection.replace("dbname=postgres", "dbname=template1"))
        .expect_err("PostgreSQL accepted a client certificate that does not name the database user");
    assert!(refused.contains("certificate authentication failed"), "{refused}");

    let refused = query(&connection.replace("db.internal", "web.internal"))
        .expect_err("psql accepted a server certificate for another host name");
    assert!(refused.contains("does not match host name"), "{refused}");

    let anonymous = connection.split(" sslcert=").next().expect("split returned no parts");
    let refused =
        query(&format!("{anonymous} sslcert=none")).expect_err("PostgreSQL accepted a client without a certificate");
    assert!(refused.contains("client certificate"), "{refused}");

    fixture.rotate_under_load(SteadyLoad::start(move || query(&connection)), &renewal, &["-starttls", "postgres"]);
}

#[test]
fn java_loads_the_pkcs12_key_store_unchanged() {
    let fixture = Fixture::new();
    let directory = fixture.host.path("web");
    let password = fixture.host.path("web.password");
    fs::write(&password, "pass word 1\n").expect("failed to write a test file");
    let flags = ["--pkcs12-password-file", &password];
    let renewal = fixture.host.renew(&fixture.cluster, "web", &flags);

    let page = substitute(
        &code_blocks(GUIDE, "Java")[0],
        &[("/etc/web/keystore.password", &password), ("/var/lib/carrack-certs/web/", &format!("{directory}/"))],
    );
    let (list, serve) = page.split_once('\n').expect("expected two commands in the guide's Java example");
    let shell = |command: &str| {
        let mut shell = Command::new("sh");
        shell.env("LC_ALL", "C.UTF-8").arg("-c").arg(command);
        shell
    };

    let listed = shell(list).output().expect("failed to run sh");
    let listed = String::from_utf8_lossy(&[listed.stdout, listed.stderr].concat()).into_owned();
    assert!(
        listed.contains("web, ") && listed.contains("PrivateKeyEntry"),
        "{listed} (Debian: apt install default-jdk-headless)"
    );
    assert!(listed.contains("root-1, ") && listed.contains("trustedCertEntry"), "{listed}");

    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/foreign/Server.java");
    let port = format!("exec java -Dport={} ", fixture.host.address.port());
    let serve = substitute(serve.trim(), &[("java ", &port), ("Server.java", source)]);
    let _java = Program::start(&mut shell(&serve), &fixture.host.log(), "default-jdk-headless");
    fixture.wait_until_served(fixture.https_probe(&renewal));
}

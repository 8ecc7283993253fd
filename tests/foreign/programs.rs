//! Programs that load their certificate from files serve TLS during a root rotation, with the configurations from
//! `docs/guides/programs.md`. Clients connect continuously, and no connection may fail.

use std::{
    fs,
    net::SocketAddr,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use carrack_tests::{
    cluster::Cluster,
    leaf::LeafFiles,
    ports::free_address,
    renewal::Renewal,
    steady::{SteadyLoad, request_over_mtls},
    wait,
};
use rustix::process::{Pid, Signal, getuid, kill_process};
use tempfile::TempDir;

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

/// A foreground process that is signaled to stop when this value is dropped.
struct Program(Child);

impl Program {
    #[track_caller]
    fn start(command: &mut Command, log: &Path, package: &str) -> Self {
        let log = fs::File::options().create(true).append(true).open(log).expect("failed to create a log file");
        let errors = log.try_clone().expect("failed to clone the file handle");
        let started = command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
        Self(started.unwrap_or_else(|error| panic!("{command:?}: {error} (Debian: apt install {package})")))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Errors mean that the process has already exited. On SIGTERM, PostgreSQL waits for its clients, so it needs
        // SIGINT. Java may ignore SIGINT, so it needs SIGTERM.
        for signal in [Signal::TERM, Signal::INT] {
            let _ = kill_process(Pid::from_child(&self.0), signal);
        }
        let _ = self.0.wait();
    }
}

/// A datacenter, a client certificate, and a directory and an address for the program under test.
struct Fixture {
    cluster: Cluster,
    directory: TempDir,
    client: LeafFiles,
    address: SocketAddr,
}

impl Fixture {
    fn new() -> Self {
        let (cluster, directory) =
            (Cluster::form(1), tempfile::tempdir().expect("failed to create a temporary directory"));
        // Some programs read their files as a different user.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))
            .expect("failed to set the directory's mode");
        let client = LeafFiles::generate(&cluster, "client", directory.path());
        Self { cluster, directory, client, address: free_address() }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn log(&self) -> PathBuf {
        self.directory.path().join("program.log")
    }

    /// Returns the certificate that the program presents, as PEM.
    fn presented_leaf(&self, protocol: &[&str]) -> Result<String, String> {
        let mut command = Command::new("openssl");
        command.args(["s_client", "-connect", &self.address.to_string()]).args(protocol);
        let output = command.stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        first_certificate(&text)
            .ok_or_else(|| format!("{text}\n{}", fs::read_to_string(self.log()).unwrap_or_default()))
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
        let (address, roots, client) = (self.address, renewal.file("roots.pem"), self.client.clone());
        move || request_over_mtls(address, &roots, &client)
    }

    #[track_caller]
    fn wait_until_served(&self, query: impl Fn() -> Result<(), String>) {
        wait::until("the program to serve", || {
            query().map_err(|error| format!("{error}\n{}", fs::read_to_string(self.log()).unwrap_or_default()))
        });
    }
}

fn first_certificate(text: &str) -> Option<String> {
    let end = "-----END CERTIFICATE-----";
    let (begin, end) = (text.find("-----BEGIN CERTIFICATE-----")?, text.find(end)? + end.len());
    Some(text[begin..end].to_owned())
}

#[test]
fn nginx_serves_through_a_rotation() {
    let fixture = Fixture::new();
    let (configuration, directory, address) =
        (fixture.path("nginx.conf"), fixture.path("web"), fixture.address.to_string());
    let replacements = [("/var/lib/carrack-certs/web", directory.as_str()), ("8443", &address)];
    let page = substitute(&code_blocks(GUIDE, "nginx")[0], &replacements);
    let whole = format!(
        "daemon off;\npid {};\nerror_log stderr;\nevents {{}}\nhttp {{\naccess_log off;\n{page}}}\n",
        fixture.path("nginx.pid")
    );
    fs::write(&configuration, whole).expect("failed to write a test file");
    // nginx is not running when the first files are written, so that reload fails. The `--exec` reload hook runs again
    // after a minute, or when the files next change.
    let reload = format!("nginx -c {configuration} -s reload");
    let renewal = Renewal::start(&fixture.cluster, "web", Path::new(&directory), &["--exec", &reload]);
    renewal.wait_for_new_leaf("");
    let _nginx = Program::start(Command::new("nginx").args(["-c", &configuration]), &fixture.log(), "nginx");
    fixture.wait_until_served(fixture.https_probe(&renewal));
    fixture.rotate_under_load(SteadyLoad::start(fixture.https_probe(&renewal)), &renewal, &[]);
}

#[test]
fn haproxy_serves_through_a_rotation() {
    let fixture = Fixture::new();
    let (configuration, directory, address) =
        (fixture.path("haproxy.cfg"), fixture.path("web"), fixture.address.to_string());
    let page = substitute(
        &code_blocks(GUIDE, "HAProxy")[0],
        &[("/var/lib/carrack-certs/web", &directory), (":8443", &address)],
    );
    fs::write(&configuration, page).expect("failed to write a test file");
    let pid = fixture.path("haproxy.pid");
    let renewal = Renewal::start(&fixture.cluster, "web", Path::new(&directory), &["--signal", &format!("USR2:{pid}")]);
    renewal.wait_for_new_leaf("");
    let mut haproxy = Command::new("haproxy");
    let _haproxy = Program::start(haproxy.args(["-W", "-p", &pid, "-f", &configuration]), &fixture.log(), "haproxy");
    fixture.wait_until_served(fixture.https_probe(&renewal));
    fixture.rotate_under_load(SteadyLoad::start(fixture.https_probe(&renewal)), &renewal, &[]);
}

/// The PostgreSQL binaries. PostgreSQL refuses to run as root, so `user` is the UID and GID of `postgres` in that case.
struct Postgres {
    programs: PathBuf,
    user: Option<(u32, u32)>,
}

impl Postgres {
    #[track_caller]
    fn find() -> Self {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let programs =
            versions.map(|version| version.path().join("bin")).find(|programs| programs.join("initdb").exists());
        let number = |flag: &str| {
            let output = Command::new("id").args([flag, "postgres"]).output().expect("failed to run `id`");
            String::from_utf8_lossy(&output.stdout).trim().parse().expect("the user postgres does not exist")
        };
        let programs = programs.expect("PostgreSQL is not installed (Debian: apt install postgresql)");
        Self { programs, user: getuid().is_root().then(|| (number("-u"), number("-g"))) }
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(self.programs.join(name));
        command.current_dir("/");
        if let Some((user, group)) = self.user {
            command.uid(user).gid(group);
        }
        command
    }
}

#[test]
fn postgresql_serves_through_a_rotation() {
    let fixture = Fixture::new();
    let postgres = Postgres::find();
    let (data, password) = (fixture.path("database/data"), fixture.path("password"));
    fs::create_dir(fixture.path("database")).expect("failed to create a directory");
    if let Some((user, group)) = postgres.user {
        std::os::unix::fs::chown(fixture.path("database"), Some(user), Some(group))
            .expect("failed to change the directory's owner");
    }
    fs::write(&password, "secret\n").expect("failed to write a test file");
    let file = format!("--pwfile={password}");
    let initialized = postgres
        .command("initdb")
        .args(["-D", &data, "-U", "app", &file, "--no-sync"])
        .output()
        .expect("failed to run initdb");
    assert!(initialized.status.success(), "{}", String::from_utf8_lossy(&initialized.stderr));

    let names = code_blocks(GUIDE, "Host names").concat();
    let names: Vec<&str> = names.split_whitespace().skip(1).collect();
    fixture.cluster.carrack(&names).expect_output();
    let page = code_blocks(GUIDE, "PostgreSQL");
    let [settings, clients, get, _agent, _capabilities, psql] = page.as_slice() else {
        panic!("expected six code blocks, found {page:#?}")
    };
    let directory = fixture.path("db");
    let settings = substitute(settings, &[("/var/lib/carrack-certs/db", &directory)]);
    let (host, port) = (fixture.address.ip(), fixture.address.port());
    let settings =
        format!("{settings}listen_addresses = '{host}'\nport = {port}\nunix_socket_directories = ''\nfsync = off\n");
    fs::write(format!("{data}/postgresql.conf"), settings).expect("failed to write a test file");
    let by_name = "hostssl template1 all all cert\n";
    fs::write(format!("{data}/pg_hba.conf"), format!("{by_name}{clients}")).expect("failed to write a test file");

    let signal = substitute(get.trim(), &[("/var/lib/postgresql/15/main", &data)]);
    let signal = signal.rsplit(' ').next().expect("the guide's command has no signal argument").to_owned();
    let owner = if postgres.user.is_some() { &["--owner", "postgres"][..] } else { &[] };
    let flags = [owner, &["--signal", &signal]].concat();
    let renewal = Renewal::start(&fixture.cluster, "db", Path::new(&directory), &flags);
    renewal.wait_for_new_leaf("");
    let _postgres = Program::start(postgres.command("postgres").args(["-D", &data]), &fixture.log(), "postgresql");

    let connection = substitute(
        psql.trim().trim_start_matches("psql ").trim_matches('"'),
        &[
            ("port=5432", &format!("port={port}")),
            ("/var/lib/carrack-certs/web/roots.pem", &renewal.file("roots.pem")),
            ("/var/lib/carrack-certs/web/web.pem", &fixture.client.leaf),
            ("/var/lib/carrack-certs/web/web.key", &fixture.client.key),
        ],
    );
    let psql = postgres.programs.join("psql");
    let query = move |connection: &str| {
        let mut command = Command::new(&psql);
        let output = command.env("PGPASSWORD", "secret").args([connection, "-tAc", "select 1"]).output();
        let output = output.map_err(|error| error.to_string())?;
        wait::holds(output.stdout == b"1\n", || String::from_utf8_lossy(&output.stderr).into_owned())
    };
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
    let (directory, password) = (fixture.path("web"), fixture.path("web.password"));
    fs::write(&password, "pass word 1\n").expect("failed to write a test file");
    let flags = ["--pkcs12-password-file", &password];
    let renewal = Renewal::start(&fixture.cluster, "web", Path::new(&directory), &flags);
    renewal.wait_for_new_leaf("");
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
    let port = format!("exec java -Dport={} ", fixture.address.port());
    let serve = substitute(serve.trim(), &[("java ", &port), ("Server.java", source)]);
    let _java = Program::start(&mut shell(&serve), &fixture.log(), "default-jdk-headless");
    fixture.wait_until_served(fixture.https_probe(&renewal));
}

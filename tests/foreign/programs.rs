//! Programs that take their certificate from a file serve TLS through a rotation of the root, by the configurations of
//! `docs/guides/programs.md`: connections are opened to them all the time, and none fails.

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
    steady::{SteadyLoad, ask_https},
    wait,
};
use rustix::process::{Pid, Signal, getuid, kill_process};
use tempfile::TempDir;

const PAGE: &str = include_str!("../../docs/guides/programs.md");
/// How many connections prove that a program still serves.
const CONNECTIONS: u64 = 50;

/// The blocks of a section of a page, as a reader pastes them.
pub(crate) fn pasted(page: &str, section: &str) -> Vec<String> {
    let (_, section) = page.split_once(&format!("\n## {section}\n")).expect("the page has the section");
    let section = section.split("\n## ").next().expect("there is always a first part");
    let mut blocks = vec![String::new()];
    for line in section.lines() {
        match line.strip_prefix("    ") {
            Some(line) => *blocks.last_mut().expect("there is always one") += &format!("{line}\n"),
            None if line.is_empty() => blocks.last_mut().expect("there is always one").push('\n'),
            None => blocks.push(String::new()),
        }
    }
    blocks.into_iter().map(|block| block.trim().to_owned() + "\n").filter(|block| block != "\n").collect()
}

/// The same with the places of this test.
#[track_caller]
pub(crate) fn moved(text: &str, places: &[(&str, &str)]) -> String {
    places.iter().fold(text.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{from} is not in {text}");
        text.replace(from, to)
    })
}

/// A program in the foreground, which is asked to stop when the test lets go of it.
struct Program(Child);

impl Program {
    #[track_caller]
    fn start(command: &mut Command, log: &Path, package: &str) -> Self {
        let log = fs::File::options().create(true).append(true).open(log).expect("a log file can be made");
        let errors = log.try_clone().expect("a file can be shared");
        let started = command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
        Self(started.unwrap_or_else(|error| panic!("{command:?}: {error} (Debian: apt install {package})")))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // One that has ended already needs no signal. PostgreSQL waits for its clients until the second, which Java may
        // ignore.
        for signal in [Signal::TERM, Signal::INT] {
            let _ = kill_process(Pid::from_child(&self.0), signal);
        }
        let _ = self.0.wait();
    }
}

/// A datacenter, a client with its leaf, and a place for a program.
struct Stage {
    cluster: Cluster,
    place: TempDir,
    client: LeafFiles,
    address: SocketAddr,
}

impl Stage {
    fn new() -> Self {
        let (cluster, place) = (Cluster::form(1), tempfile::tempdir().expect("a directory"));
        // Programs read their files as users of their own.
        fs::set_permissions(place.path(), fs::Permissions::from_mode(0o755)).expect("the directory is ours");
        let client = LeafFiles::make(&cluster, "client", place.path());
        Self { cluster, place, client, address: free_address() }
    }

    fn path(&self, name: &str) -> String {
        self.place.path().join(name).display().to_string()
    }

    fn log(&self) -> PathBuf {
        self.place.path().join("program.log")
    }

    /// The certificate that the program shows, as PEM.
    fn shown(&self, protocol: &[&str]) -> Result<String, String> {
        let mut command = Command::new("openssl");
        command.args(["s_client", "-connect", &self.address.to_string()]).args(protocol);
        let output = command.stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        first_certificate(&text)
            .ok_or_else(|| format!("{text}\n{}", fs::read_to_string(self.log()).unwrap_or_default()))
    }

    /// Rotates the root under a load of connections, until the program shows the leaf of the new one.
    #[track_caller]
    fn rotate_under(&self, load: SteadyLoad, renewal: &Renewal, protocol: &[&str]) {
        load.wait_for(CONNECTIONS);
        let former = fs::read_to_string(renewal.leaf()).expect("the leaf is there");
        self.cluster.carrack(&["ca", "rotate"]).expect_output();
        renewal.wait_for_other(&former);
        wait::until("the program to show the new leaf", || {
            let shown = self.shown(protocol)?;
            let leaf = fs::read_to_string(renewal.leaf()).map_err(|error| error.to_string())?;
            wait::holds(leaf.starts_with(&shown) && !former.starts_with(&shown), || renewal.log())
        });
        load.wait_for(CONNECTIONS);
        load.expect_no_failure();
    }

    fn ask_https(&self, renewal: &Renewal) -> impl Fn() -> Result<(), String> + Send + Sync + 'static {
        let (address, roots, client) = (self.address, renewal.file("roots.pem"), self.client.clone());
        move || ask_https(address, &roots, &client)
    }

    #[track_caller]
    fn wait_until_served(&self, ask: impl Fn() -> Result<(), String>) {
        wait::until("the program to serve", || {
            ask().map_err(|why| format!("{why}\n{}", fs::read_to_string(self.log()).unwrap_or_default()))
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
    let stage = Stage::new();
    let (configuration, directory, address) = (stage.path("nginx.conf"), stage.path("web"), stage.address.to_string());
    let places = [("/var/lib/carrack-certs/web", directory.as_str()), ("8443", &address)];
    let page = moved(&pasted(PAGE, "nginx")[0], &places);
    let whole = format!(
        "daemon off;\npid {};\nerror_log stderr;\nevents {{}}\nhttp {{\naccess_log off;\n{page}}}\n",
        stage.path("nginx.pid")
    );
    fs::write(&configuration, whole).expect("it is written");
    // It is not there yet when the files are: it hears of them a minute later, or with the next ones.
    let reload = format!("nginx -c {configuration} -s reload");
    let renewal = Renewal::start(&stage.cluster, "web", Path::new(&directory), &["--exec", &reload]);
    renewal.wait_for_other("");
    let _nginx = Program::start(Command::new("nginx").args(["-c", &configuration]), &stage.log(), "nginx");
    stage.wait_until_served(stage.ask_https(&renewal));
    stage.rotate_under(SteadyLoad::start(stage.ask_https(&renewal)), &renewal, &[]);
}

#[test]
fn haproxy_serves_through_a_rotation() {
    let stage = Stage::new();
    let (configuration, directory, address) = (stage.path("haproxy.cfg"), stage.path("web"), stage.address.to_string());
    let page = moved(&pasted(PAGE, "HAProxy")[0], &[("/var/lib/carrack-certs/web", &directory), (":8443", &address)]);
    fs::write(&configuration, page).expect("it is written");
    let pid = stage.path("haproxy.pid");
    let renewal = Renewal::start(&stage.cluster, "web", Path::new(&directory), &["--signal", &format!("USR2:{pid}")]);
    renewal.wait_for_other("");
    let mut haproxy = Command::new("haproxy");
    let _haproxy = Program::start(haproxy.args(["-W", "-p", &pid, "-f", &configuration]), &stage.log(), "haproxy");
    stage.wait_until_served(stage.ask_https(&renewal));
    stage.rotate_under(SteadyLoad::start(stage.ask_https(&renewal)), &renewal, &[]);
}

/// PostgreSQL's programs. It refuses to run as root, and has a user of its own.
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
            let output = Command::new("id").args([flag, "postgres"]).output().expect("id runs");
            String::from_utf8_lossy(&output.stdout).trim().parse().expect("there is a user postgres")
        };
        let programs = programs.expect("PostgreSQL is installed (Debian: apt install postgresql)");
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
    let stage = Stage::new();
    let postgres = Postgres::find();
    let (data, password) = (stage.path("database/data"), stage.path("password"));
    fs::create_dir(stage.path("database")).expect("a directory can be made");
    if let Some((user, group)) = postgres.user {
        std::os::unix::fs::chown(stage.path("database"), Some(user), Some(group)).expect("it is handed over");
    }
    fs::write(&password, "secret\n").expect("it is written");
    let file = format!("--pwfile={password}");
    let made =
        postgres.command("initdb").args(["-D", &data, "-U", "app", &file, "--no-sync"]).output().expect("it runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));

    let names = pasted(PAGE, "Host names").concat();
    let names: Vec<&str> = names.split_whitespace().skip(1).collect();
    stage.cluster.carrack(&names).expect_output();
    let page = pasted(PAGE, "PostgreSQL");
    let [settings, clients, get, _agent, _capabilities, psql] = page.as_slice() else {
        panic!("other blocks: {page:#?}")
    };
    let directory = stage.path("db");
    let settings = moved(settings, &[("/var/lib/carrack-certs/db", &directory)]);
    let (host, port) = (stage.address.ip(), stage.address.port());
    let settings =
        format!("{settings}listen_addresses = '{host}'\nport = {port}\nunix_socket_directories = ''\nfsync = off\n");
    fs::write(format!("{data}/postgresql.conf"), settings).expect("it is written");
    let by_name = "hostssl template1 all all cert\n";
    fs::write(format!("{data}/pg_hba.conf"), format!("{by_name}{clients}")).expect("it is written");

    let signal = moved(get.trim(), &[("/var/lib/postgresql/15/main", &data)]);
    let signal = signal.rsplit(' ').next().expect("it is the last argument").to_owned();
    let owner = if postgres.user.is_some() { &["--owner", "postgres"][..] } else { &[] };
    let flags = [owner, &["--signal", &signal]].concat();
    let renewal = Renewal::start(&stage.cluster, "db", Path::new(&directory), &flags);
    renewal.wait_for_other("");
    let _postgres = Program::start(postgres.command("postgres").args(["-D", &data]), &stage.log(), "postgresql");

    let connection = moved(
        psql.trim().trim_start_matches("psql ").trim_matches('"'),
        &[
            ("port=5432", &format!("port={port}")),
            ("/var/lib/carrack-certs/web/roots.pem", &renewal.file("roots.pem")),
            ("/var/lib/carrack-certs/web/web.pem", &stage.client.leaf),
            ("/var/lib/carrack-certs/web/web.key", &stage.client.key),
        ],
    );
    let psql = postgres.programs.join("psql");
    let ask = move |connection: &str| {
        let mut command = Command::new(&psql);
        let output = command.env("PGPASSWORD", "secret").args([connection, "-tAc", "select 1"]).output();
        let output = output.map_err(|error| error.to_string())?;
        wait::holds(output.stdout == b"1\n", || String::from_utf8_lossy(&output.stderr).into_owned())
    };
    stage.wait_until_served(|| ask(&connection));
    let refused = ask(&connection.replace("dbname=postgres", "dbname=template1")).expect_err("there is no name in it");
    assert!(refused.contains("certificate authentication failed"), "{refused}");
    let refused = ask(&connection.replace("db.internal", "web.internal")).expect_err("it is another host");
    assert!(refused.contains("does not match host name"), "{refused}");
    let anonymous = connection.split(" sslcert=").next().expect("there is always a first part");
    let refused = ask(&format!("{anonymous} sslcert=none")).expect_err("a certificate is wanted");
    assert!(refused.contains("client certificate"), "{refused}");
    stage.rotate_under(SteadyLoad::start(move || ask(&connection)), &renewal, &["-starttls", "postgres"]);
}

#[test]
fn java_takes_the_key_store_as_it_is() {
    let stage = Stage::new();
    let (directory, password) = (stage.path("web"), stage.path("web.password"));
    fs::write(&password, "pass word 1\n").expect("it is written");
    let flags = ["--pkcs12-password-file", &password];
    let renewal = Renewal::start(&stage.cluster, "web", Path::new(&directory), &flags);
    renewal.wait_for_other("");
    let page = moved(
        &pasted(PAGE, "Java")[0],
        &[("/etc/web/keystore.password", &password), ("/var/lib/carrack-certs/web/", &format!("{directory}/"))],
    );
    let (list, serve) = page.split_once('\n').expect("two commands");
    let shell = |command: &str| {
        let mut shell = Command::new("sh");
        shell.env("LC_ALL", "C.UTF-8").arg("-c").arg(command);
        shell
    };
    let listed = shell(list).output().expect("a shell runs");
    let listed = String::from_utf8_lossy(&[listed.stdout, listed.stderr].concat()).into_owned();
    assert!(
        listed.contains("web, ") && listed.contains("PrivateKeyEntry"),
        "{listed} (Debian: apt install default-jdk-headless)"
    );
    assert!(listed.contains("root-1, ") && listed.contains("trustedCertEntry"), "{listed}");

    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/foreign/Server.java");
    let port = format!("exec java -Dport={} ", stage.address.port());
    let serve = moved(serve.trim(), &[("java ", &port), ("Server.java", source)]);
    let _java = Program::start(&mut shell(&serve), &stage.log(), "default-jdk-headless");
    stage.wait_until_served(stage.ask_https(&renewal));
}

//! Runs nginx, HAProxy and PostgreSQL with the configurations from `docs/guides/programs.md`.

use std::{
    fs,
    net::SocketAddr,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use carrack_tests::{cluster::Cluster, ports::free_address, renewal::Renewal, wait};
use rustix::process::{Pid, Signal, getuid, kill_process};
use tempfile::TempDir;

use super::{GUIDE, code_blocks, substitute};

/// A foreground process that is signaled to stop when this value is dropped.
pub(crate) struct Program(Child);

impl Program {
    #[track_caller]
    pub(super) fn start(command: &mut Command, log: &Path, package: &str) -> Self {
        let log = fs::File::options().create(true).append(true).open(log).expect("failed to create a log file");
        let errors = log.try_clone().expect("failed to clone the file handle");
        let started = command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
        Self(started.unwrap_or_else(|error| panic!("{command:?}: {error} (Debian: apt install {package})")))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("failed to signal the process");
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

/// The directory and the listen address of one program. The directory stands in for `/var/lib/carrack-certs`.
pub(crate) struct Host {
    pub(crate) directory: TempDir,
    pub(crate) address: SocketAddr,
}

impl Host {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        // Some programs read their files as a different user.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))
            .expect("failed to set the directory's mode");
        Self { directory, address: free_address() }
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.directory.path().join("program.log")
    }

    /// Replaces the guides' certificate directory with this host's.
    pub(crate) fn localize(&self, recipe: &str) -> String {
        substitute(recipe, &[("/var/lib/carrack-certs/", &self.path(""))])
    }

    /// Starts `leaf get --renew`, and waits until the certificate files exist.
    pub(crate) fn renew(&self, cluster: &Cluster, service: &str, flags: &[&str]) -> Renewal {
        let renewal = Renewal::start(cluster, service, Path::new(&self.path(service)), flags);
        renewal.wait_for_new_leaf("");
        renewal
    }

    pub(crate) fn nginx_hook(&self) -> String {
        format!("nginx -c {} -s reload", self.path("nginx.conf"))
    }

    pub(crate) fn start_nginx(&self) -> Program {
        let configuration = self.path("nginx.conf");
        let pid = self.path("nginx.pid");
        let server =
            self.localize(&substitute(&code_blocks(GUIDE, "nginx")[0], &[("8443", &self.address.to_string())]));
        let whole =
            format!("daemon off;\npid {pid};\nerror_log stderr;\nevents {{}}\nhttp {{\naccess_log off;\n{server}}}\n");
        fs::write(&configuration, whole).expect("failed to write a test file");
        Program::start(Command::new("nginx").args(["-c", &configuration]), &self.log(), "nginx")
    }

    pub(crate) fn haproxy_hook(&self) -> String {
        format!("USR2:{}", self.path("haproxy.pid"))
    }

    pub(crate) fn start_haproxy(&self) -> Program {
        let configuration = self.path("haproxy.cfg");
        let pid = self.path("haproxy.pid");
        let page = substitute(&code_blocks(GUIDE, "HAProxy")[0], &[(":8443", &self.address.to_string())]);
        fs::write(&configuration, self.localize(&page)).expect("failed to write a test file");
        Program::start(Command::new("haproxy").args(["-W", "-p", &pid, "-f", &configuration]), &self.log(), "haproxy")
    }
}

/// The PostgreSQL binaries. PostgreSQL refuses to run as root, so `user` is the UID and GID of `postgres` in that case.
pub(crate) struct Postgres {
    pub(super) programs: PathBuf,
    pub(crate) user: Option<(u32, u32)>,
}

impl Postgres {
    #[track_caller]
    pub(crate) fn find() -> Self {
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

    /// Creates a database in the host's `database/data`, and starts it. `template1` uses `cert` authentication.
    pub(crate) fn start(&self, host: &Host) -> Program {
        let data = host.path("database/data");
        let password = host.path("password");
        fs::create_dir(host.path("database")).expect("failed to create a directory");
        if let Some((user, group)) = self.user {
            std::os::unix::fs::chown(host.path("database"), Some(user), Some(group))
                .expect("failed to change the directory's owner");
        }

        fs::write(&password, "secret\n").expect("failed to write a test file");
        let file = format!("--pwfile={password}");
        let initialized = self
            .command("initdb")
            .args(["-D", &data, "-U", "app", &file, "--no-sync"])
            .output()
            .expect("failed to run initdb");
        assert!(initialized.status.success(), "{}", String::from_utf8_lossy(&initialized.stderr));

        let page = code_blocks(GUIDE, "PostgreSQL");
        let settings = &page[0];
        let clients = &page[1];
        let directory = host.path("db");
        let settings = substitute(settings, &[("/var/lib/carrack-certs/db", &directory)]);
        let ip = host.address.ip();
        let port = host.address.port();
        let settings =
            format!("{settings}listen_addresses = '{ip}'\nport = {port}\nunix_socket_directories = ''\nfsync = off\n");
        fs::write(format!("{data}/postgresql.conf"), settings).expect("failed to write a test file");
        let by_name = "hostssl template1 all all cert\n";
        fs::write(format!("{data}/pg_hba.conf"), format!("{by_name}{clients}")).expect("failed to write a test file");

        Program::start(self.command("postgres").args(["-D", &data]), &host.log(), "postgresql")
    }

    pub(crate) fn query(&self, connection: &str) -> Result<(), String> {
        let mut command = Command::new(self.programs.join("psql"));
        let output = command.env("PGPASSWORD", "secret").args([connection, "-tAc", "select 1"]).output();
        let output = output.map_err(|error| error.to_string())?;
        wait::holds(output.stdout == b"1\n", || String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

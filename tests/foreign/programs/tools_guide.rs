//! The development cluster and the terminal that `docs/guides/spiffe-tools.md` starts from. They use the guide's fixed
//! ports and leave its background jobs running, so they need [`crate::isolation`].

use carrack_tests::wait;

use super::{
    code_blocks,
    host::{Host, Program},
    shell::Shell,
};

pub(crate) const GUIDE: &str = include_str!("../../../docs/guides/spiffe-tools.md");

/// A shell in which the guide's prerequisites are met.
pub(crate) struct Terminal {
    cluster: Option<Program>,
    pub(crate) shell: Shell,
}

impl Terminal {
    pub(crate) fn open() -> Self {
        let mut terminal = Self { cluster: None, shell: Shell { host: Host::new(), programs: Vec::new() } };
        terminal.start_cluster();
        terminal.expect(&code_blocks(GUIDE, "Prerequisites")[1]);
        terminal
    }

    /// Starts the servers and agents, and saves the guide's variables for later commands.
    pub(crate) fn start_cluster(&mut self) {
        self.shell.write("dev.log", "");
        self.cluster = Some(self.shell.start("", "carrack dev --servers 1 --data-dir ./try > dev.log"));
        wait::until("carrack dev to start", || self.shell.run("grep -q Ctrl-C dev.log"));

        self.shell.expect(&format!("{}export -p > variables", code_blocks(GUIDE, "Prerequisites")[0]));
    }

    pub(crate) fn stop_cluster(&mut self) {
        self.cluster = None;
    }

    pub(crate) fn run(&self, script: &str) -> Result<String, String> {
        self.shell.run(&format!(". ./variables\n{script}"))
    }

    #[track_caller]
    pub(crate) fn expect(&self, script: &str) -> String {
        self.run(script).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs a script that starts background jobs. Their output goes to `program.log`.
    pub(crate) fn start_jobs(&self, script: &str) {
        self.expect(&format!("exec >> program.log 2>&1\n{script}"));
    }

    /// Rotates the root, and writes only the new one to `new-root.pem`. Without cross-signing, a program fails unless
    /// it reloads its trust bundle.
    pub(crate) fn rotate(&self) {
        let read_active = "carrack ca roots --format json | jq -er '.Roots[] | select(.Active).RootCert'";
        let former = self.expect(read_active);

        self.expect("carrack ca rotate --without-cross-signing");
        let active = wait::until("the new root to be active", || {
            let active = self.run(read_active)?;
            wait::holds(active != former, || self.expect("carrack status || true")).map(|()| active)
        });

        self.shell.write("new-root.pem", &active);
    }
}

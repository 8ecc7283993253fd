//! The commands and flags with which the operator forms, recovers and reattaches a simulated server.

use std::{sync::Arc, time::Duration};

use carrack_base::{
    config::{Config, HostPort},
    data_directory::SINGLE_SERVER_RECOVERY_FILE,
};
use carrack_ports::error_chain::format_chain;
use carrack_server::{ServerPorts, backup::recover::UnlockedBackup, enroll::federation_token::FederationTokenText};
use carrack_startup::{RecoverOptions, StartMode, advertised_addresses, recover};
use futures::future::LocalBoxFuture;
use tokio::time::sleep;

use super::{FirstStart, Phase, Server};
use crate::{crypto::failing::INJECTED_FAILURE, trace::Kind, world::shared::RunContext};

/// The operator's additions to a server's command line. A supervisor passes them on every start.
#[derive(Default)]
pub(super) struct Arguments {
    /// The backup to recover from. If set, the host's next process runs `carrack snapshot recover` instead of a server.
    backup: Option<Arc<UnlockedBackup>>,
    join_primary: Option<FederationTokenText>,
    server_addresses: Vec<HostPort>,
    /// `--all-restored`, which the operator removes once the server has started with it.
    pub(super) is_all_restored: bool,
    /// If set, the host's next process runs this program instead of a server.
    pub(super) program: Option<Program>,
}

/// An attacker's program, which receives the server's settings.
type Program = Box<dyn FnOnce(Config) -> LocalBoxFuture<'static, turmoil::Result> + Send>;

impl Server {
    /// Lets the server form its datacenter with the other servers that know the join secret.
    pub fn will_form(&self) {
        self.process().first_start = self.config.formation.join_secret_file.clone().map(FirstStart::Form);
        self.returns();
    }

    /// Makes the next process write the data directory from `backup`, and exit.
    pub fn will_recover(&self, backup: Arc<UnlockedBackup>) {
        let mut process = self.process();
        process.first_start = None;
        process.takeover.backup = Some(backup);
        process.takeover.join_primary = None;
        process.takeover.is_all_restored = false;
    }

    /// Adds `--all-restored` to the next start.
    pub fn will_declare_restore(&self) {
        self.process().takeover.is_all_restored = true;
    }

    /// Makes the next process run `program` instead of a server.
    pub fn will_run(&self, program: impl FnOnce(Config) -> LocalBoxFuture<'static, turmoil::Result> + Send + 'static) {
        self.process().takeover.program = Some(Box::new(program));
    }

    /// Creates the file `go-on-alone` in the data directory of the stopped server.
    pub fn will_go_on_alone(&self) -> std::io::Result<()> {
        self.disk.files("root").replace(SINGLE_SERVER_RECOVERY_FILE, &[])
    }

    /// Returns whether the recovery that [`Self::will_recover`] requested has yet to finish.
    pub fn is_recovery_pending(&self) -> bool {
        self.process().takeover.backup.is_some()
    }

    pub fn will_reattach(&self, token: FederationTokenText) {
        self.process().takeover.join_primary = Some(token);
    }

    /// Adds another server to `--server-address`, from the next start on.
    pub fn add_server_address(&self, host: &str) {
        let address = HostPort { host: host.into(), port: self.config.listen.grpc.port() };
        self.process().takeover.server_addresses.push(address);
    }

    /// Marks the server as a member again, so that the supervisor restarts it and faults affect it.
    pub fn returns(&self) {
        self.process().condition.belongs = true;
    }

    /// Returns the settings, and the start mode for an existing data directory.
    pub(super) fn arguments(&self) -> (Config, StartMode) {
        let mut config = self.config.clone();
        let process = self.process();
        config.server_addresses.extend(process.takeover.server_addresses.iter().cloned());

        if process.takeover.is_all_restored {
            return (config, StartMode::Restored);
        }
        (config, process.takeover.join_primary.clone().map_or(StartMode::Restart, StartMode::Reattach))
    }

    /// Runs `carrack snapshot recover` if the operator has requested it, and returns whether it did.
    pub(super) async fn recover_if_requested(&self, shared: &RunContext, ports: &ServerPorts) -> bool {
        let Some(backup) = self.process().takeover.backup.clone() else { return false };
        let options = RecoverOptions {
            data_dir: self.config.data_dir.clone(),
            name: self.config.node_name.clone(),
            addresses: advertised_addresses(&self.config),
            other_addresses: Vec::new(),
            later_roots: Vec::new(),
            key_encryption: self.process().wrapping_keys.settings(),
        };

        let recovered = loop {
            match recover(&backup, &options, ports).await {
                // After an injected signing failure, the operator reruns `carrack snapshot recover`, as its error
                // advises.
                Err(error) if format_chain(&error).contains(INJECTED_FAILURE) => sleep(Duration::from_secs(1)).await,
                recovered => break recovered,
            }
        };
        match recovered {
            Ok(_) => shared.note(&self.host, Kind::Process, format!("is recovered from index {}", backup.head.index)),
            Err(error) => shared.violate("takeover_completes", format!("{}: {}", self.host, format_chain(&error))),
        }

        let mut process = self.process();
        (process.takeover.backup, process.phase) = (None, Phase::Off);
        true
    }
}

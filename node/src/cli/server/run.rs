//! Runs the long-lived commands in this process: `carrack server`, `gateway` and `dev`.

mod ignored_settings;

use std::{
    io::{IsTerminal, Write},
    sync::Arc,
    time::Duration,
};

use carrack_base::{
    config::{Config, LogFormat, LogSettings, Source},
    data_directory::DataDirectoryError,
    open_files::OpenFileLimit,
    telemetry::hardening::harden_process,
};
use carrack_cli::{
    error::{CliError, storage_advice},
    output::visible,
    process::{runtime, setup, start_logs},
    signals::{ConfigReloader, ReloadSignal, ShutdownSignals},
    systemd,
};
use carrack_ports::error_chain::find_cause;
use carrack_server::{ServerPorts, cluster::leadership_transfer::transfer_before_shutdown};
use carrack_startup::{GatewayOptions, RunningGateway, Server, StartError, StartMode};
use indicatif::ProgressBar;
use tokio::time::timeout;

use super::{DevArgs, ServerArgs};
use crate::cli::dev::{self, DevOptions, Progress};

/// How long the first server waits for its datacenter to initialize before it logs the errors. Initialization continues
/// afterwards.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a server until SIGINT or SIGTERM.
pub(crate) fn server(arguments: &ServerArgs, output: &mut (dyn Write + Send)) -> Result<(), CliError> {
    let (loaded, start) = arguments.resolve()?;
    let arguments = arguments.clone();
    let read = Arc::new(move || arguments.reload());
    let reloader = ConfigReloader { started: loaded.clone(), read, log: |config| &config.log };

    start_logs(&loaded.config.log)?;
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    harden_process();
    OpenFileLimit::raise();

    runtime()?.block_on(async {
        let reloads = ReloadSignal::new().map_err(|source| setup("the signal handlers", source))?;
        // As process 1 of a container, a server without handlers would ignore SIGTERM while it waits for its peers.
        let mut shutdown = ShutdownSignals::new().map_err(|source| setup("the signal handlers", source))?;
        systemd::start_watchdog();

        let is_first_server = matches!(start, StartMode::Bootstrap);
        let ports = ServerPorts::for_host().map_err(|source| setup("the signing threads", source))?;
        // Persist an address that was derived from the join token, because later starts may not have the token.
        let derived_address = (loaded.source("advertise.address") == Source::JoinToken)
            .then(|| loaded.config.advertise.raft.host.clone());
        let creates_datacenter = matches!(start, StartMode::Bootstrap | StartMode::BootstrapSecondary(_))
            || loaded.config.formation.expected_servers.is_some();
        let started = start_server(loaded.config.clone(), start, ports, &mut shutdown).await.map_err(start_failure)?;
        let Some(server) = started else { return Ok(()) };

        let data = &server.context().data_directory;
        let stored = match derived_address {
            Some(address) => data.remember_address(&address),
            None if loaded.is_explicitly_set("advertise.address") => data.forget_address(),
            None => Ok(()),
        };
        stored.map_err(|error| start_failure(error.into()))?;

        let warnings = tokio::spawn(ignored_settings::warn(loaded, server.context().clone(), creates_datacenter));
        if is_first_server {
            wait_for_bootstrap(&server).await;
        }
        announce(&server, is_first_server, output)?;

        let reload_https = async |_| {
            if let Some(https) = &server.context().https_certificate {
                https.reload().await;
            }
        };
        reloads.reload_until_shutdown(shutdown, &reloader, reload_https).await;

        tracing::info!("stopping");
        warnings.abort();
        transfer_before_shutdown(&server.context().replica).await;
        server.stop().await;
        Ok(())
    })
}

/// Starts the server. Returns `None` if it receives SIGINT or SIGTERM first.
async fn start_server(
    config: Config,
    mode: StartMode,
    ports: ServerPorts,
    shutdown: &mut ShutdownSignals,
) -> Result<Option<Server>, StartError> {
    let (mut starting, mut progress) = Server::start_with_progress(config, mode, ports);
    loop {
        tokio::select! {
            started = &mut starting => return started.map(Some),
            // A server that waits for its peers counts as started. Otherwise `systemctl start` would block on the first
            // machine until the operator has started the others.
            Ok(()) = progress.changed() => systemd::ready(&progress.borrow_and_update()),
            () = shutdown.recv() => {
                systemd::stopping();
                tracing::info!("stopping before the server has started");
                return Ok(None);
            }
        }
    }
}

fn start_failure(error: StartError) -> CliError {
    let cause = match &error {
        StartError::Data(DataDirectoryError::Io { source, .. }) => Some(source),
        StartError::Keys { .. } | StartError::Open(_) | StartError::OwnKeys(_) => find_cause(&error),
        _ => None,
    };
    let next = cause.and_then(storage_advice);
    CliError::Failed { what: "the server failed to start".into(), next, source: Some(error.into()) }
}

/// Runs a gateway until SIGINT or SIGTERM.
pub(crate) fn gateway(
    options: &GatewayOptions,
    drain_timeout: Duration,
    output: &mut (dyn Write + Send),
) -> Result<(), CliError> {
    start_logs(&LogSettings { format: LogFormat::Auto, level: "info".into() })?;
    OpenFileLimit::raise();

    runtime()?.block_on(async {
        let reloads = ReloadSignal::new().map_err(|source| setup("the signal handlers", source))?;
        let mut shutdown = ShutdownSignals::new().map_err(|source| setup("the signal handlers", source))?;
        systemd::start_watchdog();

        let gateway = tokio::select! {
            started = RunningGateway::start(options) => started.map_err(|error| CliError::other(error, None))?,
            () = shutdown.recv() => return Ok(()),
        };

        let text = format!("gateway on {}", options.listen);
        writeln!(output, "{text}").and_then(|()| output.flush()).map_err(|source| setup("standard output", source))?;
        systemd::ready(&text);

        reloads.call_until_shutdown(shutdown, async || gateway.reload()).await;
        tracing::info!("stopping");
        gateway.stop(drain_timeout).await;
        Ok(())
    })
}

/// Runs the development environment until SIGINT or SIGTERM.
pub(crate) fn dev(arguments: &DevArgs, output: &mut (dyn Write + Send)) -> Result<(), CliError> {
    // openraft logs an error whenever a peer stops first. carrack logs fatal Raft errors itself.
    start_logs(&LogSettings { format: LogFormat::Auto, level: "error,openraft=off".into() })?;
    harden_process();
    OpenFileLimit::raise();

    let options = DevOptions {
        data_dir: arguments.data_dir.clone(),
        port_offset: arguments.port_offset,
        datacenters: arguments.datacenters,
        servers: arguments.servers,
    };
    let mut progress: Box<dyn Progress> =
        if std::io::stderr().is_terminal() { Box::new(Spinner(None)) } else { Box::new(LineProgress) };
    let result = runtime()?.block_on(dev::run(options, &mut *progress, output));
    result.map_err(|error| CliError::failed("the development environment failed", error))
}

async fn wait_for_bootstrap(server: &Server) {
    let context = server.context();
    let has_issuer = async {
        while context.issuance.service.issuer().is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    if timeout(BOOTSTRAP_TIMEOUT, has_issuer).await.is_err() {
        for (task, error) in context.status.task_errors.list() {
            tracing::error!(task, trouble = error, "the datacenter has not finished initializing");
        }
    }
}

/// Prints the server's identity and HTTP address. For a datacenter's first server, also prints the operator's next
/// steps.
fn announce(server: &Server, is_first_server: bool, output: &mut (dyn Write + Send)) -> Result<(), CliError> {
    let identity = &server.context().identity;
    let config = server.config();
    let mut text = format!(
        "server {} (node id {}) of datacenter {}, trust domain {}\n",
        identity.name, identity.node, identity.datacenter, identity.trust_domain
    );
    systemd::ready(text.trim_end());

    if let Some(http) = config.listen.http {
        text.push_str(&format!("HTTP API on http://{http}\n"));
    }
    if is_first_server && config.formation.management_token_file.is_none() {
        text.push_str(
            "\nThe datacenter has been created. Next, run on this host:\n  carrack acl bootstrap                 # \
             prints the management token once; export it as CARRACK_TOKEN\n  carrack token join --node <name>      # \
             then, on each additional server: carrack server --join <token>\n",
        );
    }

    let written = output.write_all(text.as_bytes()).and_then(|()| output.flush());
    written.map_err(|source| setup("standard output", source))
}

/// Shows progress on a terminal, with a spinner next to the current step.
struct Spinner(Option<ProgressBar>);

impl Progress for Spinner {
    fn begin(&mut self, step: &str) {
        let bar = self.0.get_or_insert_with(ProgressBar::new_spinner);
        bar.set_message(visible(step));
        bar.enable_steady_tick(Duration::from_millis(100));
    }

    fn end(&mut self, result: &str) {
        // Dropping the spinner clears its line.
        self.0 = None;
        write_line(result);
    }
}

/// Shows progress as one line per step, for use when standard error is not a terminal.
struct LineProgress;

impl Progress for LineProgress {
    fn begin(&mut self, step: &str) {
        write_line(step);
    }

    fn end(&mut self, result: &str) {
        write_line(result);
    }
}

/// Writes a progress line to standard error. Write errors are ignored, because progress is only informational.
fn write_line(text: &str) {
    drop(writeln!(std::io::stderr(), "{}", visible(text)));
}

#[cfg(test)]
mod tests {
    use std::io;

    use carrack_agent_api::agent::AgentStartError;

    use super::*;

    #[test]
    fn each_storage_failure_has_its_own_advice() {
        for (kind, advice) in [
            (io::ErrorKind::PermissionDenied, "chown -R"),
            (io::ErrorKind::StorageFull, "the disk is full"),
            (io::ErrorKind::ReadOnlyFilesystem, "mount the volume writable"),
        ] {
            let failure = || DataDirectoryError::Io { what: "write", path: "data".into(), source: kind.into() };
            let agent = AgentStartError::Directory(failure().into());
            for error in [start_failure(StartError::Data(failure())), agent.into()] {
                assert!(error.report().contains(advice), "{}", error.report());
            }
        }
    }
}

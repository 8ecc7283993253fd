//! `carrack dev`: runs several datacenters, each with servers and an agent, in one process.
//!
//! The datacenters are bootstrapped and joined in the same way as in production. A demo then connects a service in one
//! datacenter to a service in another over mTLS, with the agents authorizing the connection. It also registers that
//! service in the catalog, and connects to it by name.

mod closing;
mod discovery;
mod formation;
mod layout;
mod live;
mod sample;

use std::{
    error::Error,
    io::{self, Write},
    path::PathBuf,
    sync::atomic::Ordering,
    time::Duration,
};

use carrack_agent_api::agent::AgentStartError;
use carrack_authority::spiffe::Name;
use carrack_base::config::ConfigError;
use carrack_cli::{error::CliError, signals::ShutdownSignals};
use carrack_ports::error_chain::find_cause;
use carrack_server::enroll::one_time_token::CreateTokenError;
use carrack_startup::StartError;
use tokio::time::Instant;
use zeroize::Zeroizing;

use self::{formation::Datacenter, layout::Dev};

/// The names of a datacenter's servers, in the order in which they join.
const SERVERS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The port offsets between consecutive servers and between consecutive datacenters.
const PORT_STEP: u16 = 10;
const DATACENTER_STEP: u16 = 1000;
/// Maximum number of datacenters, limited so that their port ranges do not overlap.
pub const DATACENTERS_MAX: u8 = 8;
/// Maximum number of servers per datacenter.
pub const SERVERS_MAX: u8 = 5;
/// The sample services. `CALLER` runs in the last datacenter and connects to `SERVICE` in the first.
const SERVICE: &str = "web";
const CALLER: &str = "api";
/// Time limit for a datacenter to become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The options of `carrack dev`.
#[derive(Clone, Debug)]
pub struct DevOptions {
    /// The data directory. `None` means a temporary directory that is deleted on exit.
    pub data_dir: Option<PathBuf>,
    /// An offset added to every port, so that several instances can run on one host.
    pub port_offset: u16,
    /// The number of datacenters. The first is the primary.
    pub datacenters: u8,
    /// The number of servers per datacenter.
    pub servers: u8,
}

/// An error from `carrack dev`.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// A file or directory could not be accessed.
    #[error("cannot access {path}", path = path.display())]
    File { path: PathBuf, source: std::io::Error },
    /// The shutdown signal handlers could not be installed.
    #[error("cannot install the handler for Ctrl-C")]
    Signals(#[source] std::io::Error),
    #[error("another `carrack dev` is using {}: stop it, or pass another --data-dir and --port-offset", .0.display())]
    InUse(PathBuf),
    #[error("a port of {0} is in use, probably by another `carrack dev`: stop it, or pass --port-offset 100")]
    PortInUse(String),
    #[error("server {name} failed to start")]
    Start { name: String, source: Box<StartError> },
    #[error("cannot create a join token for server {name}")]
    JoinToken { name: String, source: CreateTokenError },
    #[error("cannot create a federation token for datacenter {name}")]
    FederationToken { name: Name, source: CreateTokenError },
    #[error("cannot create a join token for the agent of datacenter {name}")]
    AgentToken { name: Name, source: CreateTokenError },
    #[error("the agent of datacenter {name} failed to start")]
    Agent { name: Name, source: Box<AgentStartError> },
    /// An agent's authorization decision did not match the intentions within the time limit.
    #[error("the agent's authorization decision for {caller} => {called} still does not match the intentions after {} \
         s: {reason}", STARTUP_TIMEOUT.as_secs())]
    UnexpectedDecision {
        /// The source service.
        caller: &'static str,
        /// The destination service.
        called: &'static str,
        /// The reason from the agent's last decision.
        reason: String,
    },
    /// The mTLS handshake between the sample services failed.
    #[error("the mTLS handshake between the services {CALLER} and {SERVICE} failed")]
    Handshake(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the service {CALLER} could not connect to {SERVICE} through the sample proxies")]
    Discovery(#[source] std::io::Error),
    /// The datacenter did not become ready in time.
    #[error("datacenter {name} was not ready within {} s: {state}", STARTUP_TIMEOUT.as_secs())]
    NotReady {
        name: Name,
        /// A description of the conditions that were not met.
        state: String,
    },
    /// A CLI command that `carrack dev` ran internally failed.
    #[error(transparent)]
    Command(#[from] CliError),
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The recovery key could not be generated or read.
    #[error("cannot generate or read the recovery key")]
    Recovery(#[source] carrack_keys::sealing::SealError),
}

impl DevError {
    /// Replaces the error of a server or agent if a port is in use, because its advice names settings that `carrack
    /// dev` does not have.
    fn explain_port_conflict(self) -> Self {
        let (name, source): (String, &(dyn Error + 'static)) = match &self {
            Self::Start { name, source } => (format!("server {name}"), &**source),
            Self::Agent { name, source } => (format!("the agent of {name}"), &**source),
            _ => return self,
        };
        let is_in_use = find_cause::<io::Error>(source).is_some_and(|error| error.kind() == io::ErrorKind::AddrInUse);
        if is_in_use { Self::PortInUse(name) } else { self }
    }
}

/// Runs the development environment until SIGINT or SIGTERM.
pub async fn run(
    options: DevOptions,
    progress: &mut dyn Progress,
    output: &mut (dyn Write + Send),
) -> Result<(), DevError> {
    let started_at = Instant::now();
    let (directory, _temporary) = directory(options.data_dir.clone())?;
    let mut shutdown = ShutdownSignals::new().map_err(DevError::Signals)?;
    let dev = Dev { directory, options, api_server: 0.into() };
    let _lock = dev.lock()?;

    let is_first_start = dev.begin_start()?;
    let (datacenters, token) = tokio::select! {
        started = dev.start(is_first_start, progress) => started.map_err(DevError::explain_port_conflict)?,
        () = shutdown.recv() => {
            progress.end("stopped before it was ready");
            return Ok(());
        }
    };
    progress.end(&format!("ready after {:.1} s", started_at.elapsed().as_secs_f64()));
    dev.print_summary(is_first_start, &token, output).await?;

    let prober = dev.prober(&token)?;
    tokio::select! {
        () = shutdown.recv() => {}
        result = dev.report_rotations(&datacenters[0], &prober, &token, output) => result?,
    }

    prober.stop().await;
    progress.begin("stopping");
    futures::future::join_all(datacenters.into_iter().map(Datacenter::stop)).await;
    progress.end("stopped");
    Ok(())
}

impl Dev {
    /// Starts every datacenter, and returns them with the management token. Only the first start runs the demo, because
    /// the user may have changed the intentions or halted issuance since.
    async fn start(
        &self,
        is_first_start: bool,
        progress: &mut dyn Progress,
    ) -> Result<(Vec<Datacenter>, Zeroizing<String>), DevError> {
        let mut datacenters: Vec<Datacenter> = Vec::new();
        for position in 0..self.options.datacenters {
            let datacenter = self.start_datacenter(position, datacenters.first(), progress).await?;
            datacenters.push(datacenter);
        }

        let member = datacenters[0].servers.iter().position(|server| server.context().removal_reason().is_none());
        self.api_server.store(member.unwrap_or_default(), Ordering::Relaxed);

        let token = self.management_token(progress).await?;
        self.write_environment(&token)?;

        if is_first_start {
            self.run_demo(&datacenters, &token, progress).await?;
            self.run_discovery_demo(&datacenters[0], &token, progress).await?;
            self.finish_first_start()?;
        }
        Ok((datacenters, token))
    }
}

/// A display of startup and shutdown progress.
pub trait Progress {
    /// Reports that a step has started.
    fn begin(&mut self, step: &str);
    /// Reports that the last step has finished with `result`.
    fn end(&mut self, result: &str);
}

/// Creates the data directory. For a temporary one, also returns a guard that deletes it.
fn directory(data_dir: Option<PathBuf>) -> Result<(PathBuf, Option<TempDirGuard>), DevError> {
    let path = match &data_dir {
        Some(path) => path.clone(),
        None => std::env::temp_dir().join(format!("carrack-dev-{}", std::process::id())),
    };

    let created =
        std::os::unix::fs::DirBuilderExt::mode(std::fs::DirBuilder::new().recursive(true), 0o700).create(&path);
    created.map_err(|source| DevError::File { path: path.clone(), source })?;

    let temporary = data_dir.is_none().then(|| TempDirGuard(path.clone()));
    Ok((path, temporary))
}

/// A guard that deletes a temporary directory when dropped.
struct TempDirGuard(PathBuf);

impl Drop for TempDirGuard {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "failed to delete the temporary directory");
        }
    }
}

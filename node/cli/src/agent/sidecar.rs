//! Runs `carrack agent --sidecar`, the agent of one Kubernetes pod. It exits when it must join again, and relies on the
//! kubelet to restart it.

use std::{io::Write, time::Duration};

use carrack_agent::{join::AgentJoinError, registration::KeyStatus};
use carrack_agent_api::agent::{Agent, AgentOptions, AgentPorts, AgentStartError};
use carrack_authority::backoff::Backoff;
use carrack_base::{jitter, log};
use carrack_client::endpoints::LOG_IN_POD_AGENT;
use carrack_ports::error_chain::format_chain;
use tokio::time::{Instant, sleep};

use super::host::{announce, prepare_process, run_until_shutdown, serve_workloads};
use crate::{
    agent::RunAgentArgs,
    client::Client,
    error::CliError,
    login_credential::LoginCredentialArgs,
    process::setup,
    signals::{ReloadSignal, ShutdownSignals},
};

/// How long a starting sidecar retries during an outage. The kubelet's own backoff would delay the pod for minutes.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// Runs a sidecar agent until SIGINT or SIGTERM, or until the servers reject it.
pub(super) fn sidecar(
    arguments: &RunAgentArgs,
    client: Client,
    output: &mut (dyn Write + Send),
) -> Result<(), CliError> {
    // Every thread has its own heap, and one thread is enough for one pod.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|source| setup("the async runtime", source))?;
    let result = runtime.block_on(run(arguments, client, output));

    // Dropping the runtime would wait for a DNS lookup that hangs.
    runtime.shutdown_background();
    result
}

async fn run(arguments: &RunAgentArgs, client: Client, output: &mut (dyn Write + Send)) -> Result<(), CliError> {
    // As process 1 of a container, an agent without handlers would ignore SIGTERM while it waits for the servers.
    let mut shutdown = ShutdownSignals::new().map_err(|source| setup("the signal handlers", source))?;
    let reloads = ReloadSignal::new().map_err(|source| setup("the signal handlers", source))?;

    let (loaded, options) = arguments.resolve(None)?;
    let reloader = prepare_process(arguments, &loaded)?;
    let ports = AgentPorts::for_host();

    let startup = SidecarStartup { arguments, options, client, ports: &ports };
    let agent = tokio::select! {
        started = startup.start_with_retries() => started?,
        () = shutdown.recv() => return Ok(()),
    };
    serve_workloads(&agent, &loaded.config, &ports).await?;
    announce(&agent, &loaded.config, output)?;

    let result = tokio::select! {
        () = run_until_shutdown(&agent, reloads, shutdown, &reloader) => Ok(()),
        rejection = agent.wait_for_rejection() => Err(CliError::SidecarRejected(rejection)),
    };

    log::info!("stopping");
    agent.stop().await;
    if result.is_ok() {
        agent.leave().await;
    }
    result
}

struct SidecarStartup<'a> {
    arguments: &'a RunAgentArgs,
    /// The options without a join token.
    options: AgentOptions,
    client: Client,
    ports: &'a AgentPorts,
}

impl SidecarStartup<'_> {
    async fn start_with_retries(self) -> Result<Agent, CliError> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);

        loop {
            match self.start().await {
                Err(error) if is_transient(&error) && Instant::now() < deadline => {
                    log::warn!(
                        error = %format_chain(&error),
                        "cannot join the datacenter; retrying. If the servers' URL is wrong, inject the pod again with \
                         `carrack inject --server-url`, or correct the servers' inject.server_url"
                    );
                }
                result => return result,
            }

            let delay = backoff.next_delay();
            sleep(delay / 2 + jitter::up_to_half(delay, &*self.ports.entropy)).await;
        }
    }

    /// Resumes from the data directory if a server accepts its key. Otherwise logs in, which also replaces outdated
    /// server addresses and roots.
    async fn start(&self) -> Result<Agent, CliError> {
        let data_dir = &self.options.data_dir;
        let stored_key = Agent::probe_key(data_dir, self.options.servers.clone(), self.ports).await?;
        if stored_key == Some(KeyStatus::Accepted) {
            return Ok(Agent::start(self.options.clone(), self.ports.clone()).await?);
        }

        // The stored identity is discarded only after a successful login, so it survives an outage.
        let login = self.log_in().await;
        if matches!(&login, Err(error @ CliError::Refused { .. }) if !is_transient(error)) {
            Agent::forget_login(data_dir, self.ports)?;
        }

        let join_token = login?;
        if stored_key.is_some() {
            log::warn!("no server accepted this agent's stored key, so it logged in again with a new key");
            Agent::reset(data_dir, self.ports)?;
        }

        let (_, options) = self.arguments.resolve(Some(&join_token))?;
        Ok(Agent::start(options, self.ports.clone()).await?)
    }

    /// Returns a join token. Each call reads the bearer token and the CA file again, because the kubelet updates both.
    async fn log_in(&self) -> Result<String, CliError> {
        let method = self.arguments.login.clone().expect("--sidecar requires --login");
        let credential = LoginCredentialArgs { method, bearer_token_file: self.arguments.bearer_token_file.clone() };

        let request = LOG_IN_POD_AGENT.with_body(&credential.body()?).timeout(LOGIN_TIMEOUT);
        Ok(self.client.send(request).await?.token.expose().to_owned())
    }
}

fn is_transient(error: &CliError) -> bool {
    match error {
        // The namespace has reached a limit, and has room again once other pods have joined or left.
        CliError::Refused { status: 409, .. } => true,
        // The next attempt has a new join token, with the current addresses and server CA.
        CliError::Agent(error) => matches!(
            **error,
            AgentStartError::Join(
                AgentJoinError::Unreachable { .. } | AgentJoinError::Untrusted { .. } | AgentJoinError::Refused { .. }
            )
        ),
        _ => error.is_outage(),
    }
}

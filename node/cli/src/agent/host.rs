//! Runs `carrack agent` in this process.

use std::{io::Write, sync::Arc};

use carrack_agent_api::agent::{Agent, AgentPorts};
use carrack_authority::cluster::agent_settings::Setting;
use carrack_base::{
    config::{LoadedConfig, agent::AgentConfig},
    log,
    open_files::OpenFileLimit,
    telemetry::{hardening::harden_process, logs},
};
use carrack_ports::error_chain::format_chain;

use crate::{
    agent::{AgentLogin, RunAgentArgs},
    error::CliError,
    output::visible,
    process::{runtime, setup, start_logs},
    signals::{ConfigReloader, ReloadSignal, ShutdownSignals},
    systemd,
};

/// Runs an agent until SIGINT or SIGTERM.
pub(super) fn agent(
    arguments: &RunAgentArgs,
    login: Option<&AgentLogin>,
    output: &mut (dyn Write + Send),
) -> Result<(), CliError> {
    let (loaded, options) = arguments.resolve(login.map(|login| &login.token))?;
    let reloader = prepare_process(arguments, &loaded)?;
    for warning in login.iter().flat_map(|login| &login.warnings) {
        log::warn!("{warning}");
    }

    runtime()?.block_on(async {
        let reloads = ReloadSignal::new().map_err(|source| setup("the signal handlers", source))?;
        let ports = AgentPorts::for_host();
        systemd::start_watchdog();
        let agent = Agent::start(options, ports.clone()).await?;
        // The agent already serves its API, so a SIGTERM must now stop it cleanly.
        let shutdown = ShutdownSignals::new().map_err(|source| setup("the signal handlers", source))?;

        serve_workloads(&agent, &loaded.config, &ports).await?;
        announce(&agent, &loaded.config, output)?;
        run_until_shutdown(&agent, reloads, shutdown, &reloader).await;

        log::info!("stopping");
        agent.stop().await;
        if arguments.leave_on_stop {
            agent.leave().await;
        }
        Ok(())
    })
}

/// Starts logging, and hardens the process. Returns the reloader for SIGHUP.
pub(super) fn prepare_process(
    arguments: &RunAgentArgs,
    loaded: &LoadedConfig<AgentConfig>,
) -> Result<ConfigReloader<AgentConfig>, CliError> {
    start_logs(&loaded.config.log)?;
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    harden_process();
    OpenFileLimit::raise();

    let arguments = arguments.clone();
    let read = Arc::new(move || arguments.load_config());
    Ok(ConfigReloader { started: loaded.clone(), read, log: |config| &config.log })
}

pub(super) async fn serve_workloads(agent: &Agent, config: &AgentConfig, ports: &AgentPorts) -> Result<(), CliError> {
    if let Some(address) = config.metrics {
        agent.serve_metrics(address, ports).await?;
    }
    agent.start_leaf_files(config.files.clone(), ports);
    agent.report_traffic();
    agent.load_definitions(config.definitions.clone());

    if let Some(socket) = config.socket.clone() {
        agent.serve_socket(socket, ports)?;
    }
    Ok(())
}

/// Applies each SIGHUP and each distributed log level, until SIGINT or SIGTERM arrives.
pub(super) async fn run_until_shutdown(
    agent: &Agent,
    reloads: ReloadSignal,
    shutdown: ShutdownSignals,
    reloader: &ConfigReloader<AgentConfig>,
) {
    let settings = agent.state_cache().settings();
    let reload = async |loaded: Option<LoadedConfig<AgentConfig>>| {
        if let Some(loaded) = loaded {
            let level = loaded.local_settings().into_iter().find(|value| value.setting() == Setting::LogLevel);
            settings.set_local(Setting::LogLevel, level);
        }
        agent.reload_definitions();
    };

    // The log filter belongs to the process, so an agent that shares one with others must not set it.
    let follow_log_level = async {
        loop {
            let changed = settings.changed();
            if let Err(error) = logs::set_level(&settings.value(Setting::LogLevel).to_string()) {
                log::error!(error = %format_chain(&error), "cannot change the log level; keeping the current one");
            }
            changed.await;
        }
    };

    tokio::select! {
        () = reloads.reload_until_shutdown(shutdown, reloader, reload) => {}
        () = follow_log_level => {}
    }
}

/// Prints the agent's identity and listeners.
pub(super) fn announce(agent: &Agent, config: &AgentConfig, output: &mut (dyn Write + Send)) -> Result<(), CliError> {
    let identity = agent.identity();
    let summary = format!(
        "agent of {} in datacenter {}, trust domain {}",
        identity.node, identity.datacenter, identity.trust_domain
    );

    let mut text = format!("{summary}\n");
    text.extend(config.http.map(|http| format!("HTTP API on http://{http}\n")));
    text.extend(config.https.map(|https| format!("HTTPS API on https://{https}\n")));
    text.extend(config.socket.as_ref().map(|socket| format!("socket {}\n", visible(&socket.path.to_string_lossy()))));

    let written = output.write_all(text.as_bytes()).and_then(|()| output.flush());
    written.map_err(|source| setup("standard output", source))?;
    systemd::ready(&summary);
    Ok(())
}

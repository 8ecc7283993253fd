//! Signal handling: SIGTERM and SIGINT shut the process down, and SIGHUP reloads its configuration.

use std::{path::Path, sync::Arc};

use carrack_base::{
    config::{ConfigError, LoadedConfig, LogSettings},
    file_worker, log,
    telemetry::logs,
};
use carrack_ports::error_chain::format_chain;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::systemd;

/// The only setting that takes effect without a restart.
const RELOADABLE_SETTING: &str = "log.level";

/// The configuration that the process started with, and the function that reloads it.
pub struct ConfigReloader<C> {
    pub started: LoadedConfig<C>,
    pub read: Arc<dyn Fn() -> Result<LoadedConfig<C>, ConfigError> + Send + Sync>,
    pub log: fn(&C) -> &LogSettings,
}

impl<C: Send + 'static> ConfigReloader<C> {
    async fn read_on_worker(&self) -> std::io::Result<LoadedConfig<C>> {
        let read = self.read.clone();

        // The validation also inspects the paths in the settings, so the call belongs to no single path.
        file_worker::run(Path::new("the configuration"), move |_| read().map_err(std::io::Error::other)).await
    }

    /// Reloads the configuration and applies the log level. Logs the changed settings that require a restart.
    async fn reload(&self) -> Option<LoadedConfig<C>> {
        let loaded = match self.read_on_worker().await {
            Ok(loaded) => loaded,
            Err(error) => {
                log::error!(error = %format_chain(&error), "SIGHUP: the configuration cannot be read; keeping the current settings");
                return None;
            }
        };

        for warning in loaded.warnings.iter().filter(|warning| !self.started.warnings.contains(warning)) {
            log::warn!("{warning}");
        }

        let level = &(self.log)(&loaded.config).level;
        match std::env::var(logs::FILTER_VARIABLE) {
            Ok(level) if !level.trim().is_empty() => {
                log::info!(%level, "SIGHUP: reloaded the configuration; {} overrides the log level", logs::FILTER_VARIABLE)
            }
            _ => match logs::set_level(level) {
                Ok(()) => log::info!(%level, "SIGHUP: reloaded the configuration"),
                Err(error) => {
                    log::error!(error = %format_chain(&error), "SIGHUP: failed to change the log level; keeping the current one")
                }
            },
        }
        let changed = self.started.changed(&loaded);
        let need_restart: Vec<&str> = changed.into_iter().filter(|name| *name != RELOADABLE_SETTING).collect();
        if !need_restart.is_empty() {
            log::warn!(
                settings = need_restart.join(", "),
                "these settings have changed, but take effect only after a restart"
            );
        }
        Some(loaded)
    }
}

/// The SIGHUP handler. Once it is installed, SIGHUP no longer terminates the process.
pub struct ReloadSignal(Signal);

/// The SIGINT and SIGTERM handlers for graceful shutdown. Install them before announcing that the process is ready, or
/// a signal sent right after the announcement could be missed.
pub struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl ShutdownSignals {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits for SIGINT or SIGTERM.
    pub async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Waits for SIGINT only. Process supervisors can deliver one SIGTERM twice, to the process and to its group.
    pub(crate) async fn recv_interrupt(&mut self) {
        self.interrupt.recv().await;
    }
}

impl ReloadSignal {
    pub fn new() -> std::io::Result<Self> {
        signal(SignalKind::hangup()).map(Self)
    }

    /// Reloads the configuration and calls `reload_files` on each SIGHUP, until SIGINT or SIGTERM arrives. The
    /// function receives the new configuration, unless that is invalid.
    pub async fn reload_until_shutdown<C: Send + 'static>(
        self,
        shutdown: ShutdownSignals,
        reloader: &ConfigReloader<C>,
        reload_files: impl AsyncFn(Option<LoadedConfig<C>>),
    ) {
        let reload = async || reload_files(reloader.reload().await).await;
        self.call_until_shutdown(shutdown, reload).await;
    }

    /// Calls `reload` on each SIGHUP, until SIGINT or SIGTERM arrives.
    pub async fn call_until_shutdown(mut self, mut shutdown: ShutdownSignals, reload: impl AsyncFn()) {
        loop {
            let next_reload = async {
                self.0.recv().await;
                systemd::reloading(reload()).await;
            };

            tokio::select! {
                () = shutdown.recv() => return systemd::stopping(),
                () = next_reload => {}
            }
        }
    }
}

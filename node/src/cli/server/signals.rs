//! The signals of a service manager: SIGTERM and SIGINT end a process, SIGHUP has it read its configuration again.

use carrack_base::{
    config::{ConfigError, Loaded, LogSettings},
    telemetry::logs,
};
use carrack_raft::error_chain::chain_of;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The one setting that changes while a process runs.
const CHANGES_NOW: &str = "log.level";

/// What a process was started with, and how it is read again.
pub(crate) struct Reloaded<'a, C> {
    pub(crate) started: Loaded<C>,
    pub(crate) read: &'a (dyn Fn() -> Result<Loaded<C>, ConfigError> + Send + Sync),
    pub(crate) log: fn(&C) -> &LogSettings,
}

impl<C> Reloaded<'_, C> {
    /// Reads the configuration again; says what has changed, and what will at the next start.
    fn reload(&self) {
        let loaded = match (self.read)() {
            Ok(loaded) => loaded,
            Err(error) => {
                tracing::error!(error = %chain_of(&error), "SIGHUP: the configuration cannot be read, and nothing changes");
                return;
            }
        };
        let level = &(self.log)(&loaded.config).level;
        match std::env::var(logs::FILTER_VARIABLE) {
            Ok(level) => {
                tracing::info!(%level, "SIGHUP: the configuration is read again; {} decides what is logged", logs::FILTER_VARIABLE)
            }
            Err(_) => match logs::set_level(level) {
                Ok(()) => tracing::info!(%level, "SIGHUP: the configuration is read again"),
                Err(error) => tracing::error!(error = %chain_of(&error), "SIGHUP: the log continues in the same file"),
            },
        }
        let later = self.started.changed(&loaded);
        let later: Vec<&str> = later.into_iter().filter(|name| *name != CHANGES_NOW).collect();
        if !later.is_empty() {
            tracing::warn!(settings = later.join(", "), "these settings have changed, and hold from the next start on");
        }
    }
}

/// SIGHUP, from the moment on at which it no longer ends the process.
pub(crate) struct HangUps(Signal);

/// SIGINT and SIGTERM, from the moment on at which the process ends by itself. It is heard before anybody is told that the process runs: a
/// signal that comes just then would be lost otherwise.
pub(crate) struct Ends {
    interrupt: Signal,
    terminate: Signal,
}

impl Ends {
    pub(crate) fn new() -> std::io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits for one of them.
    pub(crate) async fn come(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

impl HangUps {
    pub(crate) fn new() -> std::io::Result<Self> {
        signal(SignalKind::hangup()).map(Self)
    }

    /// Waits until the process is to end.
    pub(crate) async fn until_stopped<C>(mut self, mut ends: Ends, reloaded: &Reloaded<'_, C>) {
        loop {
            tokio::select! {
                () = ends.come() => return,
                Some(()) = self.0.recv() => reloaded.reload(),
            }
        }
    }
}

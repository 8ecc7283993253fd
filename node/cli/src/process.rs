//! Sets up the process of a command: its logs and its async runtime.

use std::num::NonZeroU8;

use carrack_base::{
    config::{LogSettings, log_level},
    telemetry::logs,
};

use crate::error::CliError;

pub fn start_logs(settings: &LogSettings) -> Result<(), CliError> {
    let variable = std::env::var(logs::FILTER_VARIABLE).ok();
    let variable = variable.map(|text| log_level(&text).unwrap_or(text));
    logs::init(settings, variable.as_deref())
        .map_err(|source| CliError::Setup { what: "logging", source: source.into() })
}

pub fn runtime() -> Result<tokio::runtime::Runtime, CliError> {
    runtime_with_threads(None)
}

/// `None` starts one worker thread per CPU.
pub(crate) fn runtime_with_threads(threads: Option<NonZeroU8>) -> Result<tokio::runtime::Runtime, CliError> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads.get().into());
    }

    builder.enable_all().thread_name("carrack").build().map_err(|source| setup("the async runtime", source))
}

pub fn setup(what: &'static str, source: std::io::Error) -> CliError {
    CliError::Setup { what, source: source.into() }
}

pub fn block_on<T>(command: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|source| CliError::Setup { what: "the async runtime", source: source.into() })?.block_on(command)
}

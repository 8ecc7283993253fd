//! Validates a configuration without starting.

use carrack_agent::services::definitions::Definitions;
use carrack_agent_api::configured_files::unusable_agent_files;
use carrack_base::config::{LoadedConfig, agent::AgentConfig};
use serde_json::json;

use crate::{
    error::CliError,
    output::{Format, Output},
};

pub fn validate_agent(
    loaded: LoadedConfig<AgentConfig>,
    is_strict: bool,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let definitions = loaded.config.definitions.as_ref().map(Definitions::read).unwrap_or_default();

    // Unlike a missing file, an invalid definition is invalid on every machine.
    let errors = Vec::from_iter(definitions.file_errors().map(ToString::to_string));
    if !errors.is_empty() {
        return Err(CliError::Setup { what: "the definition files", source: errors.join("; ").into() });
    }

    let mut unusable_files = unusable_agent_files(&loaded.config);
    unusable_files.extend(definitions.directory_error.iter().map(ToString::to_string));

    let warnings = loaded.warnings.into_iter().chain(definitions.warnings.iter().map(ToString::to_string)).collect();
    report_validation(warnings, unusable_files, is_strict, output)
}

/// By default, an unusable file is only a warning, because a configuration is often validated on another machine.
pub fn report_validation(
    warnings: Vec<String>,
    unusable_files: Vec<String>,
    is_strict: bool,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if is_strict && !unusable_files.is_empty() {
        return Err(CliError::Setup { what: "the configured files", source: unusable_files.join("; ").into() });
    }

    if output.format() == Format::Json {
        return output.json(&json!({ "Valid": true, "Warnings": warnings, "UnusableFiles": unusable_files }));
    }

    for warning in warnings.iter().chain(&unusable_files) {
        output.line(&format!("warning: {warning}"))?;
    }
    output.line(if unusable_files.is_empty() {
        "the configuration is valid"
    } else {
        "the configuration is valid, but the files above cannot be used on this machine"
    })
}

//! Opens the files that an agent's configuration names, with the same readers that the agent uses.

use std::path::Path;

use carrack_agent::file_feed::read_token_file;
use carrack_base::{config::agent::AgentConfig, input_file::read_text_blocking, jwt::platform_token::TOKEN_BYTES_MAX};
use carrack_ports::error_chain::format_chain;

/// Returns one message for each file that the agent cannot use.
pub fn unusable_agent_files(config: &AgentConfig) -> Vec<String> {
    let bearer_token = config.socket.iter().filter_map(|socket| socket.bearer_token_file.as_deref());
    let mut problems = Vec::from_iter(bearer_token.filter_map(|path| read_error("socket.bearer_token_file", path)));

    let definitions_token = config.definitions.as_ref().and_then(|source| source.token_file.as_deref());
    problems.extend(definitions_token.and_then(|path| read_token_file(path).err()).map(|error| format_chain(&error)));

    for table in &config.files {
        problems.extend(read_token_file(&table.token_file).err().map(|error| format_chain(&error)));
        let password = table.files.pkcs12_password_file.as_deref();
        problems.extend(password.and_then(|path| read_error("files.pkcs12_password_file", path)));
    }

    problems
}

pub fn read_error(setting: &str, path: &Path) -> Option<String> {
    let error = read_text_blocking(path, TOKEN_BYTES_MAX).err()?;
    Some(format!("cannot read {setting} {}: {error}", path.display()))
}

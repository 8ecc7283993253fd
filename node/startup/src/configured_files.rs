//! Opens the files that a configuration names, with the same readers that a server or an agent uses.

use carrack_agent_api::configured_files::read_error;
use carrack_base::{
    config::{Config, key_encryption::WrappingKey},
    data_directory::is_initialized,
    input_file,
    system::SystemClock,
    tls::identity::ServerIdentity,
};
use carrack_ports::{WallClock, error_chain::format_chain};
use carrack_server::{enroll::join_secret::JoinSecret, key_encryption::check_settings};

use crate::{
    initial_setup::{read_auth, read_management_token},
    injection,
};

/// Returns one message for each file that the server needs and cannot use. A server that has joined its datacenter does
/// not need the files for the formation.
pub async fn unusable_server_files(config: &Config) -> Vec<String> {
    let mut problems = Vec::new();

    if let Some(files) = config.https.files.as_ref().filter(|_| config.listen.https.is_some()) {
        let loaded = ServerIdentity::default().load_files(files, SystemClock.now()).await;
        problems.extend(loaded.err().map(|error| format_chain(&error)));
    }

    problems.extend(injection::load_settings(config).await.err().map(|error| format_chain(&error)));

    let encryption = &config.key_encryption;
    problems.extend(check_settings(encryption, &config.data_dir).await.err().map(|error| format_chain(&error)));
    let credentials =
        encryption.wrapping_key.iter().filter(|key| key.file().is_none()).flat_map(WrappingKey::secret_files);
    problems.extend(credentials.filter_map(|path| read_error("the wrapping key's credential", path)));
    if let Some(module) = encryption.wrapping_key.as_ref().and_then(|key| key.attribute("Module")) {
        let opened = input_file::open(module.as_ref(), usize::MAX);
        problems.extend(opened.err().map(|error| format!("cannot read the PKCS#11 module {module}: {error}")));
    }

    if is_initialized(&config.data_dir) {
        return problems;
    }

    let formation = &config.formation;
    if let Some(file) = &formation.join_secret_file {
        problems.extend(JoinSecret::read(file).await.err().map(|error| format_chain(&error)));
    }
    if let Some(file) = &formation.management_token_file {
        problems.extend(read_management_token(file).await.err().map(|error| error.to_string()));
    }
    if let Some(file) = &formation.auth_file {
        problems.extend(read_auth(file).await.err().map(|error| error.to_string()));
    }

    problems
}

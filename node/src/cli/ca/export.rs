//! `carrack ca export`: writes the active root and its encrypted private key to files, for recovery after all servers
//! are lost.

use std::path::{Path, PathBuf};

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, visible},
};
use carrack_client::endpoints;
use serde_json::json;

const CERTIFICATE: &str = "root.pem";
const KEY: &str = "root.key.age";

pub(crate) async fn export(directory: &Path, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let sealed = client.send(endpoints::EXPORT_ROOT.request()).await?;
    let key = STANDARD.decode(&sealed.sealed_key);
    let key =
        key.map_err(|error| CliError::Certificate { what: "the exported key".into(), reason: error.to_string() })?;

    let contents = [(CERTIFICATE.to_owned(), sealed.root_cert.as_bytes()), (KEY.to_owned(), key.as_slice())];
    let written: Vec<PathBuf> = files::write_all(directory, &contents)?;

    if output.format() == Format::Json {
        let files: Vec<String> = written.iter().map(|path| path.display().to_string()).collect();
        return output.json(&json!({ "ID": sealed.id, "Recipient": sealed.recipient, "Files": files }));
    }

    let directory = directory.display();
    output.line(&format!("Wrote {directory}/{CERTIFICATE}: the certificate of root {}.", visible(&sealed.id)))?;
    output.line(&format!(
        "Wrote {directory}/{KEY}: the root's private key, encrypted to the recovery recipient {}.",
        visible(&sealed.recipient)
    ))?;
    output.line(
        "Store both files away from the servers and separately from the recovery key. Export them again after each \
         rotation. docs/runbooks/all-backups-lost.md explains how to restore the root from them.",
    )
}

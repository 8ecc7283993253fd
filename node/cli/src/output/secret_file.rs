//! `--out`: writes a command's secret to a file instead of printing it.
//!
//! A server returns most secrets only once. The flags are therefore checked before the request, and a secret that still
//! cannot be written is printed.

use std::{
    io,
    path::{Path, PathBuf},
};

use clap::Args;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::{error::CliError, files};

/// The names of the JSON fields that contain a command's secret.
pub type SecretFields = &'static [&'static str];

/// The flag of a command that prints a secret. The command must be listed in `carrack`'s `command_output::secret_file`.
#[derive(Clone, Debug, Args)]
pub struct SecretFileArgs {
    /// Write the secret to this file with mode 0600 instead of printing it; replaces an existing file
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
}

/// The destination of a command's secret.
pub struct SecretFile {
    pub(super) path: PathBuf,
    fields: SecretFields,
}

impl SecretFile {
    /// Returns the file that `--out` names, if any. Fails if that flag or `--field` would lose the secret in `fields`.
    pub fn select(
        arguments: &SecretFileArgs,
        fields: SecretFields,
        field: Option<&str>,
    ) -> Result<Option<Self>, CliError> {
        let Some(path) = &arguments.out else { return require_secret_field(field, fields).map(|()| None) };
        if field.is_some_and(|field| fields.contains(&field)) {
            return Err(CliError::usage(
                "--field selects the secret that --out writes to a file",
                "pass only one of them",
            ));
        }

        check_replaceable(path)?;
        Self::new(path, fields).map(Some)
    }

    pub fn new(path: &Path, fields: SecretFields) -> Result<Self, CliError> {
        let file = Self { path: path.into(), fields };
        files::check_writable(file.directory()).map_err(|error| file.with_own_path(error))?;
        Ok(file)
    }

    fn directory(&self) -> &Path {
        self.path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    /// Replaces the file with a new one, so that neither the old mode nor an open descriptor exposes the secret.
    pub(super) fn write(&self, secret: &str) -> Result<(), CliError> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let contents = Zeroizing::new([secret, "\n"].concat());

        let written = files::write_all(self.directory(), &[(name, contents.as_bytes())]);
        written.map(drop).map_err(|error| self.with_own_path(error))
    }

    /// Names the path as the user typed it, because only that form is redacted if it is a misplaced secret.
    fn with_own_path(&self, error: CliError) -> CliError {
        match error {
            CliError::File { source, .. } => write_error(&self.path, source),
            error => error,
        }
    }

    /// Replaces the secret in a command's JSON output with the file's path.
    pub(super) fn replace_secret(&self, document: &mut Value) {
        if let Value::Object(fields) = document {
            fields.retain(|name, _| !self.fields.contains(&name.as_str()));
            fields.insert("File".into(), self.path.display().to_string().into());
        }
    }
}

fn write_error(path: &Path, source: io::Error) -> CliError {
    CliError::File { action: "write the secret to", path: path.into(), source }
}

pub fn require_secret_field(field: Option<&str>, fields: SecretFields) -> Result<(), CliError> {
    match field {
        Some(field) if !fields.contains(&field) => Err(CliError::usage(
            format!("nothing was created, because `--field {field}` would discard the new secret"),
            format!("print the secret with --field {}, or save it with --out FILE", fields[0]),
        )),
        _ => Ok(()),
    }
}

/// Refuses everything but a regular file, because the write would replace a link or device such as `/dev/stdout`.
fn check_replaceable(path: &Path) -> Result<(), CliError> {
    let is_regular = match path.symlink_metadata() {
        Ok(metadata) => metadata.is_file(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(error) => return Err(write_error(path, error)),
    };
    let name = path.to_str().and_then(|text| text.rsplit('/').next()).unwrap_or_default();

    if !is_regular || matches!(name, "" | "." | ".." | "-") {
        return Err(CliError::usage(
            format!("--out {} does not name a regular file", path.display()),
            "pass the path of a file, or print only the secret with --field",
        ));
    }
    Ok(())
}

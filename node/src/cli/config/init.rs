//! `carrack config init`: writes one configuration file for all servers of a new datacenter, with its secrets.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf, absolute},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use carrack_base::{
    config::{
        Layers, Purpose,
        key::{SEPARATOR, SERVER},
        key_encryption::WrappingKey,
        load, trust_domain_problem,
    },
    system::SystemEntropy,
    terminal_text::toml_string,
};
use carrack_cli::{
    error::CliError,
    files,
    output::{Format, Output},
    settings::ServerFlags,
};
use carrack_keys::sealing::{AgeSealer, Sealer, SealingIdentity, read_identities};
use carrack_ports::Entropy;
use clap::Args;
use serde_json::json;
use uuid::Builder;
use zeroize::Zeroizing;

const SET_GROUP_ID: u32 = 0o2000;
/// The marker file has a separate directory, which is the only one in `--out` that a server must be able to write.
const MARKER: &str = "marker/formed";
/// The directory in which systemd provides a unit's credentials while it runs.
const SYSTEMD_CREDENTIALS: &str = "/run/credentials";

/// The arguments of `carrack config init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// Directory for server.toml and the secrets. Copy it to the same path on every server
    #[arg(long, value_name = "DIR", default_value = "/etc/carrack")]
    out: PathBuf,
    /// File for the private recovery key, which is generated unless the file exists or --recovery-recipient or
    /// --without-recovery is given
    #[arg(long, value_name = "FILE", default_value = "recovery.key")]
    recovery_key: PathBuf,
    /// The settings to put in server.toml.
    #[command(flatten)]
    settings: ServerFlags,
}

type Settings = BTreeMap<&'static str, String>;

impl InitArgs {
    pub(super) fn run(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let out = absolute_path(&self.out)?;
        let mut settings = self.shared_settings()?;
        default_to_listed_servers(&mut settings)?;

        let mut new_files = Vec::new();
        let mut secrets = vec![("join_secret_file", "join-secret", random_secret())];
        if !self.is_secondary() {
            secrets.push(("acl.initial_management_token_file", "management-token", management_token()));
        }
        for (setting, name, secret) in secrets {
            if !settings.contains_key(setting) {
                settings.insert(setting, out.join(name).display().to_string());
                new_files.push((out.join(name), secret));
            }
        }

        if !settings.contains_key("recovery_recipient") && !settings.contains_key("without_recovery") {
            let (path, key) = self.recovery_key(&out)?;
            settings.insert("recovery_recipient", key.recipient().to_string());
            new_files.push((path, Zeroizing::new(format!("{}\n", key.expose_text()))));
        }

        let without_marker = to_toml(&settings);
        settings.entry("bootstrap_marker_file").or_insert_with(|| out.join(MARKER).display().to_string());

        // Each server detects its own address, and this host may not be one of them.
        let found = [("advertise.address", "localhost".to_owned())].into();
        let loaded = load(&Layers { flags: settings.clone(), found, ..Layers::default() }, Purpose::Bootstrap)?;
        loaded.warnings.iter().for_each(|warning| output.warning(warning));

        let file = out.join("server.toml");
        let text = to_toml(&settings);
        if let Some(problem) = trust_domain_problem(&loaded.config).filter(|_| !self.is_secondary() && !file.exists()) {
            return Err(CliError::usage(problem, "correct --trust-domain"));
        }
        // An existing file may lack the marker setting.
        if file.exists() && ![&text, &without_marker].contains(&&files::text(&file)?) {
            let message = format!("{} already exists with other settings", file.display());
            return Err(CliError::usage(message, "edit that file, or choose another directory with --out"));
        }

        let wrapping_key = loaded.config.key_encryption.wrapping_key.as_ref().and_then(WrappingKey::file);
        let wrapping_key = wrapping_key.filter(|path| !path.starts_with(SYSTEMD_CREDENTIALS));
        new_files.extend(wrapping_key.map(|path| (path.to_owned(), random_secret())));
        new_files.push((file.clone(), Zeroizing::new(text)));

        // server.toml is written last. If it exists, a missing secret was removed on purpose.
        new_files.retain(|(path, _)| !file.exists() && !path.exists());
        new_files.iter().try_for_each(|(path, contents)| write(path, contents, &out))?;

        let written = Vec::from_iter(new_files.iter().map(|(path, _)| path.display().to_string()));
        self.report(&file, &written, wrapping_key, output)
    }

    fn is_secondary(&self) -> bool {
        self.settings.0.contains_key("secondary")
    }

    /// Returns the flags as settings that work on every server and in every working directory.
    fn shared_settings(&self) -> Result<Settings, CliError> {
        let mut settings = self.settings.0.clone();
        for key in SERVER.keys {
            let Some(value) = settings.get_mut(key.name) else { continue };
            if key.name == "node_name" || key.name.starts_with("advertise.") {
                let message = format!("--{} differs between servers, but all servers share server.toml", key.flag);
                return Err(CliError::usage(message, "pass that flag to `carrack server` instead"));
            }

            // Validation reports an empty path and an unexpanded `~`.
            if matches!(key.form, "FILE" | "DIR") && !value.is_empty() && !value.starts_with('~') {
                *value = absolute_path(Path::new(value))?.display().to_string();
            }
        }
        Ok(settings)
    }

    /// Returns the path of the recovery key, with the key that is or will be stored there.
    fn recovery_key(&self, out: &Path) -> Result<(PathBuf, SealingIdentity), CliError> {
        let path = absolute_path(&self.recovery_key)?;
        if path.starts_with(out) {
            let message = format!("the recovery key would be in {}, which is copied to every server", out.display());
            return Err(CliError::usage(message, "choose another location with --recovery-key"));
        }

        let key = if path.exists() {
            read_identities(&AgeSealer, &files::secret_text(&path)?).map(|keys| keys.into_iter().next())
        } else {
            AgeSealer.generate().map(Some)
        };

        let unusable = |reason: String| CliError::Certificate { what: path.display().to_string(), reason };
        let key = key.map_err(|error| unusable(error.to_string()))?;
        Ok((path.clone(), key.ok_or_else(|| unusable("it contains no age key".into()))?))
    }

    fn report(
        &self,
        file: &Path,
        written: &[String],
        wrapping_key: Option<&Path>,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        if output.format() == Format::Json {
            return output.json(&json!({ "Config": file.display().to_string(), "Written": written }));
        }
        if written.is_empty() {
            return output.line(&format!("{} already has these settings; nothing was changed.", file.display()));
        }

        written.iter().try_for_each(|path| output.line(&format!("wrote {path}")))?;
        if written.contains(&absolute_path(&self.recovery_key)?.display().to_string()) {
            output.line(
                "\nMove the recovery key to a safe place away from the servers. You need it if all servers are lost.",
            )?;
        }
        if let Some(path) = wrapping_key {
            output.line(&format!(
                "\nEvery server needs a wrapping key at {} that its user can read, and cannot restart without it. Keep \
                 a copy in a safe place, and keep all secrets off the data disk (docs/operations/key-encryption.md).",
                path.display()
            ))?;
        }

        let out = self.out.display();
        let file = file.display();
        let mut command = format!("carrack server --config {file}");
        if self.is_secondary() {
            let create = "carrack federation token --datacenter NAME --out federation-token";
            output.line(&format!("\nIn the primary, run `{create}`, and move that file to {out}."))?;
            command.push_str(&format!(" --join-primary @{out}/federation-token"));
        }
        output.line(&format!("\nCopy {out} to every server. On each, start `{command}`."))
    }
}

fn default_to_listed_servers(settings: &mut Settings) -> Result<(), CliError> {
    let listed = settings.get("server_address").into_iter().flat_map(|addresses| addresses.split(SEPARATOR));
    let listed = Vec::from_iter(listed.map(str::trim).filter(|address| !address.is_empty()));

    match listed.len() {
        count if BTreeSet::from_iter(&listed).len() < count => {
            Err(CliError::usage("--server-address has a duplicate entry", "list each server once"))
        }
        0 => Err(CliError::usage("the servers' addresses are missing", "list them with --server-address")),
        1 if !settings.contains_key("bootstrap_expect") => Err(CliError::usage(
            "--server-address has only one entry, so the number of servers is unknown",
            "list every server, or pass --bootstrap-expect",
        )),
        count => {
            settings.entry("bootstrap_expect").or_insert_with(|| count.to_string());
            Ok(())
        }
    }
}

pub(super) fn random_secret() -> Zeroizing<String> {
    let mut bytes = Zeroizing::new([0; 32]);
    SystemEntropy.fill(&mut *bytes);
    Zeroizing::new(BASE64_STANDARD.encode(bytes.as_slice()) + "\n")
}

pub(super) fn management_token() -> Zeroizing<String> {
    let mut bytes = [0; 16];
    SystemEntropy.fill(&mut bytes);
    Zeroizing::new(format!("{}\n", Builder::from_random_bytes(bytes).into_uuid()))
}

fn to_toml(settings: &Settings) -> String {
    let mut text = String::from("# The same file works for every server of the datacenter.\n");
    let mut current_table = "";

    for (key, value) in SERVER.keys.iter().filter_map(|key| Some((key, settings.get(key.name)?))) {
        let (table, name) = key.name.split_once('.').unwrap_or(("", key.name));
        if table != current_table {
            text.push_str(&format!("\n[{table}]\n"));
            current_table = table;
        }

        let value = if key.is_list() {
            format!("[{}]", Vec::from_iter(value.split(SEPARATOR).map(toml_string)).join(", "))
        } else if key.is_switch() || value.parse::<u32>().is_ok_and(|number| number.to_string() == *value) {
            value.clone()
        } else {
            toml_string(value)
        };
        text.push_str(&format!("{name} = {value}\n"));
    }
    text
}

/// Writes a private file. If `out` has the set-group-ID bit, as the package's directory does, its group can read the
/// files in it.
fn write(path: &Path, contents: &str, out: &Path) -> Result<(), CliError> {
    let directory = path.parent().unwrap_or(out);
    let name = path.file_name().unwrap_or_default();
    files::write_all(directory, &[(name.to_string_lossy().into_owned(), contents.as_bytes())])?;

    let failed = |source| CliError::File { action: "set the permissions of", path: path.into(), source };
    if directory == out && fs::metadata(out).map_err(failed)?.permissions().mode() & SET_GROUP_ID != 0 {
        fs::set_permissions(path, Permissions::from_mode(0o640)).map_err(failed)?;
    }
    Ok(())
}

fn absolute_path(path: &Path) -> Result<PathBuf, CliError> {
    absolute(path).map_err(|source| CliError::File { action: "locate", path: path.into(), source })
}

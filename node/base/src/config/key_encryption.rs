//! The settings that encrypt a server's private keys on disk: the location of the wrapping key, and of its predecessor.

use std::{collections::BTreeMap, fmt, fs, os::unix::fs::MetadataExt, path::Path, str::FromStr};

use carrack_authority::text::redacted::Redacted;

use super::{Config, key::SEPARATOR, paths::resolve, read::Reader};

pub const WRAPPING_KEY: &str = "key_encryption.wrapping_key";
pub const PREVIOUS_WRAPPING_KEY: &str = "key_encryption.previous_wrapping_key";
/// The value of [`WRAPPING_KEY`] that stores the keys in plaintext.
pub const OFF: &str = "off";

/// The only attribute of a `file:` key.
const FILE: &str = "File";
/// The attributes that name a file with a secret.
const SECRET_FILES: [&str; 7] = [FILE, "TokenFile", "SecretIDFile", "JWTFile", "PasswordFile", "KeyFile", "PinFile"];

/// How a server encrypts its private keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyEncryptionSettings {
    /// The key that wraps the server's data key. If `None`, the private keys are stored in plaintext.
    pub wrapping_key: Option<WrappingKey>,
    /// A key that is used only to unwrap the data key, so that the server can switch to `wrapping_key`.
    pub previous_wrapping_key: Option<WrappingKey>,
}

/// The system that holds a wrapping key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrappingBackend {
    File,
    /// The transit engine of Vault or OpenBao.
    Vault,
    Pkcs11,
}

impl WrappingBackend {
    /// Returns the name in settings, in `carrack status` and in the encrypted key file.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Vault => "vault",
            Self::Pkcs11 => "pkcs11",
        }
    }

    /// Returns the required and the optional attributes. They have the same names as the CA providers' settings. None
    /// holds a secret, because `carrack config show` prints them.
    const fn attributes(self) -> (&'static [&'static str], &'static [&'static str]) {
        match self {
            Self::File => (&[FILE], &[]),
            Self::Pkcs11 => (&["Module", "TokenLabel", "KeyLabel", "PinFile"], &[]),
            Self::Vault => (
                &["Address", "KeyName"],
                &[
                    "TransitPath",
                    "Namespace",
                    "TokenFile",
                    "AuthMethod",
                    "MountPath",
                    "Role",
                    "RoleIDFile",
                    "SecretIDFile",
                    "JWTFile",
                    "Username",
                    "PasswordFile",
                    "CAFile",
                    "CAPath",
                    "CertFile",
                    "KeyFile",
                    "TLSServerName",
                ],
            ),
        }
    }
}

/// The location of a wrapping key: `file:PATH`, `vault:NAME=VALUE,...` or `pkcs11:NAME=VALUE,...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrappingKey {
    pub backend: WrappingBackend,
    attributes: BTreeMap<&'static str, String>,
}

impl WrappingKey {
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.get(name).map(String::as_str)
    }

    /// Returns the path of a `file:` key.
    pub fn file(&self) -> Option<&Path> {
        self.attribute(FILE).map(Path::new)
    }

    /// Returns the files that hold the key, or the credentials for its backend.
    pub fn secret_files(&self) -> impl Iterator<Item = &Path> {
        SECRET_FILES.iter().filter_map(|name| self.attribute(name)).map(Path::new)
    }
}

/// The location of a wrapping key is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseWrappingKeyError {
    #[error("the value does not begin with file:, vault: or pkcs11:")]
    UnknownBackend,
    #[error("the path of the file is not absolute")]
    RelativeFile,
    #[error("{name} is not an absolute path")]
    RelativePath { name: &'static str },
    #[error("an attribute does not have the form NAME=VALUE")]
    MalformedAttribute,
    #[error("the attribute `{redacted_name}` is not one of {}", .known.join(", "))]
    UnknownAttribute { redacted_name: String, known: Vec<&'static str> },
    #[error("{name} is empty or repeated")]
    EmptyOrRepeated { name: &'static str },
    #[error("the attribute {missing} is missing")]
    MissingAttribute { missing: &'static str },
}

impl FromStr for WrappingKey {
    type Err = ParseWrappingKeyError;

    /// An error never quotes a value, which may be a secret that was pasted by mistake.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (backend, rest) = match text.trim().split_once(':') {
            Some(("file", path)) => (WrappingBackend::File, path),
            Some(("vault", rest)) => (WrappingBackend::Vault, rest),
            Some(("pkcs11", rest)) => (WrappingBackend::Pkcs11, rest),
            _ => return Err(ParseWrappingKeyError::UnknownBackend),
        };
        let attributes = match backend {
            WrappingBackend::File => [(FILE, rest.to_owned())].into(),
            _ => parse_attributes(backend, rest)?,
        };

        let is_path = |name: &str| name.ends_with(FILE) || matches!(name, "Module" | "CAPath");
        match attributes.iter().find(|(name, value)| is_path(name) && !value.starts_with('/')) {
            Some((&FILE, _)) => Err(ParseWrappingKeyError::RelativeFile),
            Some((&name, _)) => Err(ParseWrappingKeyError::RelativePath { name }),
            None => Ok(Self { backend, attributes }),
        }
    }
}

fn parse_attributes(
    backend: WrappingBackend,
    text: &str,
) -> Result<BTreeMap<&'static str, String>, ParseWrappingKeyError> {
    let (required, optional) = backend.attributes();
    let known = [required, optional].concat();

    let mut attributes = BTreeMap::new();
    for pair in text.split(SEPARATOR).map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or(ParseWrappingKeyError::MalformedAttribute)?;
        let name = name.trim();
        let value = value.trim();
        let Some(&name) = known.iter().find(|known| known.eq_ignore_ascii_case(name)) else {
            return Err(ParseWrappingKeyError::UnknownAttribute {
                redacted_name: Redacted::new(name).to_string(),
                known,
            });
        };
        if value.is_empty() || attributes.insert(name, value.to_owned()).is_some() {
            return Err(ParseWrappingKeyError::EmptyOrRepeated { name });
        }
    }

    match required.iter().find(|name| !attributes.contains_key(*name)) {
        Some(&missing) => Err(ParseWrappingKeyError::MissingAttribute { missing }),
        None => Ok(attributes),
    }
}

impl fmt::Display for WrappingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(path) = self.attribute(FILE) {
            return write!(f, "file:{path}");
        }
        let pairs = Vec::from_iter(self.attributes.iter().map(|(name, value)| format!("{name}={value}")));
        write!(f, "{}:{}", self.backend.as_str(), pairs.join(SEPARATOR))
    }
}

impl KeyEncryptionSettings {
    pub(super) fn read(reader: &mut Reader, data_dir: Option<&Path>) -> Self {
        let [wrapping_key, previous_wrapping_key] =
            [WRAPPING_KEY, PREVIOUS_WRAPPING_KEY].map(|name| read_key(reader, name, data_dir));

        // A misspelled environment variable must not decrypt the keys.
        if previous_wrapping_key.is_some() && !reader.is_explicitly_set(WRAPPING_KEY) {
            let remedy = format!("set it to the new key, or to {OFF} to store the private keys in plaintext");
            reader.add_problem(WRAPPING_KEY, &format!("{PREVIOUS_WRAPPING_KEY} requires this setting"), &remedy);
        }
        // A value may be a secret that was pasted by mistake, so it is never printed.
        for problem in &mut reader.problems {
            if [WRAPPING_KEY, PREVIOUS_WRAPPING_KEY].contains(&problem.key.as_str()) {
                problem.value = None;
            }
        }

        Self { wrapping_key, previous_wrapping_key }
    }
}

/// Returns a warning for each secret on the data directory's disk that would defeat key encryption.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let Some(key) = &config.key_encryption.wrapping_key else { return Vec::new() };
    let Some(data_device) = config.data_dir.ancestors().take(2).find_map(device) else { return Vec::new() };

    let admission_secrets = [&config.formation.join_secret_file, &config.formation.management_token_file];
    let files = key.secret_files().chain(admission_secrets.into_iter().filter_map(Option::as_deref));
    let warn = |path: &Path| {
        format!(
            "{} is on the same file system as the data directory, so a snapshot of that disk gives access to the \
             CA's keys; move it to another disk or to memory (docs/operations/key-encryption.md)",
            path.display()
        )
    };
    files.filter(|path| device(path) == Some(data_device)).map(warn).collect()
}

fn read_key(reader: &mut Reader, name: &'static str, data_dir: Option<&Path>) -> Option<WrappingKey> {
    if reader.text(name) == Some(OFF) {
        return None;
    }

    let remedy = "docs/operations/key-encryption.md has an example for each backend";
    let key: WrappingKey = reader.read(name, remedy, str::parse)?;

    let data_dir = resolve(data_dir?);
    if let Some(path) = key.secret_files().find(|path| resolve(path).starts_with(&data_dir)) {
        let reason = format!("{} is in the data directory, so any copy of it could decrypt the keys", path.display());
        reader.add_problem(name, &reason, "move the file to another disk or to memory");
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Layers, LoadedConfig, Purpose, load};

    fn load_with(settings: &[(&'static str, &str)]) -> Result<LoadedConfig, String> {
        let base = [("listen.address", "127.0.0.1"), ("node_name", "a"), ("data_dir", "/nonexistent/data")];
        let flags = base.iter().chain(settings).map(|(name, value)| (*name, (*value).to_owned())).collect();
        load(&Layers { flags, ..Layers::default() }, Purpose::Start).map_err(|error| error.to_string())
    }

    #[test]
    fn attributes_ignore_case_and_whitespace_and_are_shown_in_a_form_that_parses() {
        let key: WrappingKey = "vault: address = https://v:8200,\r\n  KEYNAME=k, TokenFile=/t,\n".parse().unwrap();
        assert_eq!(key.to_string(), "vault:Address=https://v:8200,KeyName=k,TokenFile=/t");
        assert_eq!(key.to_string().parse(), Ok(key));
        assert_eq!("file:/a,b=c".parse::<WrappingKey>().unwrap().file(), Some(Path::new("/a,b=c")));
    }

    #[test]
    fn error_for_an_invalid_value_gives_the_reason_without_quoting_the_value() {
        for (value, reason) in [
            ("sesame", "does not begin with"),
            ("file:sesame", "not absolute"),
            ("pkcs11:Module=/m,TokenLabel=t,KeyLabel=k,Pin=sesame", "`Pin` is not one of"),
            ("pkcs11:Module=/m,TokenLabel=sesame,KeyLabel=k", "PinFile is missing"),
            ("vault:Address=a,KeyName=k,TokenFile=sesame", "TokenFile is not an absolute path"),
            ("vault:Address=a,KeyName=k,keyname=sesame", "KeyName is empty or repeated"),
            ("vault:sesame", "NAME=VALUE"),
            ("file:/nonexistent/data/key", "is in the data directory"),
            ("vault:Address=a,KeyName=k,SecretIDFile=/nonexistent/data/id", "is in the data directory"),
        ] {
            let error = load_with(&[(WRAPPING_KEY, value)]).unwrap_err();
            assert!(error.contains(reason) && !error.contains("sesame"), "{value}: {error}");
        }
    }

    #[test]
    fn turning_encryption_off_must_be_explicit() {
        let previous = (PREVIOUS_WRAPPING_KEY, "file:/run/key");
        assert!(load_with(&[previous]).unwrap_err().contains("or to off"));
        assert_eq!(load_with(&[previous, (WRAPPING_KEY, OFF)]).unwrap().config.key_encryption.wrapping_key, None);
    }

    #[test]
    fn a_secret_on_the_data_disk_causes_a_warning() {
        let directory = tempfile::tempdir().unwrap();
        let [data, key] = ["data", "key"].map(|name| directory.path().join(name).display().to_string());
        fs::write(&key, "").unwrap();

        let warnings = |key: &str| load_with(&[("data_dir", &data), (WRAPPING_KEY, key)]).unwrap().warnings;
        assert!(warnings(&format!("file:{key}"))[0].contains("same file system"));
        assert_eq!(warnings("file:/dev/null"), Vec::<String>::new());

        let with_join_secret = |wrapping_key| {
            let joins = [("join_secret_file", &*key), ("server_address", "127.0.0.1")];
            load_with(&[[("data_dir", &*data), (WRAPPING_KEY, wrapping_key)], joins].concat()).unwrap().warnings.len()
        };
        assert_eq!([OFF, "file:/dev/null"].map(with_join_secret), [0, 1]);
    }
}

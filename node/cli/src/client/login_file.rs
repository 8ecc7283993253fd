//! `logins.json`: the tokens that `carrack login --oidc` has saved, one per server address.
//!
//! Writers hold a lock on a separate file, and replace `logins.json` atomically. Readers therefore need no lock.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_authority::time::Timestamp;
use carrack_base::{input_file, system::SystemClock};
use carrack_client::value::Secret;
use carrack_ports::WallClock;
use serde::{Deserialize, Serialize};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use crate::{
    error::CliError,
    files::{self, DIRECTORY_MODE, FILE_BYTES_MAX, FILE_MODE},
    output::Output,
};

const FILE_NAME: &str = "logins.json";
const LOCK_NAME: &str = "logins.lock";
const DAMAGED_NAME: &str = "logins.json.damaged";
/// Maximum number of saved logins. A new login displaces the one that expires first.
const LOGINS_MAX: usize = 256;
/// Time limit for another command's write.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);
const GROUP_AND_OTHERS: u32 = 0o077;

/// A person's token, and the datacenter that created it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct SavedLogin {
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    #[serde(rename = "SecretID")]
    pub secret_id: Secret,
    /// In RFC 3339 format.
    pub expiration_time: String,
    pub datacenter: String,
    pub trust_domain: String,
}

impl SavedLogin {
    /// If the time is invalid, the server decides whether the token has expired.
    pub fn is_expired(&self) -> bool {
        self.expires_at().is_some_and(|time| time <= SystemClock.now())
    }

    fn expires_at(&self) -> Option<Timestamp> {
        OffsetDateTime::parse(&self.expiration_time, &Rfc3339).ok().map(Timestamp::from_date_time)
    }
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Contents {
    logins: BTreeMap<String, SavedLogin>,
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("{0}")]
    Unreadable(io::Error),
    #[error("{0}")]
    NotText(io::Error),
    /// Omits the parser's message, which can quote a secret.
    #[error("it has invalid JSON or a missing or invalid field at line {line}, column {column}")]
    Malformed { line: usize, column: usize },
}

/// The location of a user's saved logins.
pub struct LoginFile {
    directory: PathBuf,
}

impl LoginFile {
    /// Returns `None` if the user has no state directory. The XDG specification requires ignoring relative paths.
    pub fn from_environment(environment: &BTreeMap<String, String>) -> Option<Self> {
        let absolute_path = |name: &str| environment.get(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let state = absolute_path("XDG_STATE_HOME").or_else(|| Some(absolute_path("HOME")?.join(".local/state")))?;
        Some(Self { directory: state.join("carrack") })
    }

    pub fn path(&self) -> PathBuf {
        self.directory.join(FILE_NAME)
    }

    pub fn check_writable(&self) -> Result<(), CliError> {
        files::check_writable(&self.directory)
    }

    /// Returns the login for `address`. An unusable file causes only a warning, because many commands need no token.
    pub fn find(&self, address: &str, output: &mut Output<'_>) -> Option<SavedLogin> {
        let path = self.path();

        // An inaccessible directory is normal: `sudo -u` can keep the HOME of another user.
        let metadata = path.metadata().ok()?;
        if metadata.permissions().mode() & GROUP_AND_OTHERS != 0 {
            output.warning(&format!("other users can access the tokens in {}; run `chmod 600` on it", path.display()));
        }

        match self.read() {
            Ok(mut contents) => contents.logins.remove(address),
            Err(error) => {
                output.warning(&format!(
                    "ignoring the saved logins in {}: {error}; delete it, and run `carrack login --oidc`",
                    path.display()
                ));
                None
            }
        }
    }

    /// Saves the login for `address`, and returns the one that it replaces.
    pub async fn save(
        &self,
        address: &str,
        login: SavedLogin,
        output: &mut Output<'_>,
    ) -> Result<Option<SavedLogin>, CliError> {
        let _lock = self.lock().await?;
        let mut contents = self.read_or_set_aside(output)?;

        let replaced = contents.logins.remove(address);
        let first_to_expire = contents.logins.iter().min_by_key(|(_, login)| login.expires_at());
        if let Some((displaced, _)) = first_to_expire.filter(|_| contents.logins.len() >= LOGINS_MAX) {
            let displaced = displaced.clone();
            output.note(&format!("removing the saved login for {displaced}, because at most {LOGINS_MAX} are kept"));
            contents.logins.remove(&displaced);
        }

        contents.logins.insert(address.into(), login);
        self.write(&contents).map(|()| replaced)
    }

    /// Removes `login`, but not a newer login that another command has saved in the meantime.
    pub async fn remove(&self, login: &SavedLogin, output: &mut Output<'_>) -> Result<(), CliError> {
        let _lock = self.lock().await?;
        let mut contents = self.read_or_set_aside(output)?;

        contents.logins.retain(|_, saved| saved.secret_id != login.secret_id);
        self.write(&contents)
    }

    fn read(&self) -> Result<Contents, ReadError> {
        let path = self.path();

        // Opening a named pipe would block every command.
        if path.exists() && !path.is_file() {
            return Err(ReadError::Unreadable(io::Error::other("it is not a regular file")));
        }

        let text = match input_file::read_text_blocking(&path, FILE_BYTES_MAX) {
            Ok(text) if text.trim().is_empty() => return Ok(Contents::default()),
            Ok(text) => text,
            Err(error) => match error.kind() {
                ErrorKind::NotFound => return Ok(Contents::default()),
                ErrorKind::InvalidData | ErrorKind::FileTooLarge => return Err(ReadError::NotText(error)),
                _ => return Err(ReadError::Unreadable(error)),
            },
        };

        serde_json::from_str(&text).map_err(|error| ReadError::Malformed { line: error.line(), column: error.column() })
    }

    /// Renames a damaged file, so that it does not prevent a sign-in and its other tokens can still be recovered.
    fn read_or_set_aside(&self, output: &mut Output<'_>) -> Result<Contents, CliError> {
        let path = self.path();
        let damage = match self.read() {
            Ok(contents) => return Ok(contents),
            Err(ReadError::Unreadable(source)) => return Err(file_error("read", &path, source)),
            Err(damage) => damage,
        };

        fs::rename(&path, self.directory.join(DAMAGED_NAME)).map_err(|source| file_error("rename", &path, source))?;
        output.warning(&format!("renamed {} to {DAMAGED_NAME}: {damage}", path.display()));
        Ok(Contents::default())
    }

    fn write(&self, contents: &Contents) -> Result<(), CliError> {
        let json = serde_json::to_vec_pretty(contents).map(Zeroizing::new);
        let json = json.map_err(|source| file_error("write", &self.path(), source.into()))?;
        files::write_all(&self.directory, &[(FILE_NAME.into(), &json)]).map(drop)
    }

    /// Waits for the writers' lock, which is held until the returned file is closed.
    async fn lock(&self) -> Result<File, CliError> {
        let created = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&self.directory);
        created.map_err(|source| file_error("create the directory", &self.directory, source))?;

        let path = self.directory.join(LOCK_NAME);
        let failed = |source| file_error("lock", &path, source);
        let file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(&path).map_err(failed)?;

        let deadline = Instant::now() + LOCK_TIMEOUT;
        while Instant::now() < deadline {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) => sleep(LOCK_RETRY_INTERVAL).await,
                Err(TryLockError::Error(source)) => return Err(failed(source)),
            }
        }

        Err(failed(io::Error::other("another carrack command holds the lock; stop that command, and try again")))
    }
}

fn file_error(action: &'static str, path: &Path, source: io::Error) -> CliError {
    CliError::File { action, path: path.into(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;
    use crate::process::block_on;

    fn login(secret: &str, year: usize) -> SavedLogin {
        SavedLogin {
            accessor_id: "accessor".into(),
            secret_id: secret.to_owned().into(),
            expiration_time: format!("{year}-01-01T00:00:00Z"),
            datacenter: "dc1".into(),
            trust_domain: "example.org".into(),
        }
    }

    fn save(file: &LoginFile, address: &str, login: SavedLogin) {
        block_on(file.save(
            address,
            login,
            &mut Output::new(Format::Table, &mut io::sink()).with_notes(&mut io::sink()),
        ))
        .unwrap();
    }

    #[test]
    fn a_relative_state_directory_falls_back_to_the_home_directory() {
        let path = |state: &str, home: &str| {
            let environment = [("XDG_STATE_HOME".into(), state.into()), ("HOME".into(), home.into())].into();
            LoginFile::from_environment(&environment).map(|file| file.path())
        };

        assert_eq!(path("/state", "/alice"), Some("/state/carrack/logins.json".into()));
        assert_eq!(path("state", "/alice"), Some("/alice/.local/state/carrack/logins.json".into()));
        assert_eq!(path("", ""), None);
    }

    #[test]
    fn concurrent_writers_lose_no_login() {
        let directory = tempfile::tempdir().unwrap();
        let file = &LoginFile { directory: directory.path().join("carrack") };

        std::thread::scope(|scope| {
            for writer in 0..8 {
                scope.spawn(move || save(file, &writer.to_string(), login("secret", 2100)));
            }
        });

        assert_eq!(file.read().unwrap().logins.len(), 8);
    }

    #[test]
    fn a_logout_keeps_a_newer_login_for_the_same_address() {
        let directory = tempfile::tempdir().unwrap();
        let file = LoginFile { directory: directory.path().into() };
        save(&file, "address", login("new", 2100));

        block_on(file.remove(&login("old", 2100), &mut Output::new(Format::Table, &mut io::sink()))).unwrap();

        assert_eq!(file.read().unwrap().logins.len(), 1);
    }

    #[test]
    fn a_full_file_drops_the_login_that_expires_first() {
        let directory = tempfile::tempdir().unwrap();
        let file = LoginFile { directory: directory.path().into() };
        let logins =
            (0..LOGINS_MAX).map(|index| (index.to_string(), login("secret", if index == 7 { 2000 } else { 2100 })));
        file.write(&Contents { logins: logins.collect() }).unwrap();

        save(&file, "new", login("secret", 2100));

        let logins = file.read().unwrap().logins;
        assert_eq!(logins.len(), LOGINS_MAX);
        assert!(logins.contains_key("new") && !logins.contains_key("7"));
    }
}

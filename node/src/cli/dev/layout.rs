//! The directory layout, generated files and listen addresses of `carrack dev`.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
};

use carrack_base::{config::agent::SOCKET_PATH_BYTES_MAX, input_file::read_text_blocking};
use carrack_cli::{
    client::{Client, connection::Connection},
    files,
    output::shell_quote,
};
use carrack_client::{acl::BootstrapRequest, endpoints::BOOTSTRAP_ACL};
use carrack_keys::sealing::Sealer;
use zeroize::Zeroizing;

use super::{DATACENTER_STEP, DATACENTERS_MAX, DevError, DevOptions, PORT_STEP, Progress, SERVERS, SERVERS_MAX};
use crate::cli::probe::Target;

/// The file to `source` in a second terminal. It sets the address, token, server CA, probe targets and `PATH`.
pub(super) const ENVIRONMENT: &str = "env";
/// The file with the management token.
const TOKEN: &str = "management.token";
/// The file with the recovery key.
pub(super) const RECOVERY: &str = "recovery.key";
/// The marker file that exists until the first start has finished.
const FIRST_START: &str = "first-start";
/// The HTTP port of the first server of the first datacenter.
const HTTP_PORT: u16 = 8500;

/// The options and data directory of a development environment.
pub(super) struct Dev {
    pub(super) directory: PathBuf,
    pub(super) options: DevOptions,
    /// The first server of the first datacenter that the user has not removed. Commands use its HTTP API.
    pub(super) api_server: AtomicUsize,
}

impl Dev {
    /// Locks the data directory until the returned file is dropped.
    pub(super) fn lock(&self) -> Result<fs::File, DevError> {
        let failed = |source| DevError::File { path: self.directory.clone(), source };
        let directory = fs::File::open(&self.directory).map_err(failed)?;
        match directory.try_lock() {
            Ok(()) => Ok(directory),
            Err(fs::TryLockError::WouldBlock) => Err(DevError::InUse(self.directory.clone())),
            Err(fs::TryLockError::Error(source)) => Err(failed(source)),
        }
    }

    /// Returns whether this is the first start. The datacenters of an interrupted first start are deleted, because they
    /// may be partly formed, and the user has not used them yet.
    pub(super) fn begin_start(&self) -> Result<bool, DevError> {
        let datacenters = (1..=DATACENTERS_MAX).map(|number| self.directory.join(format!("dc{number}")));
        let mut existing = datacenters.filter(|path| path.exists()).peekable();
        if existing.peek().is_some() && !self.directory.join(FIRST_START).exists() {
            return Ok(false);
        }

        self.write(FIRST_START, b"")?;
        for path in existing {
            fs::remove_dir_all(&path).map_err(|source| DevError::File { path, source })?;
        }
        self.remove(TOKEN).map(|()| true)
    }

    pub(super) fn finish_first_start(&self) -> Result<(), DevError> {
        self.remove(FIRST_START)
    }

    /// Returns the recovery recipient (the public key). The recovery key is generated on the first start.
    pub(super) fn recovery(&self) -> Result<String, DevError> {
        let sealer = carrack_keys::sealing::AgeSealer;
        let path = self.directory.join(RECOVERY);
        if let Some(text) = self.read(RECOVERY)? {
            let identities = carrack_keys::sealing::read_identities(&sealer, &text);
            return Ok(identities.map_err(DevError::Recovery)?[0].recipient().to_string());
        }

        let identity = sealer.generate().map_err(DevError::Recovery)?;
        let text = format!(
            "# This age key decrypts the root keys of this development datacenter.\n{}\n",
            identity.expose_text()
        );
        self.write(RECOVERY, text.as_bytes())?;

        tracing::debug!(path = %path.display(), "generated the recovery key");
        Ok(identity.recipient().to_string())
    }

    /// Returns the management token from the previous run, or bootstraps the ACL system to create one.
    pub(super) async fn management_token(&self, progress: &mut dyn Progress) -> Result<Zeroizing<String>, DevError> {
        if let Some(token) = self.read(TOKEN)? {
            return Ok(Zeroizing::new(token.trim().to_owned()));
        }

        progress.begin("creating a management token");
        let client = self.client(0, None)?;
        let token = client.send(BOOTSTRAP_ACL.with_body(&BootstrapRequest::default())).await?.value;
        let secret = Zeroizing::new(token.secret_id.unwrap_or_default().expose().to_owned());

        self.write(TOKEN, format!("{}\n", *secret).as_bytes())?;
        Ok(secret)
    }

    /// Writes the `env` file for use in a second terminal.
    pub(super) fn write_environment(&self, token: &str) -> Result<(), DevError> {
        let server_ca = self.absolute()?.join("dc1").join(SERVERS[self.api_server(0)]).join("server-ca.pem");
        let variables = [
            ("CARRACK_HTTP_ADDR", self.address(0)),
            ("CARRACK_TOKEN", token.to_owned()),
            ("CARRACK_CACERT", server_ca.display().to_string()),
            ("CARRACK_PROBE", self.targets().iter().map(Target::to_string).collect::<Vec<_>>().join(",")),
            ("SPIFFE_ENDPOINT_SOCKET", format!("unix://{}", self.socket("dc1")?.display())),
        ];

        // Values are always quoted, because scripts may parse these lines.
        let export = |(name, value): (&str, String)| format!("export {name}='{}'\n", value.replace('\'', r"'\''"));
        let programs = shell_quote(&self.link_program()?.display().to_string());
        let text = format!("{}export PATH={programs}:\"$PATH\"\n", variables.map(export).concat());
        self.write(ENVIRONMENT, text.as_bytes())
    }

    /// Returns a directory that contains only a link named `carrack` to this program.
    fn link_program(&self) -> Result<PathBuf, DevError> {
        let directory = self.absolute()?.join("bin");
        let link = directory.join("carrack");

        let create = || {
            fs::create_dir_all(&directory)?;
            if link.is_symlink() {
                fs::remove_file(&link)?;
            }
            std::os::unix::fs::symlink(std::env::current_exe()?, &link)
        };
        create().map_err(|source| DevError::File { path: link.clone(), source })?;
        Ok(directory)
    }

    /// Returns the socket path of a datacenter's agent. Unix socket paths are limited in length, so this falls back to
    /// the system's temporary directory if the data directory's path is too long.
    pub(super) fn socket(&self, datacenter: &str) -> Result<PathBuf, DevError> {
        let preferred = self.absolute()?.join(datacenter).join("agent.sock");
        if preferred.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
            return Ok(preferred);
        }
        Ok(std::env::temp_dir().join(format!("carrack-dev-{}-{datacenter}.sock", std::process::id())))
    }

    /// Returns the absolute path of the data directory, for use from other working directories.
    pub(super) fn absolute(&self) -> Result<PathBuf, DevError> {
        std::path::absolute(&self.directory).map_err(|source| DevError::File { path: self.directory.clone(), source })
    }

    /// Returns the HTTP API URL of a datacenter's first server.
    pub(super) fn address(&self, position: u8) -> String {
        let step = self.api_server(position) * usize::from(PORT_STEP);
        format!("http://127.0.0.1:{}", usize::from(self.port(position)) + step)
    }

    pub(super) fn api_server(&self, position: u8) -> usize {
        if position == 0 { self.api_server.load(Ordering::Relaxed) } else { 0 }
    }

    /// Returns the listen address of a datacenter's agent. Its port follows the range reserved for servers.
    pub(super) fn agent_listen_address(&self, position: u8) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port(position) + u16::from(SERVERS_MAX) * PORT_STEP))
    }

    /// Returns the HTTP API URL of a datacenter's agent.
    pub(super) fn agent_address(&self, position: u8) -> String {
        format!("http://{}", self.agent_listen_address(position))
    }

    fn port(&self, position: u8) -> u16 {
        HTTP_PORT + self.options.port_offset + u16::from(position) * DATACENTER_STEP
    }

    /// Returns a client for a datacenter's first server.
    pub(super) fn client(&self, position: u8, token: Option<&str>) -> Result<Client, DevError> {
        client(self.address(position), token)
    }

    /// Returns a client for a datacenter's agent.
    pub(super) fn agent_client(&self, position: u8, token: &str) -> Result<Client, DevError> {
        client(self.agent_address(position), Some(token))
    }

    fn read(&self, name: &str) -> Result<Option<Zeroizing<String>>, DevError> {
        let path = self.directory.join(name);
        match read_text_blocking(&path, files::FILE_BYTES_MAX) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(DevError::File { path, source }),
        }
    }

    /// Durably deletes a file, if it exists.
    fn remove(&self, name: &str) -> Result<(), DevError> {
        let path = self.directory.join(name);
        let removed = if path.exists() { fs::remove_file(&path) } else { Ok(()) };
        let synced = removed.and_then(|()| fs::File::open(&self.directory)?.sync_all());
        synced.map_err(|source| DevError::File { path, source })
    }

    /// Writes a file that only its owner may read.
    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), DevError> {
        files::write_all(Path::new(&self.directory), &[(name.to_owned(), bytes)])?;
        Ok(())
    }
}

fn client(address: String, token: Option<&str>) -> Result<Client, DevError> {
    Ok(Client::new(Connection { address, token: token.map(str::to_owned), ..Connection::default() })?)
}

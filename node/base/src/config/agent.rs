//! What an agent is told. Who it is comes with its token, and where its servers are it hears from them; a server has to be named only to
//! one that was away while all of them went elsewhere.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_authority::spiffe::Name;

pub use super::files::AgentFiles;
use super::{
    ConfigError, HostPort, Layers, Loaded, LogSettings, files, key::AGENT, load_as, read::Reader, show, validate,
};

/// What stands for a listener that is not there.
const OFF: &str = "off";
/// The size of `sun_path` (unix(7)) without its terminating zero. It is smaller on macOS and the BSDs.
pub const SOCKET_PATH_BYTES_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

/// Everything that an agent is told, validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentConfig {
    /// Where it keeps its key.
    pub data_dir: PathBuf,
    /// Servers of its datacenter beside those that it has heard of.
    pub server_addresses: Vec<HostPort>,
    /// Where it answers the workloads of its host; loopback.
    pub http: SocketAddr,
    /// The most connections there; `None`: as many as this program and the system allow.
    pub http_connections: Option<usize>,
    /// Names of this machine, beside the agent's own, by which clients without a token may ask it.
    pub http_names: Vec<String>,
    /// How long it answers by what it knows while no server is heard; `None`: always.
    pub staleness_max: Option<Duration>,
    /// Where the programs of its host get their identity; `None`: nowhere.
    pub socket: Option<SocketSettings>,
    /// The leaves that it keeps in files.
    pub files: Vec<AgentFiles>,
    /// Form and amount of log lines.
    pub log: LogSettings,
}

/// The agent's socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SocketSettings {
    /// Its file.
    pub path: PathBuf,
    /// The auth method whose binding rules say what programs there are.
    pub auth_method: Name,
    /// What the platform has signed for the pod; `None`: the kernel says who calls.
    pub bearer_token_file: Option<PathBuf>,
}

impl AgentConfig {
    fn read(reader: &mut Reader) -> Option<Self> {
        let (data_dir, http, log) = (validate::data_dir(reader), http(reader), validate::log(reader));
        let server_addresses = validate::server_addresses(reader);
        let http_connections = validate::http_connections(reader);
        let (http_names, staleness_max) = (validate::http_names(reader), validate::agent_staleness_max(reader));
        let (socket, files) = (socket(reader), files::read(reader));
        Some(Self {
            data_dir: data_dir?,
            server_addresses: server_addresses?,
            http: http?,
            http_connections: http_connections?,
            http_names: http_names?,
            staleness_max: staleness_max?,
            socket: socket?,
            files,
            log: log?,
        })
    }

    fn values(&self) -> Vec<(&'static str, toml::Value)> {
        let text = |value: &dyn ToString| toml::Value::String(value.to_string());
        let servers = show::addresses(&self.server_addresses).map(|servers| ("server_address", servers));
        let connections = show::connections(self.http_connections).map(|most| ("listen.http_connections", most));
        let names = show::names(&self.http_names).map(|names| ("listen.http_names", names));
        let listen = [("listen.http", text(&self.http))].into_iter().chain(connections).chain(names);
        let own_path = |path: &PathBuf| toml::Value::String(path.display().to_string());
        let path = self.socket.as_ref().map_or_else(|| text(&OFF), |socket| own_path(&socket.path));
        let proof = self.socket.iter().flat_map(|socket| {
            let file = socket.bearer_token_file.as_ref().map(|file| ("socket.bearer_token_file", own_path(file)));
            [("socket.auth_method", text(&socket.auth_method))].into_iter().chain(file)
        });
        let socket = [("listen.socket", path)].into_iter().chain(proof);
        let staleness = [("staleness_max", show::bound(self.staleness_max))];
        let files = files::shown(&self.files).map(|files| (files::TABLES, files));
        let others = [("log.format", text(&self.log.format)), ("log.level", text(&self.log.level))];
        [("data_dir", text(&self.data_dir.display()))]
            .into_iter()
            .chain(servers)
            .chain(staleness)
            .chain(files)
            .chain(listen)
            .chain(socket)
            .chain(others)
            .collect()
    }
}

/// `Some(None)`: there is none.
fn socket(reader: &mut Reader) -> Option<Option<SocketSettings>> {
    let remedy = "write its path, such as /run/carrack/agent.sock or unix:///run/carrack/agent.sock";
    let path = reader.read("listen.socket", remedy, |text| match text {
        OFF => Ok(None),
        text => place_of_socket(text).map(Some),
    });
    let method =
        reader.read("socket.auth_method", "write the name of an auth method", |text| Name::parse("auth method", text));
    let bearer_token_file = reader.text("socket.bearer_token_file").map(PathBuf::from);
    let Some(path) = path? else { return Some(None) };
    Some(Some(SocketSettings { path, auth_method: method?, bearer_token_file }))
}

/// The path in a socket's address, which SPIFFE writes as `unix:///run/carrack/agent.sock`; a path alone is itself.
pub fn path_of_socket(address: &str) -> &Path {
    address.strip_prefix("unix:").map_or(address, |path| path.strip_prefix("//").unwrap_or(path)).as_ref()
}

fn place_of_socket(text: &str) -> Result<PathBuf, &'static str> {
    let path = path_of_socket(text);
    if !path.is_absolute() && (text.starts_with("unix:") || text.contains("://")) {
        return Err("it is no address of a Unix socket with an absolute path");
    }
    // One that is too long when it is absolute is found from this directory.
    let absolute = std::path::absolute(path).ok().filter(|path| path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX);
    let path = absolute.unwrap_or_else(|| path.into());
    if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        return Err(if cfg!(target_os = "linux") {
            "a socket's path has at most 107 bytes"
        } else {
            "a socket's path has at most 103 bytes"
        });
    }
    Ok(path)
}

fn http(reader: &mut Reader) -> Option<SocketAddr> {
    const NAME: &str = "listen.http";
    let address = reader.read(NAME, "write an IP address and a port, such as 127.0.0.1:8500", |text| match text
        .parse::<SocketAddr>(
    ) {
        Ok(address) if address.port() == 0 => Err("port 0 would be another one at each start"),
        Ok(address) => Ok(address),
        Err(_) => Err("it is no IP address with a port"),
    })?;
    if !address.ip().is_loopback() {
        let remedy = format!("use 127.0.0.1:{}", address.port());
        reader.refuse(NAME, "the answers hold private keys, and are for this machine alone", &remedy);
    }
    Some(address)
}

/// Reads and validates an agent's configuration; every problem is in the error.
pub fn load_agent(layers: &Layers) -> Result<Loaded<AgentConfig>, ConfigError> {
    let mut loaded = load_as(layers, &AGENT, AgentConfig::read, AgentConfig::values)?;
    loaded.warnings.extend(super::unused::of_agent(&loaded, layers));
    Ok(loaded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_named_by_its_path_or_as_spiffe_does() {
        for text in ["/run/a.sock", "unix:///run/a.sock", "unix:/run/a.sock"] {
            assert_eq!(place_of_socket(text).unwrap(), Path::new("/run/a.sock"), "{text}");
        }
        let here = std::env::current_dir().unwrap();
        assert_eq!(place_of_socket("run/a.sock").unwrap(), here.join("run/a.sock"));
        let long = format!("{}/a.sock", "a".repeat(SOCKET_PATH_BYTES_MAX - "/a.sock".len()));
        assert_eq!(place_of_socket(&long).unwrap(), Path::new(&long), "it has worked before");
        for bad in ["unix://run/a.sock", "unix:a.sock", "tcp://127.0.0.1:1", &format!("/{long}")] {
            place_of_socket(bad).unwrap_err();
        }
    }
}

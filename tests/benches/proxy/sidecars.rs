//! Starts each of the compared proxies with one thread, behind a client-side `carrack proxy`.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use carrack_tests::{
    agent::Agent, binary, cluster::Cluster, command::Carrack, foreign::Python, ports::free_address, program,
    proxy::Proxy, wait,
};
use serde_json::json;
use tempfile::TempDir;

use super::{Killed, ProxyArguments, allow_api_to_web, grant_identity, start_socket_agent};

/// The path of nginx's TCP stream module on Debian.
const NGINX_STREAM: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";
/// The service whose intention has HTTP rules. The intention of `web` allows whole connections.
const HTTP_SERVICE: &str = "shop";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SidecarKind {
    Carrack,
    Envoy,
    HaProxy,
    Nginx,
    CarrackHttp,
    EnvoyHttp,
}

impl SidecarKind {
    pub(super) fn selected(arguments: &ProxyArguments) -> impl Iterator<Item = Self> {
        let all = [Self::Carrack, Self::Envoy, Self::HaProxy, Self::Nginx, Self::CarrackHttp, Self::EnvoyHttp];

        all.into_iter().filter(|kind| match kind {
            Self::Carrack | Self::CarrackHttp => true,
            _ if arguments.no_peers => false,
            Self::Envoy | Self::EnvoyHttp => true,
            Self::HaProxy => program::on_path("haproxy").is_some(),
            Self::Nginx => Path::new(NGINX_STREAM).exists(),
        })
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Carrack => "carrack",
            Self::Envoy => "Envoy",
            Self::HaProxy => "HAProxy",
            Self::Nginx => "nginx",
            Self::CarrackHttp => "carrack, HTTP rules",
            Self::EnvoyHttp => "Envoy, HTTP rules",
        }
    }

    pub(super) const fn parses_http(self) -> bool {
        matches!(self, Self::CarrackHttp | Self::EnvoyHttp)
    }

    const fn service(self) -> &'static str {
        if self.parses_http() { HTTP_SERVICE } else { "web" }
    }
}

/// A measured proxy, and the proxy through which clients reach it.
pub(super) struct Sidecar {
    /// The address that clients connect to.
    pub(super) upstream: SocketAddr,
    process: Killed,
    _client: Proxy,
}

impl Sidecar {
    pub(super) fn process_id(&self) -> u32 {
        self.process.0.id()
    }
}

/// One server, and the agent that all proxies use.
pub(super) struct Host {
    pub(super) cluster: Cluster,
    pub(super) agent: Agent,
    pub(super) socket: PathBuf,
    pub(super) directory: TempDir,
}

impl Host {
    pub(super) fn start() -> anyhow::Result<Self> {
        let cluster = Cluster::form(1);
        let directory = tempfile::tempdir()?;
        let socket = directory.path().join("agent.sock");
        let agent = start_socket_agent(&cluster, "n1", directory.path(), &socket);
        let host = Self { cluster, agent, socket, directory };

        allow_api_to_web(&host.cluster);
        grant_identity(&host.cluster, HTTP_SERVICE);
        let rules = json!([
            { "Action": "deny", "HTTP": { "PathPrefix": "/admin" } },
            { "Action": "deny", "HTTP": { "Header": [{ "Name": "x-debug", "Present": true }] } },
            { "Action": "allow", "HTTP": { "PathPrefix": "/v1/", "Methods": ["GET", "POST"] } },
        ]);
        let rules = host.write("rules.json", rules.to_string())?;
        host.cluster.carrack(&["intention", "create", "--permissions", &rules, "api", HTTP_SERVICE]).expect_output();

        host.cluster.carrack(&["leaf", "get", "web", "--out", &host.path("tls")]).expect_output();
        Ok(host)
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> anyhow::Result<String> {
        fs::write(self.path(name), content)?;
        Ok(self.path(name))
    }

    pub(super) fn start_sidecar(&self, kind: SidecarKind, to: SocketAddr) -> anyhow::Result<Sidecar> {
        let listen = free_address();
        let mut command = match kind {
            SidecarKind::Carrack | SidecarKind::CarrackHttp => self.carrack(kind, listen, to),
            SidecarKind::Envoy | SidecarKind::EnvoyHttp => self.envoy(kind, listen, to)?,
            SidecarKind::HaProxy => self.haproxy(listen, to)?,
            SidecarKind::Nginx => self.nginx(listen, to)?,
        };

        let log = self.path("sidecar.log");
        let process = Killed(command.stdout(Stdio::null()).stderr(fs::File::create(&log)?).spawn()?);
        wait::until(&format!("{} to listen", kind.name()), || {
            TcpStream::connect(listen)
                .map_err(|error| format!("{error}\n{}", fs::read_to_string(&log).unwrap_or_default()))
        });

        let upstream = free_address();
        let client =
            Proxy::start("api", &self.socket, &["--upstream", &format!("{}={upstream}@{listen}", kind.service())]);
        client.wait_for_log("proxy of");
        Ok(Sidecar { upstream, process, _client: client })
    }

    fn carrack(&self, kind: SidecarKind, listen: SocketAddr, to: SocketAddr) -> Command {
        let mut command = Command::new(binary::carrack());
        command.args(["proxy", "--threads=1", "--service", kind.service()]).args(self.address_flags(listen, to));

        if kind.parses_http() {
            command.args([&format!("--http-port={}", to.port()), "--http-connection-age=0s"]);
        }
        command
    }

    fn envoy(&self, kind: SidecarKind, listen: SocketAddr, to: SocketAddr) -> anyhow::Result<Command> {
        let protocol = if kind.parses_http() { "http" } else { "tcp" };
        let admin = format!("--admin={}", free_address());
        let flags = self.address_flags(listen, to);

        let mut arguments = vec!["envoy", "bootstrap", kind.service(), "--protocol", protocol, &admin];
        arguments.extend(flags.iter().map(String::as_str));
        let configuration = self.write("envoy.json", Carrack::new(arguments).run().expect_output())?;

        let mut command = Command::new(Python::with_clients()?.path().with_file_name("envoy"));
        command.args(["-c", &configuration, "--disable-hot-restart", "--concurrency", "1"]);
        Ok(command)
    }

    fn address_flags(&self, listen: SocketAddr, to: SocketAddr) -> [String; 3] {
        [format!("--listen={listen}"), format!("--to={to}"), format!("--socket={}", self.socket.display())]
    }

    /// Returns the paths of the certificate, its key and the roots.
    fn tls_files(&self) -> [String; 3] {
        ["tls/web.pem", "tls/web.key", "tls/roots.pem"].map(|name| self.path(name))
    }

    fn haproxy(&self, listen: SocketAddr, to: SocketAddr) -> anyhow::Result<Command> {
        let [leaf, key, roots] = self.tls_files();
        let both = self.write("both.pem", [fs::read(leaf)?, fs::read(key)?].concat())?;
        let text = format!(
            "global\n nbthread 1\n maxconn 1024\n\
             defaults\n mode tcp\n timeout connect 5s\n timeout client 5m\n timeout server 5m\n\
             frontend in\n bind {listen} ssl crt {both} ca-file {roots} verify required\n default_backend out\n\
             backend out\n server s {to}\n"
        );

        let mut command = Command::new("haproxy");
        command.args(["-f", &self.write("haproxy.cfg", text)?]);
        Ok(command)
    }

    fn nginx(&self, listen: SocketAddr, to: SocketAddr) -> anyhow::Result<Command> {
        let [leaf, key, roots] = self.tls_files();
        let pid_file = self.path("nginx.pid");
        let text = format!(
            "load_module {NGINX_STREAM}; daemon off; master_process off; pid {pid_file}; error_log stderr;\n\
             events {{ worker_connections 2048; }}\n\
             stream {{ server {{\n listen {listen} ssl; proxy_pass {to}; ssl_protocols TLSv1.3;\n\
             ssl_certificate {leaf}; ssl_certificate_key {key}; ssl_client_certificate {roots}; ssl_verify_client on;\n}} }}\n"
        );

        let mut command = Command::new("nginx");
        command.args(["-c", &self.write("nginx.conf", text)?]);
        Ok(command)
    }
}

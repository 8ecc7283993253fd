//! Runs nginx, HAProxy, PostgreSQL and two Envoys, and subscribes them to CRLs with the recipes from the guide.

use std::{
    fs,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use carrack_tests::{cluster::Cluster, ports::free_address, renewal::Renewal, wait};
use rustix::process::Signal;
use rustls::ServerConfig;

use super::{
    GUIDE,
    peer::{Peer, respond},
};
use crate::{
    envoy::{Envoy, Mesh, get, http_program, serve},
    programs::{
        code_blocks,
        host::{Host, Postgres, Program},
        substitute,
    },
};

type Probe = Box<dyn Fn(&Peer) -> Result<(), String> + Send>;

/// For each running verifier, a function that presents a certificate to it on a new connection.
#[derive(Clone, Default)]
pub(super) struct Probes(Arc<Mutex<Vec<(&'static str, Probe)>>>);

impl Probes {
    fn add(&self, name: &'static str, probe: impl Fn(&Peer) -> Result<(), String> + Send + 'static) {
        self.0.lock().expect("a probe panicked").push((name, Box::new(probe)));
    }

    pub(super) fn results(&self, peer: &Peer) -> Vec<(&'static str, Result<(), String>)> {
        self.0.lock().expect("a probe panicked").iter().map(|(name, probe)| (*name, probe(peer))).collect()
    }

    pub(super) fn check_accepted(&self, peer: &Peer) -> Result<(), String> {
        let results = self.results(peer);
        wait::holds(results.iter().all(|(_, result)| result.is_ok()), || format!("{results:?}"))
    }
}

/// HAProxy gets its files from `leaf get --renew`. The other programs use the agent.
pub(super) struct Verifiers {
    pub(super) probes: Probes,
    envoy_server: Option<Envoy>,
    renewal: Option<Renewal>,
    /// nginx, HAProxy and PostgreSQL, in the order of `hosts`.
    programs: [Program; 3],
    hosts: [Host; 3],
    pub(super) mesh: Mesh,
    /// If there is a secondary datacenter, HAProxy runs there.
    pub(super) secondary: Option<Cluster>,
}

impl Verifiers {
    /// Starts nginx, HAProxy and PostgreSQL without CRLs.
    pub(super) fn start(primary: Cluster, secondary: Option<Cluster>) -> Self {
        let mut mesh = Mesh::with_servers(primary);
        let hosts = [(); 3].map(|()| Host::new());
        let [nginx, haproxy, database] = &hosts;
        let postgres = Postgres::find();
        mesh.run(&["intention", "create", "--allow", "*", "web"]);

        restart_agent(&mut mesh, &hosts, |tables| substitute(&tables, &[("crl = true", "")]));
        let renewal = haproxy.renew(secondary.as_ref().unwrap_or(&mesh.cluster), "web", &[]);
        for file in [nginx.path("web/web.pem"), database.path("db/db.pem")] {
            wait::until(&file, || fs::metadata(&file).map_err(|_| mesh.agent.log()));
        }
        let programs = [nginx.start_nginx(), haproxy.start_haproxy(), postgres.start(database)];

        let probes = Probes::default();
        let port = database.address.port();
        probes.add("nginx", https_probe(nginx.address, "HTTP/1.1 200"));
        probes.add("HAProxy", https_probe(haproxy.address, "HTTP/1.1 200"));
        probes.add("PostgreSQL", move |peer| {
            let files = format!("sslcert={} sslkey={}", peer.file("web.pem"), peer.file("web.key"));
            postgres.query(&format!("host=127.0.0.1 port={port} dbname=postgres user=app sslmode=require {files}"))
        });

        let verifiers = Self { probes, envoy_server: None, renewal: Some(renewal), programs, hosts, mesh, secondary };
        let peer = verifiers.issue(0);
        wait::until("the programs to start", || verifiers.probes.check_accepted(&peer));
        verifiers
    }

    /// Follows the guide's steps for the running programs, and starts the Envoys.
    pub(super) fn opt_in(&mut self) {
        restart_agent(&mut self.mesh, &self.hosts, |tables| tables);
        drop(self.renewal.take());
        let haproxy = &self.hosts[1];
        let cluster = self.secondary.as_ref().unwrap_or(&self.mesh.cluster);
        self.renewal = Some(haproxy.renew(cluster, "web", &["--crl", "--signal", &haproxy.haproxy_hook()]));
        self.start_envoys();

        // The Envoys have the same user and identities, so they count as one subscriber.
        wait::until("four current subscribers", || {
            let lists =
                self.datacenters().map(|cluster| cluster.carrack(&["ca", "crl-subscribers"]).output_or_reason());
            let list = lists.collect::<Result<String, _>>()?;
            wait::holds(list.matches(" current ").count() == 4, || format!("{list}{}", self.mesh.agent.log()))
        });

        let edits = [
            ("nginx", "nginx.conf", "ssl_verify_client on;", Signal::HUP),
            ("HAProxy", "haproxy.cfg", "verify required", Signal::USR2),
            ("PostgreSQL", "database/data/postgresql.conf", "ssl = on\n", Signal::HUP),
        ];
        for ((section, file, after, reload), (host, program)) in
            edits.into_iter().zip(self.hosts.iter().zip(&self.programs))
        {
            let old = fs::read_to_string(host.path(file)).expect("failed to read the configuration");
            let added = format!("{after} {}", host.localize(&code_blocks(GUIDE, section)[0]));
            fs::write(host.path(file), substitute(&old, &[(after, &added)])).expect("failed to write a test file");
            program.signal(reload);
        }
    }

    fn start_envoys(&mut self) {
        let inbound = free_address();
        let outbound = free_address();
        let application = http_program(free_address(), "web");
        let presented = Arc::new(Mutex::new(None::<Arc<ServerConfig>>));
        let config = presented.clone();
        let upstream = serve(free_address(), move |socket| {
            let config = config.lock().ok()?.clone()?;
            respond(config, socket).ok()
        });

        let commands = substitute(
            &code_blocks(GUIDE, "Envoy")[0],
            &[
                ("127.0.0.1:9001@127.0.0.1:8443", &format!("{outbound}@{upstream}")),
                ("127.0.0.1:8443 --to 127.0.0.1:8080", &format!("{inbound} --to {application}")),
            ],
        );
        let start = |line: Option<&str>| {
            let words = line.expect("the guide lacks an Envoy command").split(' ').skip(3);
            let words = Vec::from_iter(words.take_while(|word| *word != "--admin"));
            self.mesh.envoy(words[0], &words[1..])
        };
        let server = start(commands.lines().next());
        let client = start(commands.lines().nth(1));
        self.envoy_server = Some(server);

        // Any response means that the handshake succeeded. A denial by `ext_authz` must not count as a CRL check.
        self.probes.add("Envoy as a server", https_probe(inbound, "HTTP/1.1"));
        self.probes.add("Envoy as a client", move |peer| {
            *presented.lock().expect("the upstream panicked") = Some(peer.server.clone());
            let failures = client.count("ssl.fail_verify_error")?;
            match get(outbound) {
                Err(_) if client.count("ssl.fail_verify_error")? > failures => Err("fail_verify_error".into()),
                result => result.map(drop),
            }
        });
    }

    pub(super) fn datacenters(&self) -> impl Iterator<Item = &Cluster> {
        std::iter::once(&self.mesh.cluster).chain(&self.secondary)
    }

    /// Gets a certificate from the primary's server with this index.
    pub(super) fn issue(&self, server: usize) -> Peer {
        wait::until("a certificate", || Peer::issue(self.mesh.cluster.servers[server].http, &self.mesh.cluster.token))
    }

    /// Returns the `Issuer` or the `Root` of a certificate from the issuance log.
    pub(super) fn signer(&self, peer: &Peer, field: &str) -> String {
        let leaves = self.mesh.cluster.carrack(&["leaf", "list", "--service", "web", "--format", "json"]).expect_json();
        let leaf = leaves.as_array().into_iter().flatten().find(|leaf| leaf["SerialNumber"] == peer.serial);
        leaf.and_then(|leaf| leaf[field].as_str()).expect("the issuance log lacks the certificate").to_owned()
    }
}

impl Drop for Verifiers {
    fn drop(&mut self) {
        // A probe owns an Envoy process, and load threads keep the probes alive after a failed assertion.
        self.probes.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clear();
    }
}

fn https_probe(address: SocketAddr, expected: &'static str) -> impl Fn(&Peer) -> Result<(), String> {
    move |peer| {
        let status = peer.request(address).map_err(|error| error.to_string())?;
        wait::holds(status.starts_with(expected), || status)
    }
}

/// Restarts the agent with the guide's `[[files]]` table for nginx and for PostgreSQL, after `edit` has changed them.
fn restart_agent(mesh: &mut Mesh, [nginx, _, database]: &[Host; 3], edit: impl FnOnce(String) -> String) {
    let table = &code_blocks(GUIDE, "Opting in")[0];
    let owner = if Postgres::find().user.is_some() { "owner = 'postgres'" } else { "" };
    let signal = format!("signal = 'HUP:{}'\n{owner}", database.path("database/data/postmaster.pid"));
    let web = substitute(table, &[("carrack-reload nginx", &nginx.nginx_hook())]);
    let db = substitute(table, &[("web\"", "db\""), ("exec = \"carrack-reload nginx\"", &signal)]);
    let tables = nginx.localize(&web) + &database.localize(&db);
    let tables = substitute(&tables, &[("/etc/carrack/web.token", &mesh.write("token", &mesh.cluster.token))]);

    let flag = format!("--config={}", mesh.write("agent.toml", &edit(tables)));
    mesh.agent.flags.push(flag);
    mesh.agent.flags.dedup();
    mesh.agent.stop();
    mesh.agent.start(None);
    mesh.agent.wait_until_ready();
}

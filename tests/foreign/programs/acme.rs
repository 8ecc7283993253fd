//! certbot, lego, Caddy and Traefik obtain and renew certificates with the commands from `docs/guides/acme.md`.

use std::{fs, net::SocketAddr, path::PathBuf};

use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    foreign::Python,
    ports::{free_address, free_offset},
    program, roots,
    server::Start,
    wait,
};

use super::{
    code_blocks,
    host::{Host, Program},
    shell::Shell,
    substitute,
};

const GUIDE: &str = include_str!("../../../docs/guides/acme.md");
const CADDY: &str = "caddy=2.11.2";
const TRAEFIK: &str = "traefik=3.7.1";
const CERTBOT: &str = "certbot==5.9.0\n";
const CLIENTS: [&str; 4] = ["certbot", "lego", "caddy", "traefik"];

fn conda(package: &str) -> PathBuf {
    program::install(package).expect("failed to install a client").join("bin")
}

#[test]
fn caddy_gets_a_certificate_from_carrack_dev_in_three_commands() {
    let shell = Shell { host: Host::new(), programs: vec![conda(CADDY)] };
    let blocks = code_blocks(GUIDE, "Try it with Caddy");
    let offset = free_offset(&[8300, 8302, 8500, 8501, 8503, 8550, 9300, 9302, 9500, 9501, 9503, 9550]).to_string();
    let dev = Carrack::new(["dev", "--servers", "1", "--port-offset", &offset, "--data-dir", &shell.host.path("dev")]);
    let _dev = Program::start(&mut dev.into_command(), &shell.host.log(), "carrack");
    wait::until("carrack dev to start", || shell.run("grep -q Ctrl-C program.log"));

    let port = shell.host.address.port().to_string();
    shell.write("Caddyfile", &substitute(&blocks[0], &[("8443", &port)]));
    let [names, credential, caddy] = Vec::from_iter(blocks[1].lines())[..] else { panic!("expected three commands") };
    let _caddy = shell.start(&format!(". dev/env\n{names}\n{credential}"), caddy);

    let request = format!(". dev/env\n{}", substitute(&blocks[2], &[("8443", &port)]));
    assert_eq!(wait::until("Caddy to serve a trusted certificate", || shell.run(&request)), "hello");
}

/// The four clients, each with its own service, behind a load balancer that sends every request to another server.
struct Clients {
    servers: Vec<Program>,
    _balancer: Program,
    caddy: SocketAddr,
    traefik: SocketAddr,
    shell: Shell,
}

fn assign_names(primary: &Cluster) {
    for (service, name) in
        CLIENTS.map(|client| (client, format!("{client}.internal"))).into_iter().chain([("lb", "localhost".into())])
    {
        primary.carrack(&["service", "names", service, "--dns", &name]).expect_output();
    }
}

impl Clients {
    /// Lets each client obtain its first certificate.
    fn start(cluster: &Cluster) -> Self {
        let python = Python::with("foreign/certbot", CERTBOT).expect("failed to install certbot");
        let programs = vec![conda(CADDY), conda(TRAEFIK), python.path().with_file_name("")];
        let shell = Shell { host: Host::new(), programs };

        drop(shell.host.renew(cluster, "lb", &[]));
        shell.expect("cat lb/lb.pem lb/lb.key > lb.pem");
        let address = shell.host.address;
        let ca = cluster.any().data_directory().join("server-ca.pem");

        // A refused connection is retried on the next server. Health checks would time out on a busy machine.
        let backends = cluster.servers.iter().map(|server| {
            format!("server {} {} ssl verify required ca-file {}\n", server.name, server.https, ca.display())
        });
        shell.write(
            "haproxy.cfg",
            &format!(
                "listen acme\nmode http\nbind {address} ssl crt lb.pem\nbalance roundrobin\noption http-server-close\n\
                 option redispatch 1\ntimeout connect 5s\ntimeout client 60s\ntimeout server 60s\n{}",
                String::from_iter(backends)
            ),
        );
        let balancer = shell.start("", "haproxy -f haproxy.cfg");
        let directory = format!("https://localhost:{}/acme/directory", address.port());
        wait::until("the load balancer", || shell.run(&format!("curl -fsS --cacert lb/roots.pem {directory}")));

        for client in CLIENTS {
            let variables = cluster.carrack(&["acme", "credential", "create", client]).expect_output();
            let ca = shell.host.path("lb/roots.pem");
            shell.write(
                &format!("{client}.env"),
                &format!("{variables}ACME_DIRECTORY={directory}\nCARRACK_CACERT={ca}\n"),
            );
        }

        let caddy = free_address();
        let traefik = free_address();
        // The short lifetime makes Caddy poll the renewal information every 17 s.
        let settings = [
            ("web.localhost:8443", &*format!("caddy.internal:{}", caddy.port())),
            ("admin off", "admin off\nrenew_interval 1s\ncert_lifetime 20m"),
        ];
        shell.write("Caddyfile", &substitute(&code_blocks(GUIDE, "Try it with Caddy")[0], &settings));
        shell.write(
            "routes.yml",
            &substitute(&code_blocks(GUIDE, "Traefik")[1], &[("web.internal", "traefik.internal")]),
        );

        let servers = vec![shell.start(". ./caddy.env", "caddy run")];
        let mut clients = Self { servers, _balancer: balancer, caddy, traefik, shell };
        clients.restart_traefik();
        clients.certbot(0, "").expect("certbot failed");
        clients.lego(0).expect("lego failed");
        clients
    }

    fn restart_traefik(&mut self) {
        self.servers.truncate(1);
        let command = substitute(code_blocks(GUIDE, "Traefik")[0].trim(), &[(":8443", &self.traefik.to_string())]);
        self.servers.push(self.shell.start(". ./traefik.env", &format!("{command} --global.checkNewVersion=false")));
    }

    fn certbot(&self, block: usize, flags: &str) -> Result<String, String> {
        let command = code_blocks(GUIDE, "certbot")[block].trim().replace("web.internal", "certbot.internal");
        self.shell
            .run(&format!(". ./certbot.env\n{command} --config-dir certbot --work-dir work --logs-dir logs {flags}"))
    }

    fn lego(&self, block: usize) -> Result<String, String> {
        let command = code_blocks(GUIDE, "lego")[block].replace("web.internal", "lego.internal");
        self.shell.run(&format!(". ./lego.env\n{command}"))
    }

    /// Waits until a client has a certificate other than `former` that verifies, and returns its serial.
    fn wait_for_new(&self, cluster: &Cluster, client: &str, former: &str) -> String {
        self.shell.write("roots.pem", &roots::bundle_pem(cluster));
        let served = |address| format!("openssl s_client -showcerts -connect {address} -servername {client}.internal");
        let read = match client {
            "certbot" => "cat certbot/live/certbot.internal/fullchain.pem".into(),
            "lego" => "cat .lego/certificates/lego.internal.crt".into(),
            "caddy" => served(self.caddy),
            _ => served(self.traefik),
        };
        let script = format!(
            "{read} > chain.pem\nopenssl verify -CAfile roots.pem -untrusted chain.pem -verify_hostname {client}.internal \
             chain.pem >&2\nopenssl x509 -in chain.pem -noout -serial | cut -d= -f2"
        );

        wait::until(&format!("a new certificate in {client}"), || {
            let serial = format!("{:0>40}", self.shell.run(&script)?.trim());
            wait::holds(serial != former, || fs::read_to_string(self.shell.host.log()).unwrap_or_default())
                .map(|()| serial)
        })
    }

    /// Makes every client renew, and returns the new serials.
    fn renew_all(&mut self, cluster: &Cluster, disrupt: impl FnOnce()) -> [String; 4] {
        let former = CLIENTS.map(|client| self.wait_for_new(cluster, client, ""));

        disrupt();
        self.certbot(1, "--force-renewal").expect("certbot failed");
        self.lego(1).expect("lego failed");
        self.restart_traefik();
        cluster.carrack(&["leaf", "revoke", &former[2]]).expect_output();

        [0, 1, 2, 3].map(|index| self.wait_for_new(cluster, CLIENTS[index], &former[index]))
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn four_clients_renew_after_a_leader_kill_and_two_after_a_rotation() {
    let mut cluster = Cluster::form(3);
    assign_names(&cluster);
    let mut clients = Clients::start(&cluster);

    let leader = cluster.leader();
    let position = cluster.servers.iter().position(|server| server.name == leader).unwrap();
    let mut killed = cluster.servers.remove(position);
    let serials = clients.renew_all(&cluster, || killed.kill());
    killed.start(Start::Again);
    cluster.servers.push(killed);

    let former_root = roots::active_id(&cluster);
    cluster.carrack(&["ca", "rotate"]).expect_output();
    wait::until("the new root to be active", || wait::holds(roots::active_id(&cluster) != former_root, String::new));
    clients.certbot(1, "").unwrap();
    clients.wait_for_new(&cluster, "certbot", &serials[0]);
    clients.wait_for_new(&cluster, "caddy", &serials[2]);

    let foreign = clients.certbot(0, "-d lego.internal --cert-name other").unwrap_err();
    assert!(foreign.contains("is not assigned to service `certbot`"), "{foreign}");

    clients.shell.expect(&format!(
        ". ./lego.env\nCARRACK_HTTP_ADDR=http://{} CARRACK_TOKEN={} carrack acme credential delete $ACME_KEY_ID",
        cluster.any().http,
        cluster.token
    ));
    assert!(clients.lego(1).unwrap_err().contains("accountDoesNotExist"));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn four_clients_obtain_and_renew_in_a_secondary_whose_primary_is_down() {
    let mut primary = Cluster::form(1);
    assign_names(&primary);
    let secondary = Cluster::builder(3).secondary("dc2", &primary).form();
    wait::until("the names to be replicated", || {
        let names = secondary.carrack(&["service", "names"]).output_or_reason()?;
        wait::holds(names.contains("localhost"), || names)
    });

    primary.kill_all();
    Clients::start(&secondary).renew_all(&secondary, || ());
}

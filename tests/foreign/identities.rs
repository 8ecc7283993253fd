//! Programs that get their identity at the agent's socket: Envoy and SPIFFE's clients for Python and Rust, unmodified, through a rotation of the
//! root.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::Arc,
};

use carrack_tests::{
    agent::Agent, cluster::Cluster, foreign::Python, http::Http, openssl::openssl, ports::free_address,
    steady::SteadyLoad, wait,
};
use rustix::process::getuid;
use rustls::{
    RootCertStore,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    server::WebPkiClientVerifier,
    sign::CertifiedKey,
};
use serde_json::json;
use spiffe::{WorkloadApiClient, X509BundleSet, X509Source, X509SourceError, X509Svid};
use tempfile::TempDir;

use crate::programs::{moved, pasted};

const PAGE: &str = include_str!("../../docs/proxies.md");

/// Ends a process with the test.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // A process that has ended already needs no signal.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A datacenter with an agent that has a socket, and rules that make the programs of this user these services.
fn form(services: &[&str]) -> (Cluster, Agent, TempDir, PathBuf) {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("agent.sock");
    let mut agent = Agent::new("n1", directory.path());
    agent.flags = vec!["--listen-socket".into(), socket.display().to_string()];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();
    for service in services {
        let selector = format!("unix.uid == {}", getuid().as_raw());
        let rule = ["--selector", &selector, "--bind-type", "service", "--bind-name", service];
        let command = [&["acl", "binding-rule", "create", "--method", "unix"], &rule[..]].concat();
        cluster.carrack(&command).expect_output();
    }
    (cluster, agent, directory, socket)
}

fn rotate(cluster: &Cluster) {
    let rotated = cluster.carrack(&["ca", "rotate", "--format", "json"]).expect_json();
    wait::until("the rotation to be over", || {
        let status = cluster.any().client().with_token(&cluster.token).read("/v1/carrack/ca?stale")?;
        wait::holds(status["LastRotation"]["ID"] == rotated["ID"], || status["Rotation"].to_string())
    });
}

#[test]
fn spiffes_python_client_follows_a_rotation() {
    let python = Python::with_clients().expect("the clients can be installed");
    let (cluster, agent, directory, socket) = form(&["web"]);
    // The agent knows the socket by another path.
    let link = directory.path().join("link");
    std::os::unix::fs::symlink(directory.path(), &link).expect("a link can be made");
    let named = link.join(socket.file_name().expect("it has a name"));
    let (address, asked) = (format!("unix://{}", named.display()), directory.path().join("rotate"));
    let followed = std::thread::scope(|scope| {
        let patience = wait::PATIENCE.as_secs().to_string();
        let file = asked.display().to_string();
        let following =
            scope.spawn(move || python.run(include_str!("spiffe_follows.py"), &[&address, &file, &patience]));
        wait::until("the client to have its first leaf", || {
            // Else its own error is what counts.
            wait::holds(asked.exists() || following.is_finished(), || agent.log())
        });
        rotate(&cluster);
        following.join().expect("it does not panic")
    });
    assert!(followed.expect("the script ends well").ends_with("/ns/default/dc/dc1/svc/web"));
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

/// What the page shows.
async fn identity(socket: &str) -> Result<(X509Source, Arc<X509Svid>, Arc<X509BundleSet>), X509SourceError> {
    let source = X509Source::builder().endpoint(socket).build().await?;
    let (svid, roots) = (source.svid()?, source.bundle_set()?);
    Ok((source, svid, roots))
}

/// How many roots the program has. They vouch for its leaf, and its key is the leaf's.
#[track_caller]
fn roots_of_verified(svid: &X509Svid, bundles: &X509BundleSet) -> usize {
    let bundle = bundles.get(svid.spiffe_id().trust_domain()).expect("the bundle of its own trust domain is there");
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(bundle.authorities().iter().map(|root| CertificateDer::from(root.as_bytes())));
    let (count, provider) = (roots.len(), Arc::new(default_provider()));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    let chain: Vec<_> = svid.cert_chain().iter().map(|one| CertificateDer::from(one.as_bytes().to_vec())).collect();
    let verified = verifier.expect("there are roots").verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
    verified.expect("the roots vouch for the leaf");
    let key = PrivateKeyDer::try_from(svid.private_key().as_bytes().to_vec()).expect("a private key");
    CertifiedKey::from_der(chain, key, &provider).expect("the key is the leaf's");
    count
}

#[test]
fn spiffes_rust_client_follows_a_rotation() {
    let shown = &pasted(PAGE, "SPIFFE clients")[1];
    for line in shown.lines().skip(1) {
        assert!(include_str!("identities.rs").contains(line), "the page shows what nobody tests: {line}");
    }
    let (cluster, agent, _directory, socket) = form(&["web"]);
    let socket = format!("unix://{}", socket.display());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let (source, first, roots) = runtime.block_on(identity(&socket)).expect("the program has an identity");
    assert!(first.spiffe_id().path().ends_with("/dc/dc1/svc/web"), "{}", first.spiffe_id());
    assert_eq!((first.hint(), roots_of_verified(&first, &roots)), (Some("web"), 1));

    rotate(&cluster);
    wait::until("the client to have another leaf and both roots", || {
        let (svid, roots) = (source.svid().expect("it keeps one"), source.bundle_set().expect("it keeps them"));
        let count = roots_of_verified(&svid, &roots);
        wait::holds(svid.leaf() != first.leaf() && count == 2, || format!("{count} roots\n{}", agent.log()))
    });

    runtime.block_on(async {
        let client = WorkloadApiClient::connect_to(&socket).await.expect("the socket is there");
        let signed = client.fetch_jwt_svid(["db"], None).await.expect("a server signs it");
        let valid = client.validate_jwt_token("db", signed.token()).await.expect("its reader accepts it");
        assert_eq!(valid.spiffe_id(), first.spiffe_id());
        client.validate_jwt_token("cache", signed.token()).await.expect_err("it is for another reader");
        let keys = client.fetch_jwt_bundles().await.expect("the keys are there");
        let keys = keys.get(first.spiffe_id().trust_domain()).expect("those of its own trust domain too");
        assert!(keys.find_jwt_authority(signed.key_id()).is_some(), "{} is not among {keys:?}", signed.key_id());
    });
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

/// A service that is a Python program of the page.
struct Service {
    program: Killed,
    log: PathBuf,
}

impl Service {
    fn start(python: &Python, name: &str, socket: &Path, program: &str) -> Self {
        let log = socket.with_file_name(format!("{name}.log"));
        let output = File::create(&log).expect("a log file can be made");
        let errors = output.try_clone().expect("a file can be shared");
        let mut command = python.command();
        command.args(["-u", "-c", &[include_str!("spiffe_tls.py"), program].concat(), name]);
        command.env("SPIFFE_ENDPOINT_SOCKET", format!("unix://{}", socket.display()));
        let started = command.stdin(Stdio::piped()).stdout(output).stderr(errors).spawn();
        Self { program: Killed(started.expect("Python can be started")), log }
    }

    /// Types a line.
    fn hear(&mut self, line: &str) {
        let input = self.program.0.stdin.as_mut().expect("it has one");
        writeln!(input, "{line}").expect("the program reads");
    }

    #[track_caller]
    fn wait_until_it_says(&self, text: &str) {
        wait::until(&format!("`{text}`"), || {
            let said = fs::read_to_string(&self.log).map_err(|error| error.to_string())?;
            wait::holds(said.contains(text), || said)
        });
    }
}

/// The leaf that a server shows.
fn served(address: SocketAddr) -> Result<String, String> {
    let (_, shown) = openssl(&["s_client", "-connect", &address.to_string()]);
    let (_, leaf) = shown.split_once("-----BEGIN CERTIFICATE-----").ok_or_else(|| shown.clone())?;
    Ok(leaf.split("-----END").next().unwrap_or_default().to_owned())
}

#[test]
fn python_services_speak_mutual_tls_through_a_rotation_and_refuse_another_service() {
    let python = Python::with_clients().expect("the clients can be installed");
    let (cluster, agent, _directory, socket) = form(&["web", "api", "db"]);
    let roots = cluster.any().client().with_token(&cluster.token).read("/v1/connect/ca/roots").expect("roots");
    let trust_domain = roots["TrustDomain"].as_str().expect("they have a trust domain");
    let address = free_address();
    let programs = pasted(PAGE, "Mutual TLS in Python");
    let [serving, connecting] = programs.as_slice() else { panic!("the page has a server and a client: {programs:?}") };
    let (trust_domain, port) = (("example.org", trust_domain), ("8643", &*address.port().to_string()));
    let [serving, connecting] = [serving, connecting].map(|program| moved(program, &[trust_domain, port]));

    let web = Service::start(&python, "web", &socket, &serving);
    let leaf = wait::until("web to serve", || served(address));
    let [mut api, mut db] = ["api", "db"].map(|name| Service::start(&python, name, &socket, &connecting));
    api.hear("before");
    api.wait_until_it_says("hello before");
    db.hear("let me in");
    // Either the server's alert has come by then, or only the end of the connection.
    db.wait_until_it_says("OpenSSL.SSL.");
    web.wait_until_it_says("certificate verify failed");

    rotate(&cluster);
    for service in [&web, &api] {
        service.wait_until_it_says("another leaf");
    }
    assert_ne!(served(address).expect("it still serves"), leaf);
    api.hear("after");
    api.wait_until_it_says("hello after");
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

/// An Envoy as `carrack envoy bootstrap` configures it; its administration.
fn envoy(python: &Python, name: &str, socket: &Path, arguments: &[&str]) -> (Killed, Http) {
    let admin = free_address();
    let place = ["--admin", &admin.to_string(), "--socket", &socket.display().to_string()];
    let command = [&["envoy", "bootstrap", name], &place[..], arguments].concat();
    let configuration = carrack_tests::command::Carrack::new(command).run().expect_output();
    let file = socket.with_file_name(format!("{name}-{}.json", admin.port()));
    fs::write(&file, configuration).expect("it is written");
    let program = python.path().with_file_name("envoy");
    let validated = std::process::Command::new(&program).args(["--mode", "validate", "-c"]).arg(&file).output();
    let validated = validated.expect("Envoy can be started");
    assert!(validated.status.success(), "{}", String::from_utf8_lossy(&validated.stderr));
    let log = File::create(file.with_extension("log")).expect("a log file can be made");
    let mut command = std::process::Command::new(program);
    command.arg("-c").arg(&file).args(["--use-dynamic-base-id", "--concurrency", "1"]).stderr(log);
    (Killed(command.spawn().expect("Envoy can be started")), Http::new(admin))
}

/// The counters of an Envoy whose names end so.
fn counted(admin: &Http, end: &str) -> Result<u64, String> {
    let stats = admin.send("GET", "/stats", None)?;
    let counts = stats.body.lines().filter_map(|line| line.split_once(": ")).filter(|(name, _)| name.ends_with(end));
    Ok(counts.filter_map(|(_, count)| count.parse::<u64>().ok()).sum())
}

#[test]
fn two_envoys_talk_through_a_rotation_and_intentions_decide_on_each_request() {
    let python = Python::with_clients().expect("the clients can be installed");
    let (cluster, agent, directory, socket) = form(&["web", "api"]);
    let files = directory.path().join("www");
    fs::create_dir_all(files.join("admin")).expect("a directory can be made");
    for file in ["index.html", "admin/index.html"] {
        fs::write(files.join(file), "hello").expect("it is written");
    }
    let [program, inbound, outbound, other] = [(); 4].map(|()| free_address());
    let mut serving = python.command();
    serving
        .args(["-m", "http.server", "--bind", "127.0.0.1", "--directory"])
        .arg(&files)
        .arg(program.port().to_string());
    let serving = serving.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null()).spawn();
    let _serving = Killed(serving.expect("Python can be started"));
    let place = |listen: SocketAddr| ["--listen".to_owned(), listen.to_string(), "--to".into(), program.to_string()];
    let web = place(inbound);
    let (_web, web) = envoy(&python, "web", &socket, &web.each_ref().map(String::as_str));
    let upstream = ["--upstream".to_owned(), format!("web={outbound}@{inbound}")];
    let api = [place(other).as_slice(), &upstream].concat();
    let (_api, api) = envoy(&python, "api", &socket, &api.iter().map(String::as_str).collect::<Vec<_>>());
    let client = Http::new(outbound);
    let status = |path: &str| client.send("GET", path, None).map(|answer| answer.status);
    let becomes = |path: &str, expected: u16| {
        wait::until(&format!("{path} to be answered with {expected}"), || {
            let status = status(path)?;
            wait::holds(status == expected, || format!("{status}\n{}", agent.log()))
        });
    };
    becomes("/", 403);

    let first = json!([{ "Action": "deny", "HTTP": { "PathPrefix": "/admin" } }, { "Action": "allow", "HTTP": { "PathPrefix": "/" } }]);
    let rules = directory.path().join("rules.json");
    fs::write(&rules, first.to_string()).expect("it is written");
    let manage = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    manage(&["intention", "create", "--permissions", &rules.display().to_string(), "api", "web"]);
    becomes("/", 200);
    assert_eq!(status("/admin/"), Ok(403));

    let load = SteadyLoad::start(move || {
        let answer = Http::new(outbound).send("GET", "/", None)?;
        wait::holds(answer.status == 200, || format!("{} {}", answer.status, answer.body))
    });
    load.wait_for(50);
    let taken = counted(&web, "update_success").expect("Envoy answers");
    rotate(&cluster);
    wait::until("Envoy to have the new roots and leaves", || {
        let now = counted(&web, "update_success")?;
        wait::holds(now >= taken + 2, || format!("{now} secrets after {taken}"))
    });
    load.wait_for(50);
    load.expect_no_failure();
    for admin in [&web, &api] {
        assert_eq!(counted(admin, "update_rejected"), Ok(0));
        assert_eq!(counted(admin, "ssl.fail_verify_error"), Ok(0));
    }

    manage(&["intention", "create", "--deny", "api", "web"]);
    becomes("/", 403);
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

/// Serves a program that takes every connection for a WebSocket and repeats what it is sent, until the test's process ends.
fn websocket_program() -> SocketAddr {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("there is a free port");
    let address = listener.local_addr().expect("it has an address");
    let serve = |stream: TcpStream| {
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        lines.by_ref().find(String::is_empty)?;
        let switched = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
        (&stream).write_all(switched.as_bytes()).ok()?;
        lines.try_for_each(|line| (&stream).write_all(format!("{line}\n").as_bytes())).ok()
    };
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || serve(stream));
        }
    });
    address
}

/// Opens a WebSocket and says something: the status of the answer, and what came back.
fn websocket(address: SocketAddr) -> std::io::Result<(String, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(wait::PATIENCE))?;
    let asked = "GET /chat HTTP/1.1\r\nhost: web\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(asked.as_bytes())?;
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let status = lines.next().transpose()?.unwrap_or_default();
    let status = status.split(' ').nth(1).unwrap_or_default().to_owned();
    if status != "101" {
        return Ok((status, String::new()));
    }
    lines.by_ref().map_while(Result::ok).find(String::is_empty);
    stream.write_all(b"hello\n")?;
    Ok((status, lines.next().transpose()?.unwrap_or_default()))
}

#[test]
fn grpc_and_websockets_pass_two_envoys_where_an_intention_allows_it() {
    const SCRIPT: &str = include_str!("grpc_echo.py");
    let python = Python::with_clients().expect("the clients can be installed");
    let (cluster, agent, _directory, socket) = form(&["web", "api"]);
    let grpc = free_address();
    let serving = python.command().args(["-c", SCRIPT, "serve", &grpc.to_string()]).spawn();
    let _serving = Killed(serving.expect("Python can be started"));
    let programs = [grpc, websocket_program()];
    let places = programs.map(|program| (program, free_address(), free_address()));
    let _webs = places.map(|(program, inbound, _)| {
        let place = ["--listen", &inbound.to_string(), "--to", &program.to_string()];
        envoy(&python, "web", &socket, &place)
    });
    // One service may have several upstreams.
    let upstreams = places.map(|(_, inbound, outbound)| format!("web={outbound}@{inbound}"));
    let _api = envoy(&python, "api", &socket, &["--upstream", &upstreams[0], "--upstream", &upstreams[1]]);
    let [for_grpc, for_websockets] = places.map(|(_, _, outbound)| outbound);
    let expect_both = |grpc: &str, websockets: (&str, &str)| {
        wait::until(&format!("{grpc} and {websockets:?}"), || {
            let said = python.run(SCRIPT, &["ask", &for_grpc.to_string()]).map_err(|error| format!("{error:#}"))?;
            let (status, repeated) = websocket(for_websockets).map_err(|error| error.to_string())?;
            let is_so = said == grpc && (status.as_str(), repeated.as_str()) == websockets;
            wait::holds(is_so, || format!("{said}, {status} {repeated}\n{}", agent.log()))
        });
    };
    expect_both("PERMISSION_DENIED", ("403", ""));
    cluster.carrack(&["intention", "create", "--allow", "api", "web"]).expect_output();
    expect_both("hello again", ("101", "hello"));
}

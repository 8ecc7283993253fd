//! Real clients under HTTP rules: curl, Java's `HttpClient` and `etcdctl`.

use std::{
    fs::File,
    io::{BufRead, BufReader},
};

use carrack_tests::{apiserver, program};
use serde_json::json;

use super::*;

const UPLOAD_BYTES: u64 = 1 << 30;
/// How much the proxy's peak memory may grow during the upload.
const GROWTH_KIB_MAX: u64 = 32 << 10;

/// Returns the standard output, or the standard error if the command fails.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().expect("failed to start a client");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();

    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn start_public_application() -> (Mesh, Application, Route) {
    let mesh = Mesh::form();
    mesh.set_rules(&json!([{ "Action": "allow", "HTTP": { "PathPrefix": "/public/" } }]));

    let node = Application::start_node("node");
    let route = mesh.route_to(node.address);
    wait_for_status(route.upstream, "/admin", 403);
    (mesh, node, route)
}

fn peak_memory_kib(proxy: &Proxy) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", proxy.process_id())).expect("the proxy has exited");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the status has no peak");
    peak.trim_end_matches("kB").trim().parse().expect("the peak is not a number")
}

#[test]
fn java_sends_requests_an_upload_and_a_websocket_message_and_receives_events() {
    let (_mesh, _node, route) = start_public_application();

    let output = run(Command::new("java").arg(source("Client.java")).arg(route.upstream.to_string()));
    assert_eq!(output.as_deref(), Ok("200\n403\n3000000\ndata: first\nhello\n"), "{}", route.web.log());
}

#[test]
#[ignore = "run by .ci/full slow"]
fn curl_uploads_a_gibibyte_with_bounded_memory() {
    let (mesh, _node, route) = start_public_application();
    let file = mesh.host.directory.path().join("sparse");
    File::create(&file).unwrap().set_len(UPLOAD_BYTES).unwrap();

    // curl adds `Expect: 100-continue` to a large upload.
    let upload = |path: &str| {
        let flags = ["--silent", "--show-error", "--noproxy", "*", "--write-out", " %{http_code} %{size_upload}"];
        run(Command::new("curl")
            .args(flags)
            .arg("--upload-file")
            .arg(&file)
            .arg(format!("http://{}{path}", route.upstream)))
    };
    let peak_before = peak_memory_kib(&route.web);

    assert_eq!(upload("/public/upload"), Ok(format!("{UPLOAD_BYTES} 200 {UPLOAD_BYTES}")));
    assert!(upload("/admin/upload").unwrap().ends_with(" 403 0"));

    let growth = peak_memory_kib(&route.web) - peak_before;
    assert!(growth < GROWTH_KIB_MAX, "the proxy grew by {growth} KiB");
}

fn start_etcd(directory: &Path) -> Application {
    let address = free_address();
    let [clients, peers] = [address, free_address()].map(|address| format!("http://{address}"));

    let mut etcd = Command::new(program::find("etcd", apiserver::ETCD).expect("failed to install etcd"));
    etcd.arg("--data-dir").arg(directory.join("etcd")).stderr(Stdio::null());
    etcd.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    etcd.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    Application::start(etcd.args(["--initial-cluster", &format!("default={peers}")]), address)
}

fn etcdctl(endpoint: SocketAddr, line: &str) -> Command {
    let mut command = Command::new(program::find("etcdctl", apiserver::ETCD).expect("failed to install etcd"));
    command.args(["--endpoints", &endpoint.to_string(), "--command-timeout", "60s"]).args(line.split(' '));
    command
}

#[test]
#[ignore = "run by .ci/full slow"]
fn etcd_is_read_only_and_a_removed_rule_ends_a_watch() {
    let mesh = Mesh::form();
    let allow = |method: &str| json!({ "Action": "allow", "HTTP": { "PathExact": format!("/etcdserverpb.{method}") } });
    mesh.set_rules(&json!([allow("KV/Range"), allow("Watch/Watch")]));

    let etcd = start_etcd(mesh.host.directory.path());
    let route = mesh.route_to(etcd.address);
    wait_for_status(route.upstream, "/version", 403);
    wait::until("etcd to accept a write", || run(&mut etcdctl(etcd.address, "put color blue")));

    let read = || run(&mut etcdctl(route.upstream, "get color"));
    let refusal = run(&mut etcdctl(route.upstream, "put color red")).unwrap_err();
    assert!(refusal.contains("PermissionDenied"), "{refusal}");
    assert_eq!(read().as_deref(), Ok("color\nblue\n"));

    let mut watch = Killed(etcdctl(route.upstream, "watch --rev 1 color").stdout(Stdio::piped()).spawn().unwrap());
    let mut events = BufReader::new(watch.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(Vec::from_iter(events.by_ref().take(3)), ["PUT", "color", "blue"]);

    mesh.set_rules(&json!([allow("KV/Range")]));
    let status = wait::until("the watch to end", || watch.0.try_wait().unwrap().ok_or_else(|| route.web.log()));
    assert!(!status.success());
    assert_eq!(read().as_deref(), Ok("color\nblue\n"));
}

//! Hosts with one name have their own slots and parties, and keep them when their IDs change.

use carrack_tests::{
    cluster::Cluster,
    command::expect_failure,
    csr::{CsrKey, San, pem},
    http::put,
    json::{elements, text},
    wait,
};
use serde_json::{Value, json};

use super::read;

const FIRST: &str = "00000000000a";
const SECOND: &str = "00000000000b";
const REPLACEMENT: &str = "00000000000c";
const PROGRAM: &str = "service/default/web/debian/files:/certs";

/// Sends the requests of `leaf get --renew --crl` on a host named `debian`, and returns the certificate's serial number.
/// An earlier release sends no `host`.
fn start_program(cluster: &Cluster, csr: &str, host: &Value) -> String {
    let send = |path: &str, mut body: Value| {
        body["Host"] = host.clone();
        let response = put(&cluster.client(), &format!("/v1/carrack/{path}"), &body);
        assert_eq!(response.status, 200, "{path}: {}", response.body);
        response.json()
    };

    let signed = send("sign", json!({ "Csr": csr, "Slot": "debian:/certs" }));
    let program = json!({ "Name": "debian/files:/certs", "ExpiresAt": signed["ValidBefore"] });
    send("crl/subscription/web", program.clone());
    send("ca/parties/program/web", program);

    text(&signed["SerialNumber"]).to_owned()
}

fn in_use(cluster: &Cluster) -> u64 {
    let status = wait::until("the status", || cluster.any().status(&cluster.token));
    status["CurrentLeaves"].as_u64().expect("the status has no count of certificates")
}

/// Waits until exactly the programs of these hosts are CRL subscribers, and are parties too.
#[track_caller]
fn expect_programs(cluster: &Cluster, suffixes: &[&str]) {
    let expected = Vec::from_iter(suffixes.iter().map(|suffix| format!("{PROGRAM}{suffix}")));
    let subscribers = read(cluster, "/v1/carrack/crl/subscribers");
    assert_eq!(Vec::from_iter(elements(&subscribers).iter().map(|entry| text(&entry["ID"]))), expected);

    for id in &expected {
        let plan = cluster.carrack(&["ca", "dismiss", "--party", id, "--plan"]).expect_output();
        assert!(plan.contains(id), "{plan}");
    }
}

#[test]
fn hosts_with_one_name_count_separately_and_a_new_id_leaves_nothing_behind() {
    let cluster = Cluster::form(1);
    let roots = read(&cluster, "/v1/connect/ca/roots");
    let identity = format!("spiffe://{}/ns/default/dc/dc1/svc/web", text(&roots["TrustDomain"]));
    let csr = pem(&CsrKey::generate().request(&[San::Uri(&identity)]));
    let others = in_use(&cluster);

    let before_upgrade = start_program(&cluster, &csr, &Value::Null);
    expect_programs(&cluster, &[""]);

    let upgraded = start_program(&cluster, &csr, &json!({ "ID": FIRST, "PreviousSerialNumber": before_upgrade }));
    expect_programs(&cluster, &[&format!(":{FIRST}")]);
    wait::until("one certificate in use", || wait::holds(in_use(&cluster) == others + 1, String::new));

    let by_old_id = || cluster.carrack(&["ca", "dismiss", "--party", PROGRAM, "--plan"]);
    assert!(wait::until("the party", || by_old_id().output_or_reason()).contains(FIRST));

    start_program(&cluster, &csr, &json!({ "ID": SECOND }));
    start_program(&cluster, &csr, &json!({ "ID": REPLACEMENT, "PreviousSerialNumber": upgraded }));
    expect_programs(&cluster, &[&format!(":{SECOND}"), &format!(":{REPLACEMENT}")]);
    wait::until("two certificates in use", || wait::holds(in_use(&cluster) == others + 2, String::new));

    let ambiguous = wait::until("both parties", || {
        let result = by_old_id();
        wait::holds(result.errors.contains("several hosts"), || result.errors.clone()).map(|()| result)
    });
    expect_failure(&ambiguous, REPLACEMENT);
}

//! A whole datacenter stops, by a crash or a clean shutdown, and restarts with all of its state.

use carrack_tests::{
    cluster::Cluster,
    http::{HttpResponse, put},
    issuance::IssuanceLog,
    load::{Load, Received, csr},
    ports::free_address,
    server::Start,
    tokens, wait,
};
use serde_json::{Value, json};

const CLIENTS: usize = 8;
/// Number of certificates that clients receive before all servers are killed.
const RECEIVED_BEFORE: usize = 100;

#[test]
fn a_datacenter_keeps_its_state_across_a_crash_under_load_and_a_clean_stop() {
    let mut cluster = Cluster::form(3);
    let secret = create_policy_and_token(&cluster);
    let before = visible_state(&cluster);

    let load = Load::start(&cluster, CLIENTS);
    load.wait_for_count(RECEIVED_BEFORE);
    cluster.kill_all();
    let received = load.stop();

    start_all(&mut cluster);
    assert_eq!(visible_state(&cluster), before);
    expect_all_recorded(&cluster.issuance_logs(), &received);
    for position in 0..cluster.servers.len() {
        expect_issued(&cluster, position, &secret);
    }

    let logs = cluster.issuance_logs();
    for server in &mut cluster.servers {
        assert!(server.stop().success(), "{} did not exit cleanly\n{}", server.name, server.log_tail());
    }

    start_all(&mut cluster);
    assert_eq!(visible_state(&cluster), before);
    assert!(cluster.issuance_logs() == logs, "a clean stop changed the issuance log");
    for position in 0..cluster.servers.len() {
        expect_issued(&cluster, position, &secret);
    }
}

#[test]
fn a_follower_or_leader_that_restarts_at_new_addresses_is_reachable_there() {
    let mut cluster = Cluster::form(3);
    for name in [cluster.followers().remove(0), cluster.leader()] {
        cluster.server(&name).stop();
        // Wait for a leader among the remaining servers. That leader knows only the stopped server's old address.
        cluster.leader();

        let server = cluster.server(&name);
        server.raft = free_address();
        server.grpc = free_address();
        server.http = free_address();
        let raft = server.raft.to_string();
        let grpc = server.grpc.to_string();
        server.start(Start::Again);
        server.wait_until_ready();

        for observer in &cluster.servers {
            wait::until(&format!("{} to record the new address of {name}", observer.name), || {
                let members = observer.client().with_token(&cluster.token).read("/v1/carrack/members?stale")?;
                let members = members.as_array().ok_or("the response is not a list of members")?;
                let member = members.iter().find(|member| member["NodeName"] == name.as_str());
                let member = member.ok_or_else(|| format!("{name} is not a member"))?;
                let is_updated = member["RaftAddress"] == raft.as_str() && member["GrpcAddress"] == grpc.as_str();
                wait::holds(is_updated, || member.to_string())
            });
        }

        let issued = sign(&cluster, 0, &cluster.token);
        assert_eq!(issued.status, 200, "{}", issued.body);
        cluster.issuance_logs();
    }
}

fn start_all(cluster: &mut Cluster) {
    for server in &mut cluster.servers {
        server.start(Start::Again);
    }
    for server in &mut cluster.servers {
        server.wait_until_ready();
    }
    cluster.wait_until_caught_up();
}

/// Creates a policy and a token for only the service `web`, and returns the token's secret.
fn create_policy_and_token(cluster: &Cluster) -> String {
    let client = cluster.client();
    put(&client, "/v1/acl/policy", &json!({ "Name": "web", "Rules": "service \"web\" { policy = \"write\" }" }));
    let token = tokens::create(&client, &json!({ "Description": "of web", "Policies": [{ "Name": "web" }] }));

    cluster.wait_until_caught_up();
    tokens::secret(&token).to_owned()
}

/// Returns each server's tokens, policies, roots, IDs and issuers.
fn visible_state(cluster: &Cluster) -> Vec<Vec<Value>> {
    let paths = ["/v1/acl/tokens?stale", "/v1/acl/policies?stale", "/v1/connect/ca/roots?stale"];
    let state_of = |position: usize| {
        let server = &cluster.servers[position];
        let client = server.client().with_token(&cluster.token);
        let read = |path: &&str| wait::until(path, || client.read(path));
        let status = wait::until("a status", || server.status(&cluster.token));
        let ids = json!([status["ClusterId"], status["NodeId"], status["TrustDomain"], status["Ca"]["Issuers"]]);
        paths.iter().map(read).chain([ids]).collect()
    };

    (0..cluster.servers.len()).map(state_of).collect()
}

fn expect_all_recorded(logs: &[IssuanceLog], received: &[Received]) {
    for log in logs {
        log.check_chain();
        let recorded = log.by_serial();
        for certificate in received {
            let found = recorded.get(certificate.serial.as_str());
            assert_eq!(found, Some(&certificate.digest.as_str()), "{}", certificate.serial);
        }
    }
}

fn sign(cluster: &Cluster, position: usize, secret: &str) -> HttpResponse {
    let body = json!({ "Csr": csr(cluster, "web") });
    let client = cluster.servers[position].client().with_token(secret);
    client.send("PUT", "/v1/carrack/sign", Some(&body)).expect("the server did not respond")
}

/// Asserts that a restarted server issues a certificate on the first request, without waiting for a new issuer.
fn expect_issued(cluster: &Cluster, position: usize, secret: &str) {
    let issued = sign(cluster, position, secret);
    assert_eq!(issued.status, 200, "{}: {}", cluster.servers[position].name, issued.body);
}

//! Two datacenters over a slow WAN link that can be cut. A secondary joins, survives an outage and catches up. No
//! private key crosses the link in plaintext.

use std::{fs, path::Path, time::Duration};

use carrack_authority::{federation::Table, time::Timestamp};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    tls::{
        identity::ServerCredential,
        workload::{Workload, run_mtls_handshake},
    },
};
use carrack_tests::{
    cluster::Cluster,
    command::CommandResult,
    http::{HttpResponse, runtime},
    leaf::LeafFiles,
    server::{Server, Start},
    status::wait_for_problem,
    tokens, wait,
    wan::Wan,
};
use serde_json::{Value, json};

/// One-way WAN latency, typical for datacenters on one continent.
const DELAY: Duration = Duration::from_millis(15);
/// Minimum length of a key fragment to search for. A shorter one could appear in the traffic by chance.
const KEY_PART_BYTES: usize = 16;

/// Creates a workload in this datacenter, with a leaf from `carrack leaf get`.
fn service(cluster: &Cluster, name: &str, directory: &Path) -> Workload {
    let created = LeafFiles::generate(cluster, name, directory);
    let text = |file: &str| fs::read_to_string(file).expect("failed to read a file that `leaf get` wrote");

    let key = AwsLcKeyFactory.import(&text(&created.key)).expect("failed to parse the private key");
    let credential = ServerCredential { key, chain_pem: text(&created.leaf) };
    let trust_domain = trust_domain(cluster).parse().expect("failed to parse the trust domain");
    Workload::new(credential, &text(&created.roots), trust_domain).expect("failed to parse the roots")
}

fn trust_domain(cluster: &Cluster) -> String {
    let status = wait::until("a status", || cluster.any().status(&cluster.token));
    status["TrustDomain"].as_str().expect("the status has no trust domain").to_owned()
}

/// Asserts that an mTLS handshake succeeds in both directions, and that each side sees its peer's datacenter.
#[track_caller]
fn assert_mutual_handshakes(one: &Workload, other: &Workload, datacenters: [&str; 2]) {
    #[expect(clippy::disallowed_methods, reason = "real certificates are valid in real time")]
    let now =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("the system clock is before 1970");
    let now = Timestamp::EPOCH.plus(now);

    for (server, client, [of_server, of_client]) in
        [(one, other, datacenters), (other, one, [datacenters[1], datacenters[0]])]
    {
        let (seen_by_server, seen_by_client) =
            runtime().block_on(run_mtls_handshake(server, client, now)).expect("the mTLS handshake failed");
        assert_eq!(seen_by_server.id.datacenter().expect("the peer's SPIFFE ID has no datacenter").as_str(), of_client);
        assert_eq!(seen_by_client.id.datacenter().expect("the peer's SPIFFE ID has no datacenter").as_str(), of_server);
    }
}

fn federation(server: &Server, token: &str) -> Result<Value, String> {
    server.client().with_token(token).read("/v1/carrack/federation?stale")
}

/// Counts the full resyncs of a table that the cluster's servers have logged.
fn count_full_resyncs(cluster: &Cluster) -> usize {
    cluster.servers.iter().map(|server| server.log().matches("starting a full resync").count()).sum()
}

fn create_token(server: &Server, token: &str, body: &Value) -> HttpResponse {
    let response = server.client().with_token(token).send("PUT", "/v1/acl/token", Some(body));
    response.expect("the HTTP request failed")
}

fn accepts_token(server: &Server, secret: &str) -> Result<bool, String> {
    let response = server.client().with_token(secret).send("GET", "/v1/acl/token/self?stale", None)?;
    match response.status {
        200 => Ok(true),
        403 => Ok(false),
        status => Err(format!("{status} {}", response.body)),
    }
}

#[test]
fn a_secondary_survives_an_outage_of_the_primary_and_catches_up() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let wan = Wan::new(DELAY);
    let mut primary = Cluster::builder(3).wan(&wan).form();
    let mut secondary = Cluster::builder(3).secondary("dc2", &primary).form();
    secondary.wait_until_replicating();
    assert_eq!(trust_domain(&primary), trust_domain(&secondary));

    let web = service(&primary, "web", directory.path());
    let api = service(&secondary, "api", directory.path());
    assert_mutual_handshakes(&web, &api, ["dc1", "dc2"]);

    let doomed = tokens::create(&primary.client(), &json!({"Description": "doomed"}));
    let secret = tokens::secret(&doomed).to_owned();
    secondary.wait_until_known(&secret);

    // Start the outage: cut the WAN, pause the primary's servers, and restart every server of the secondary.
    wan.cut();
    primary.servers.iter_mut().for_each(Server::pause);
    let resyncs = count_full_resyncs(&secondary);
    for server in &mut secondary.servers {
        server.kill();
    }
    for server in &mut secondary.servers {
        server.start(Start::Again);
    }
    for server in &mut secondary.servers {
        server.wait_until_ready();
    }

    let during = service(&secondary, "during", directory.path());
    assert_mutual_handshakes(&web, &during, ["dc1", "dc2"]);
    let status = secondary.carrack(&["status"]).expect_output();
    assert!(status.contains("can issue without the primary dc1 for 364 d"), "{status}");
    assert!(status.contains("global tokens while the primary is unreachable: unlimited"), "{status}");

    wait::until("a follower to report the secondary's leader", || {
        let leader = secondary.leader();
        let followers = secondary.followers();
        let follower = secondary.servers.iter().find(|server| server.name == followers[0]).ok_or("no such server")?;
        let named = federation(follower, &secondary.token)?["Secondary"]["Leader"].clone();
        wait::holds(named == leader.as_str(), || format!("{named}, not {leader}"))
    });

    let local = create_token(secondary.any(), &secondary.token, &json!({"Local": true}));
    assert_eq!(local.status, 200, "{}", local.body);
    let local_secret = local.json()["SecretID"].as_str().expect("the token has no SecretID").to_owned();
    let global_request = json!({"Description": "by a local token", "Local": false});
    let refused = create_token(secondary.any(), &local_secret, &global_request);
    assert_eq!(refused.status, 403, "expected 403 for a local token in a request for the primary: {}", refused.body);
    let global = create_token(secondary.any(), &secondary.token, &json!({}));
    assert_eq!(global.status, 503, "{}", global.body);
    assert!(global.body.contains("`dc1` cannot be reached"), "{}", global.body);

    // The primary resumes while the WAN is still cut.
    primary.servers.iter_mut().for_each(Server::resume);
    let accessor = doomed["AccessorID"].as_str().expect("the token has no AccessorID");
    primary.wait_until_all_issue();
    // Pausing the primary's servers causes a leader election. A new certificate shows that it commits writes again.
    primary.time_until_issuing("resumed");

    let client = primary.client();
    let deleted = wait::until("the deletion", || client.send("DELETE", &format!("/v1/acl/token/{accessor}"), None));
    assert_eq!(deleted.status, 200, "{}", deleted.body);
    let created = tokens::create(&primary.client(), &json!({"Description": "made meanwhile"}));

    for server in &secondary.servers {
        assert_eq!(
            accepts_token(server, &secret),
            Ok(true),
            "expected {} to accept the token, because the WAN is cut and the deletion cannot replicate",
            server.name
        );
    }

    wan.heal();
    secondary.wait_until_replicating();
    secondary.wait_until_known(tokens::secret(&created));
    for server in &secondary.servers {
        wait::until("the token deletion to replicate", || {
            accepts_token(server, &secret)
                .and_then(|is_known| wait::holds(!is_known, || "the token is still valid".into()))
        });
    }
    assert_eq!(count_full_resyncs(&secondary), resyncs, "expected replication to resume without a full resync");

    let after = service(&primary, "after", directory.path());
    assert_mutual_handshakes(&after, &during, ["dc1", "dc2"]);
    assert_no_plaintext_key_on_wan(&wan, &[&primary, &secondary]);
}

/// Asserts that no private key appears in the captured WAN traffic. The WAN uses TLS, so this detects only keys that
/// bypass the encryption.
#[track_caller]
fn assert_no_plaintext_key_on_wan(wan: &Wan, clusters: &[&Cluster]) {
    let traffic = wan.recorded_traffic();
    assert!(traffic.len() > 10_000, "only {} bytes of WAN traffic were captured", traffic.len());

    let mut keys = 0;
    for server in clusters.iter().flat_map(|cluster| &cluster.servers) {
        for file in fs::read_dir(server.data_directory().join("keys")).expect("failed to list the key directory") {
            let path = file.expect("failed to read a directory entry").path();
            let text = fs::read_to_string(&path).expect("failed to read a key file");
            if !text.contains("PRIVATE KEY") {
                continue;
            }
            keys += 1;
            for line in text.lines().filter(|line| !line.starts_with('-') && line.len() >= KEY_PART_BYTES) {
                let is_leaked = traffic.windows(line.len()).any(|window| window == line.as_bytes());
                assert!(!is_leaked, "part of {} crossed the WAN in plaintext", path.display());
            }
        }
    }

    assert!(keys >= 12, "expected a server key and an issuer key on each of 6 servers, found {keys} keys");
}

#[test]
fn an_issuer_is_signed_although_the_primarys_leader_is_killed_meanwhile() {
    let wan = Wan::new(DELAY);
    let mut primary = Cluster::builder(3).wan(&wan).form();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    for name in ["b", "c"] {
        let leader = primary.leader();
        secondary.start_joining(name);
        primary.server(&leader).kill();

        let client = secondary.servers[0].client().with_token(&secondary.token);
        let read = client.send("GET", "/v1/acl/policies?dc=dc1&stale", None).expect("the HTTP request failed");
        assert_eq!(read.status, 200, "expected the forwarded read to fail over to another server: {}", read.body);

        secondary.wait_until_voting(name);
        secondary.wait_until_all_issue();

        primary.server(&leader).start(Start::Again);
        primary.server(&leader).wait_until_ready();
        // The next reads use `?stale`, and a restarted server can be ready before it has caught up with the Raft log.
        primary.wait_until_caught_up();
    }

    let federation = wait::until("the datacenters", || federation(primary.any(), &primary.token));
    let dc2 = &federation["Datacenters"][0];
    assert_eq!(
        (&dc2["Name"], dc2["Issuers"].as_u64()),
        (&json!("dc2"), Some(3)),
        "expected one issuer per server in dc2: {dc2}"
    );
}

#[track_caller]
fn assert_refused(result: &CommandResult, reason: &str) {
    assert_eq!(result.code, Some(1), "{}", result.errors);
    assert!(result.errors.contains(reason), "{}", result.errors);
}

#[test]
fn an_invalid_join_is_refused_with_a_reason_and_leaves_no_identity() {
    let wan = Wan::new(Duration::ZERO);
    let primary = Cluster::builder(1).wan(&wan).form();
    let used = primary.federation_token("dc2");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");

    let mut second = Server::new("x", directory.path());
    second.flags = ["--datacenter", "dc2", "--without-recovery"].map(str::to_owned).into();
    second.start(Start::BootstrapSecondary(&used));
    second.wait_until_ready();
    wait::until("dc2 to be admitted", || {
        let federation = federation(primary.any(), &primary.token)?;
        let known = federation["Datacenters"].as_array().map_or(0, Vec::len);
        wait::holds(known == 1, || federation.to_string())
    });
    wait::until("dc2 to know the token", || {
        accepts_token(&second, &primary.token)
            .and_then(|is_known| wait::holds(is_known, || "the token is unknown".into()))
    });

    let of_secondary = second.carrack(&primary.token, &["federation", "token", "--datacenter", "dc4"]);
    assert_refused(&of_secondary, "can be changed only in the primary datacenter `dc1`");
    for taken in ["dc1", "dc2"] {
        let refused = primary.carrack(&["federation", "token", "--datacenter", taken]);
        assert_refused(&refused, &format!("a datacenter named `{taken}` already exists"));
        assert_refused(&refused, "next: choose another name");
    }

    let promoted = primary.carrack(&["federation", "promote"]);
    assert_refused(&promoted, "already the primary; run the command against");
    assert!(!promoted.errors.contains("invalid input"), "{}", promoted.errors);

    let with_path = second.carrack("/missing/secret-file", &["federation", "list"]);
    assert_refused(&with_path, "put `@` before the path");
    assert!(!with_path.errors.contains("secret-file"), "{}", with_path.errors);

    let fresh = primary.federation_token("dc3");
    let cases = [
        (&used, "dc2", "", "it was already used by another cluster"),
        (&fresh, "dc4", "", "the federation token is for datacenter `dc3`, but this datacenter is `dc4`"),
        (&fresh, "dc3", "evil.example", "but the configuration sets `evil.example`"),
    ];
    for (number, (token, datacenter, trust_domain, reason)) in cases.into_iter().enumerate() {
        let mut server = Server::new(&format!("y{number}"), directory.path());
        server.flags = ["--datacenter", datacenter, "--without-recovery"].map(str::to_owned).into();
        if !trust_domain.is_empty() {
            server.flags.extend(["--trust-domain".into(), trust_domain.into()]);
        }
        server.start(Start::BootstrapSecondary(token));
        assert_eq!(server.wait_for_exit().code(), Some(1), "{}", server.log_tail());
        assert!(server.log().contains(reason), "{}", server.log_tail());
        assert!(!server.data_directory().join("identity.toml").exists(), "the failed join left identity.toml");
    }

    // The failed join attempts did not consume the valid token.
    let mut third = Server::new("z", directory.path());
    third.flags = ["--datacenter", "dc3", "--without-recovery"].map(str::to_owned).into();
    third.start(Start::BootstrapSecondary(&fresh));
    third.wait_until_ready();
    wait::until("the management token to replicate", || federation(&third, &primary.token));

    primary.carrack(&["federation", "remove", "dc3"]).expect_output();
    wait::until("the primary to reject dc3", || {
        let federation = federation(&third, &primary.token)?;
        let error = federation["Secondary"]["Streams"][0]["Trouble"].as_str().unwrap_or_default().to_owned();
        wait::holds(!error.is_empty(), || federation.to_string())
    });
}

/// CVE-2020-13170 (Consul): a local token was accepted in another datacenter.
#[test]
fn any_server_forwards_reads_and_writes_to_other_datacenters() {
    let wan = Wan::new(DELAY);
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    secondary.wait_until_replicating();

    let dc1_client = primary.any().client();
    let dc2_client = secondary.any().client();
    let local = tokens::create(&secondary.client(), &json!({"Local": true}));
    let local = tokens::secret(&local);
    let send = |client: &carrack_tests::http::Http, token: &str, method: &str, path: &str| {
        client.with_token(token).send(method, path, None).expect("the HTTP request failed")
    };

    let own = send(&dc1_client, local, "GET", "/v1/acl/token/self?dc=dc2");
    assert_eq!(
        (own.status, own.json()["Local"] == true),
        (200, true),
        "expected dc2 to accept its own local token: {}",
        own.body
    );
    let unknown = send(&dc1_client, local, "GET", "/v1/acl/token/self");
    assert_eq!((unknown.status, unknown.body.as_str()), (403, "ACL not found"));

    let status = send(&dc2_client, &primary.token, "GET", "/v1/carrack/status?dc=dc1");
    assert_eq!(status.json()["Datacenter"], "dc1");
    let index = send(&dc2_client, &primary.token, "GET", "/v1/acl/policies?dc=dc1");
    let direct_index = send(&dc1_client, &primary.token, "GET", "/v1/acl/policies");
    assert_eq!(index.header("x-consul-index"), direct_index.header("x-consul-index"), "expected dc1's index");

    // Consul's replication status endpoint. Replication is disabled in the primary.
    let [of_secondary, of_primary] =
        [&dc2_client, &dc1_client].map(|client| client.read("/v1/acl/replication").expect("the HTTP request failed"));
    assert_eq!((&of_secondary["Enabled"], &of_secondary["SourceDatacenter"]), (&json!(true), &json!("dc1")));
    assert!(
        of_secondary["ReplicatedTokenIndex"].as_u64() > Some(0) && of_primary["Enabled"] == json!(false),
        "{of_secondary} {of_primary}"
    );

    let unknown_datacenter = send(&dc1_client, &primary.token, "GET", "/v1/acl/tokens?dc=dc9");
    assert_eq!(unknown_datacenter.status, 500);
    assert_eq!(unknown_datacenter.header("x-carrack-error-code"), Some("no_path_to_datacenter"));
    assert!(
        unknown_datacenter.body.contains("`dc9`") && unknown_datacenter.body.contains("dc1, dc2"),
        "{}",
        unknown_datacenter.body
    );

    let policy = json!({"Name": "readers", "Rules": "operator = \"read\""});
    let created = dc2_client
        .with_token(&primary.token)
        .send("PUT", "/v1/acl/policy", Some(&policy))
        .expect("the HTTP request failed");
    assert_eq!(created.status, 200, "{}", created.body);
    let read = send(&dc2_client, &primary.token, "GET", "/v1/acl/policy/name/readers");
    assert_eq!(read.status, 200, "expected the secondary to serve the write that it forwarded: {}", read.body);
    let index = send(&dc2_client, &primary.token, "GET", "/v1/acl/policies?dc=dc1");
    let direct_index = send(&dc1_client, &primary.token, "GET", "/v1/acl/policies");
    assert_eq!(index.header("x-consul-index"), direct_index.header("x-consul-index"), "expected dc1's new index");

    let unknown = "/v1/acl/token/00000000-0000-4000-8000-000000000009";
    for (path, token) in [(unknown, &*primary.token), ("/v1/acl/token/x", &*primary.token), ("/v1/acl/tokens", "")] {
        let direct = send(&dc1_client, token, "GET", path);
        let forwarded = send(&dc2_client, token, "GET", &format!("{path}?dc=dc1"));
        let error_of =
            |response: &HttpResponse| (response.status, response.header("x-carrack-error-code").map(str::to_owned));
        assert_eq!((error_of(&direct), &direct.body), (error_of(&forwarded), &forwarded.body), "{path}");
    }

    let token = json!({"Policies": [{"Name": "readers"}]});
    let created = tokens::create(&secondary.client(), &token);
    let secret = tokens::secret(&created);
    assert_eq!(accepts_token(secondary.any(), secret), Ok(true));
    assert_eq!(accepts_token(primary.any(), secret), Ok(true));

    let accessor = created["AccessorID"].as_str().expect("the token has no AccessorID");
    let deleted = send(&dc2_client, &primary.token, "DELETE", &format!("/v1/acl/token/{accessor}"));
    assert_eq!(deleted.status, 200, "{}", deleted.body);
    assert_eq!(
        accepts_token(secondary.any(), secret),
        Ok(false),
        "the secondary still accepts a token that it deleted"
    );
}

#[test]
fn a_stopping_primary_does_not_wait_for_replication_streams() {
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    secondary.wait_until_replicating();

    let server = &mut primary.servers[0];
    assert_eq!(server.stop().code(), Some(0), "{}", server.log_tail());
    assert!(!server.log().contains("did not stop within"), "{}", server.log_tail());

    wait::until("the secondary to report the unreachable primary", || {
        let federation = federation(secondary.any(), &secondary.token)?;
        let error = federation["Secondary"]["Streams"][0]["Trouble"].as_str().unwrap_or_default().to_owned();
        wait::holds(error.contains("`dc1` cannot be reached"), || federation.to_string())
    });
}

/// Requests another datacenter's status through `server`.
fn request_remote_status(server: &Server, token: &str, datacenter: &str) -> HttpResponse {
    let path = format!("/v1/carrack/status?dc={datacenter}");
    server.client().with_token(token).send("GET", &path, None).expect("the HTTP request failed")
}

#[test]
fn other_datacenters_refuse_a_removed_server_with_an_unexpired_certificate() {
    let wan = Wan::new(DELAY);
    let primary = Cluster::builder(3).wan(&wan).form();
    let secondary = Cluster::builder(3).secondary("dc2", &primary).form();
    secondary.wait_until_replicating();

    for (cluster, other, other_datacenter) in [(&primary, &secondary, "dc2"), (&secondary, &primary, "dc1")] {
        let [removed, remaining] = [0, 1].map(|position| cluster.followers()[position].clone());
        let [removed, remaining] = [removed, remaining].map(|name| {
            cluster.servers.iter().find(|server| server.name == name).expect("the named server is not in the cluster")
        });
        assert_eq!(
            request_remote_status(removed, &cluster.token, other_datacenter).status,
            200,
            "a request from a current member was refused"
        );

        remaining.carrack(&cluster.token, &["members", "remove", &removed.name]).expect_output();
        wait::until("the removed server to be refused", || {
            let response = request_remote_status(removed, &cluster.token, other_datacenter);
            wait::holds(response.status == 503, || format!("{}: {}", response.status, response.body))?;
            // The other datacenter closed the removed server's connection, and logs the reason when that server
            // reconnects.
            let is_logged = other.servers.iter().any(|server| server.log().contains("was removed from its datacenter"));
            wait::holds(is_logged, || format!("no server logged the reason: {}", response.body))
        });

        assert_eq!(
            request_remote_status(remaining, &cluster.token, other_datacenter).status,
            200,
            "a request from a remaining member was refused"
        );
    }
}

#[test]
fn a_local_token_takes_precedence_over_a_global_one_with_its_accessor() {
    let wan = Wan::new(DELAY);
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let accessor = "6a1253d2-1785-24fd-91c2-f8e78c745511";
    let local = json!({"AccessorID": accessor, "Local": true});
    let local = tokens::create(&secondary.client(), &local);
    let local = tokens::secret(&local);
    let global = tokens::create(&primary.client(), &json!({"AccessorID": accessor}));
    let global = tokens::secret(&global);

    wait_for_problem(&secondary, "token_shadowed", accessor);
    assert_eq!(accepts_token(secondary.any(), local), Ok(true));
    assert_eq!((accepts_token(secondary.any(), global), accepts_token(primary.any(), global)), (Ok(false), Ok(true)));

    let client = secondary.client();
    let deleted = client.send("DELETE", &format!("/v1/acl/token/{accessor}"), None).expect("the HTTP request failed");
    assert_eq!(deleted.status, 200, "{}", deleted.body);
    assert_eq!((accepts_token(secondary.any(), local), accepts_token(secondary.any(), global)), (Ok(false), Ok(true)));
    let status = secondary.any().status(&secondary.token).expect("failed to read the server's status");
    assert!(!status["Problems"].to_string().contains(accessor), "{}", status["Problems"]);
}

#[test]
fn an_unreachable_primary_is_reported_as_one_problem_that_lists_the_tables() {
    let wan = Wan::new(DELAY);
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    secondary.wait_until_replicating();

    wan.cut();
    let tables = Table::ALL.map(|table| format!("`{table}`")).join(", ");
    let expected = &format!(
        "replication from the primary is failing for these tables: {tables}: datacenter `dc1` cannot be reached"
    );
    wait::until("exactly one replication problem", || {
        let status = secondary.any().status(&secondary.token)?;
        let problems = status["Problems"].as_array().ok_or("the status has no list of problems")?;
        let matching =
            problems.iter().filter_map(Value::as_str).filter(|text| text.contains("replication from the primary"));
        let matching: Vec<&str> = matching.collect();
        wait::holds(matches!(matching[..], [one] if one.starts_with(expected.as_str())), || format!("{problems:?}"))
    });
}

#[test]
fn the_ca_configurations_modify_index_is_checked_against_the_primary() {
    let wan = Wan::new(DELAY);
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    secondary.wait_until_replicating();

    let path = "/v1/connect/ca/configuration";
    let client = secondary.client();
    let put = |path: &str, index: &Value, leaf_ttl: &str| {
        let body = json!({"Provider": "consul", "Config": {"LeafCertTTL": leaf_ttl}, "ModifyIndex": index});
        client.send("PUT", path, Some(&body)).expect("the HTTP request failed")
    };
    let leaf_ttl =
        |path: &str| client.read(path).expect("failed to read the CA configuration")["Config"]["LeafCertTTL"].clone();

    let local_config = client.read(path).expect("failed to read the CA configuration");
    let refused = put(path, &local_config["ModifyIndex"], "48h");
    assert_eq!(refused.status, 400, "{}", refused.body);
    assert!(refused.body.contains("with `?dc=dc1`, or omit ModifyIndex"), "{}", refused.body);
    assert_eq!(leaf_ttl(path), "72h");

    let primary_path = format!("{path}?dc=dc1");
    let read = client.read(&primary_path).expect("failed to read the primary's CA configuration");
    let written = put(&primary_path, &read["ModifyIndex"], "48h");
    assert_eq!(written.status, 200, "{}", written.body);
    assert_eq!(leaf_ttl(path), "48h", "expected the secondary to serve the write that it forwarded");

    let stale = put(&primary_path, &read["ModifyIndex"], "24h");
    assert_eq!(stale.status, 409, "{}", stale.body);
    assert_eq!(put(path, &json!(0), "36h").status, 200, "expected a write with index 0 to be unconditional");
    assert_eq!(leaf_ttl(path), "36h");
}

//! Compatibility with Consul's HTTP API on three real servers: response formats, headers, blocking queries, consistency
//! modes, and the routes that work without a quorum.

use carrack_authority::x509::{CertificateFacts, pem};
use carrack_tests::{
    cluster::Cluster,
    http::{Http, HttpResponse},
    tokens, wait,
};
use serde_json::{Value, json};

#[test]
fn every_server_serves_consuls_routes_in_consuls_format() {
    let mut cluster = Cluster::form(3);
    every_server_returns_the_same_roots(&cluster);
    every_server_reports_the_same_leader_and_peers(&cluster);
    a_leaf_includes_its_key_and_is_cached(&cluster);
    the_ca_configuration_round_trips(&cluster);
    queries_block_until_something_changes(&cluster);
    query_parameters_behave_as_in_consul(&cluster);
    stale_reads_and_monitoring_work_without_a_quorum(&mut cluster);
}

fn management_client(cluster: &Cluster, position: usize) -> Http {
    cluster.servers[position].client().with_token(&cluster.token)
}

fn get(client: &Http, path: &str, status: u16) -> HttpResponse {
    let response = client.send("GET", path, None).unwrap_or_else(|error| panic!("{path}: {error}"));
    assert_eq!(response.status, status, "{path}: {}", response.body);
    response
}

fn index(response: &HttpResponse) -> u64 {
    response
        .header("x-consul-index")
        .and_then(|index| index.parse().ok())
        .expect("the response has no valid X-Consul-Index header")
}

fn every_server_returns_the_same_roots(cluster: &Cluster) {
    let mut seen = Vec::new();
    for server in &cluster.servers {
        let client = server.client();
        let response = get(&client, "/v1/connect/ca/roots", 200);
        for (name, value) in [
            ("content-type", "application/json"),
            ("x-consul-knownleader", "true"),
            ("x-consul-lastcontact", "0"),
            ("x-consul-effective-consistency", "leader"),
            ("x-consul-default-acl-policy", "deny"),
        ] {
            assert_eq!(response.header(name), Some(value), "wrong {name} header in {}", server.name);
        }

        let roots = response.json();
        let bundle = get(&client, "/v1/connect/ca/roots?pem=true", 200);
        assert_eq!(bundle.header("content-type"), Some("application/pem-certificate-chain"));
        // The PEM bundle must end with a newline. Consul's did not, which broke concatenated files.
        assert!(bundle.body.starts_with("-----BEGIN CERTIFICATE-----\n"), "{}", bundle.body);
        assert!(bundle.body.ends_with("\n-----END CERTIFICATE-----\n"), "{}", bundle.body);
        assert_eq!(bundle.body, roots["Roots"][0]["RootCert"].as_str().expect("the root has no RootCert"));
        assert_eq!(get(&client, "/v1/connect/ca/roots?pem=0", 200).json(), roots);

        let agent_response = get(&client, "/v1/agent/connect/ca/roots", 200);
        assert_eq!((agent_response.json(), agent_response.header("x-cache")), (roots.clone(), Some("HIT")));
        assert!(agent_response.header("age").is_some());
        seen.push((index(&response), roots));
    }

    seen.dedup();
    assert_eq!(seen.len(), 1, "the servers returned different roots or indexes: {seen:?}");
    let root = &seen[0].1["Roots"][0];
    assert_eq!(root["ID"], seen[0].1["ActiveRootID"]);
    assert_eq!((&root["PrivateKeyType"], &root["PrivateKeyBits"]), (&json!("ec"), &json!(256)));
}

fn every_server_reports_the_same_leader_and_peers(cluster: &Cluster) {
    let leader = cluster.leader();
    let leading =
        cluster.servers.iter().find(|server| server.name == leader).expect("the leader is not in the cluster");
    let mut expected: Vec<String> = cluster.servers.iter().map(|server| server.raft.to_string()).collect();
    expected.sort();

    for (position, server) in cluster.servers.iter().enumerate() {
        let client = server.client();
        assert_eq!(get(&client, "/v1/status/leader", 200).json(), json!(leading.raft.to_string()));
        let peers: Vec<String> = serde_json::from_value(get(&client, "/v1/status/peers", 200).json())
            .expect("the peers are not a list of addresses");
        let mut peers = peers;
        peers.sort();
        assert_eq!(peers, expected);

        let raft = get(&management_client(cluster, position), "/v1/operator/raft/configuration", 200).json();
        let members = raft["Servers"].as_array().expect("the Raft configuration has no Servers list");
        assert!(raft["Index"].as_u64().is_some_and(|index| index > 0), "{raft}");
        assert_eq!(members.len(), 3, "{raft}");
        for member in members {
            assert_eq!((&member["Voter"], &member["ProtocolVersion"]), (&json!(true), &json!("3")));
            assert_eq!(member["Leader"], json!(member["Node"] == *leader), "{member}");
        }

        let own = get(&management_client(cluster, position), "/v1/agent/self", 200).json();
        assert_eq!((&own["Config"]["Datacenter"], &own["Config"]["NodeName"]), (&json!("dc1"), &json!(server.name)));
    }
}

fn a_leaf_includes_its_key_and_is_cached(cluster: &Cluster) {
    let client = management_client(cluster, 1);
    let path = "/v1/agent/connect/ca/leaf/web";
    let response = get(&client, path, 200);
    assert_eq!((response.header("x-cache"), response.header("cache-control")), (Some("MISS"), Some("no-store")));

    let leaf = response.json();
    let fields: Vec<&str> =
        leaf.as_object().expect("the leaf is not a JSON object").keys().map(String::as_str).collect();
    let expected = [
        "CertPEM",
        "CreateIndex",
        "ModifyIndex",
        "PrivateKeyPEM",
        "SerialNumber",
        "Service",
        "ServiceURI",
        "ValidAfter",
        "ValidBefore",
    ];
    assert_eq!(fields, expected);
    assert_eq!(leaf["ModifyIndex"], json!(index(&response)));

    let certificates = pem::decode_certificates(leaf["CertPEM"].as_str().expect("the leaf has no CertPEM"))
        .expect("failed to decode the certificate chain");
    assert_eq!(certificates.len(), 2, "expected the leaf and its issuer, without the root");
    let facts = CertificateFacts::read(certificates[0].as_bytes()).expect("failed to parse the certificate");
    let key = rcgen::KeyPair::from_pem(leaf["PrivateKeyPEM"].as_str().expect("the leaf has no PrivateKeyPEM"))
        .expect("failed to parse the private key");
    assert_eq!(facts.public_key.spki.as_bytes(), rcgen::PublicKeyData::subject_public_key_info(&key));
    assert_eq!(leaf["SerialNumber"], json!(facts.serial.to_string()));
    assert!(leaf["ServiceURI"].as_str().is_some_and(|uri| uri.ends_with("/ns/default/dc/dc1/svc/web")), "{leaf}");

    let cached = get(&client, path, 200);
    assert_eq!((cached.json(), cached.header("x-cache")), (leaf.clone(), Some("HIT")));
    assert!(cached.header("age").is_some());

    let start = wait::now();
    let blocked = get(&client, &format!("{path}?index={}&wait=1s", index(&response)), 200);
    assert!(start.elapsed().as_secs() >= 1, "{:?}", start.elapsed());
    assert_eq!((blocked.json(), index(&blocked)), (leaf.clone(), index(&response)));
    let behind = get(&client, &format!("{path}?index={}&wait=15s", index(&response) - 1), 200);
    assert_eq!(behind.json(), leaf);

    // Each server caches its own leaves, whose keys it shares with no other server. A later leaf has a higher index.
    let other = get(&management_client(cluster, 2), path, 200);
    assert_ne!(other.json()["SerialNumber"], leaf["SerialNumber"]);
    assert!(index(&other) > index(&response));

    let created = tokens::create_for_service(&client, "web");
    let other_client = cluster.servers[1].client().with_token(tokens::secret(&created));
    assert_ne!(get(&other_client, path, 200).json()["SerialNumber"], leaf["SerialNumber"], "two tokens share a leaf");
}

fn the_ca_configuration_round_trips(cluster: &Cluster) {
    let path = "/v1/connect/ca/configuration";
    let put = |position: usize, body: &Value| {
        management_client(cluster, position).send("PUT", path, Some(body)).expect("the HTTP request failed")
    };

    let before = get(&management_client(cluster, 0), path, 200).json();
    assert_eq!(before["Provider"], "consul");
    for (key, value) in [
        ("LeafCertTTL", json!("72h")),
        ("IntermediateCertTTL", json!("8760h")),
        ("RootCertTTL", json!("87600h")),
        ("PrivateKeyType", json!("ec")),
        ("PrivateKeyBits", json!(256)),
        ("CSRMaxPerSecond", json!(0)),
        ("CSRMaxConcurrent", json!(0)),
    ] {
        assert_eq!(before["Config"][key], value, "{key}");
    }

    // Writing the configuration back unmodified, through any server, changes nothing.
    let same = put(1, &before);
    assert_eq!((same.status, &*same.body), (200, ""));
    assert_eq!(get(&management_client(cluster, 2), path, 200).json(), before);

    // Consul's CLI and Terraform send the configuration keys in snake case.
    let changed = json!({ "Provider": "consul", "Config": { "leaf_cert_ttl": "36h0m0s", "rotation_period": "" } });
    assert_eq!(put(2, &changed).status, 200);
    let after = get(&management_client(cluster, 0), path, 200);
    assert_eq!(after.json()["Config"], changed["Config"], "expected Config to be returned exactly as written");
    assert_eq!(after.json()["Effective"]["LeafCertTTL"], "36h");
    assert!(after.json()["ModifyIndex"].as_u64() > before["ModifyIndex"].as_u64());
    assert_eq!(json!(index(&after)), after.json()["ModifyIndex"]);

    let mut services = 0..;
    wait::until("a leaf with the new TTL", || {
        let service = services.next().unwrap_or_default();
        let leaf = management_client(cluster, 1).read(&format!("/v1/agent/connect/ca/leaf/life-{service}"))?;
        let certificates = pem::decode_certificates(leaf["CertPEM"].as_str().unwrap_or_default());
        let certificates = certificates.map_err(|error| error.to_string())?;
        let facts = CertificateFacts::read(certificates[0].as_bytes()).map_err(|error| error.to_string())?;
        let hours = facts.not_after.since(facts.not_before).as_secs().div_ceil(3600);
        wait::holds((36..=37).contains(&hours), || format!("{hours} h"))
    });

    let refusals = [
        (json!({ "Provider": "external", "Config": {} }), 501),
        (json!({ "Provider": "vault", "Config": {} }), 400),
        (json!({ "Provider": "consul", "Config": { "PrivateKey": "-----BEGIN", "RootCert": "-----BEGIN" } }), 400),
        (json!({ "Provider": "consul", "Config": { "RotationPeriod": "36h" } }), 400),
        (json!({ "Provider": "consul", "Config": { "PrivateKeyType": "ec", "PrivateKeyBits": 521 } }), 400),
        (json!({ "Provider": "consul", "Config": {}, "State": { "a": "b" } }), 400),
    ];
    for (body, status) in refusals {
        for position in 0..3 {
            let response = put(position, &body);
            assert_eq!(response.status, status, "{body}: {}", response.body);
        }
    }
    assert_eq!(
        get(&management_client(cluster, 0), path, 200).json(),
        after.json(),
        "a rejected write changed the configuration"
    );

    let stale = put(0, &before);
    assert_eq!(stale.status, 409, "expected a conflict for an outdated ModifyIndex: {}", stale.body);
    let mut restored = before.clone();
    restored["ModifyIndex"] = after.json()["ModifyIndex"].clone();
    assert_eq!(put(0, &restored).status, 200);
    assert_eq!(get(&management_client(cluster, 1), path, 200).json()["Config"], before["Config"]);
}

fn queries_block_until_something_changes(cluster: &Cluster) {
    let before = get(&management_client(cluster, 1), "/v1/acl/policies", 200);
    // The blocking query waits longer than the client's timeout, so the test fails if the server does not wake it.
    let path = format!("/v1/acl/policies?wait=10m&index={}", index(&before));
    let woken = std::thread::scope(|scope| {
        let clients: Vec<Http> = (0..3).map(|position| management_client(cluster, position)).collect();
        let waiting: Vec<_> = clients
            .into_iter()
            .map(|client| {
                let path = &path;
                scope.spawn(move || get(&client, path, 200))
            })
            .collect();

        let body = json!({ "Name": "wakes", "Rules": "" });
        let created =
            management_client(cluster, 2).send("PUT", "/v1/acl/policy", Some(&body)).expect("the HTTP request failed");
        assert_eq!(created.status, 200, "{}", created.body);
        waiting.into_iter().map(|query| query.join().expect("the blocking query's thread panicked")).collect::<Vec<_>>()
    });

    for response in woken {
        assert!(index(&response) > index(&before));
        let names = response.json();
        let names: Vec<&str> = names.as_array().into_iter().flatten().filter_map(|row| row["Name"].as_str()).collect();
        assert!(names.contains(&"wakes"), "{names:?}");
    }

    // A blocking query for an index that is never reached times out and returns the current index.
    let future = get(&management_client(cluster, 0), "/v1/acl/policies?wait=1s&index=18446744073709551615", 200);
    assert!(index(&future) > index(&before) && index(&future) < 1_000_000);
}

fn query_parameters_behave_as_in_consul(cluster: &Cluster) {
    for position in 0..3 {
        let client = management_client(cluster, position);
        for (query, mode) in [("stale", "stale"), ("consistent", "consistent"), ("", "leader"), ("dc=dc1", "leader")] {
            let response = get(&client, &format!("/v1/connect/ca/roots?{query}"), 200);
            assert_eq!(response.header("x-consul-effective-consistency"), Some(mode), "{query}");
            assert_eq!(response.header("x-consul-knownleader"), Some("true"), "{query}");
            assert!(response.header("x-consul-lastcontact").is_some_and(|age| age.parse::<u64>().is_ok()), "{query}");
        }

        let refused = get(&client, "/v1/connect/ca/roots?stale&consistent", 400);
        assert!(refused.body.starts_with("Cannot specify ?stale with ?consistent"), "{}", refused.body);
        let pretty = get(&client, "/v1/connect/ca/roots?pretty", 200);
        assert!(pretty.body.starts_with("{\n    \""), "{}", pretty.body);
        get(&client, "/v1/connect/ca/roots?dc=elsewhere", 500);
    }

    let client = cluster.servers[0].client();
    get(&client, &format!("/v1/acl/tokens?token={}", cluster.token), 200);
    get(&client, "/v1/acl/tokens?token=", 403);
}

/// Monitoring must work without a quorum, because operators need it most during an outage.
fn stale_reads_and_monitoring_work_without_a_quorum(cluster: &mut Cluster) {
    let cached = get(&management_client(cluster, 0), "/v1/agent/connect/ca/leaf/kept", 200).json();
    for position in [1, 2] {
        cluster.servers[position].kill();
    }
    let client = management_client(cluster, 0);
    wait::until("the server to report no leader", || {
        let status = client.read("/v1/carrack/status")?;
        wait::holds(status["Leader"].is_null(), || status["Leader"].to_string())
    });

    std::thread::scope(|scope| {
        // These requests block while they wait for a leader, so run them concurrently with the other checks.
        let read = scope.spawn(|| get(&client, "/v1/connect/ca/roots", 503));
        let unrecorded = scope.spawn(|| get(&client, "/v1/agent/connect/ca/leaf/new", 503));
        let command = cluster.servers[0].command(&cluster.token, &["acl", "token", "list"]);
        let listed = scope.spawn(|| command.run());

        let stale = get(&client, "/v1/connect/ca/roots?stale", 200);
        assert_eq!(stale.header("x-consul-knownleader"), Some("false"));
        assert_eq!(stale.header("x-consul-effective-consistency"), Some("stale"));
        assert_eq!(get(&client, "/v1/agent/connect/ca/roots", 200).json(), stale.json());
        assert_eq!(get(&client, "/v1/status/leader", 200).json(), json!(""));
        get(&client, "/livez", 200);
        get(&client, "/metrics", 200);
        assert!(get(&client, "/readyz", 503).body.contains("no leader is known"));
        assert_eq!(get(&client, "/v1/agent/connect/ca/leaf/kept", 200).json(), cached, "expected the cached leaf");

        let refused = read.join().expect("the request's thread panicked");
        assert_eq!((&*refused.body, refused.header("retry-after")), ("No cluster leader", Some("1")));
        let listed = listed.join().expect("the request's thread panicked");
        assert_eq!(listed.error_code().as_deref(), Some("no_leader"), "{listed:?}");
        let unrecorded = unrecorded.join().expect("the request's thread panicked");
        assert!(!unrecorded.body.contains("BEGIN"), "an unrecorded leaf was returned: {}", unrecorded.body);
        assert!(unrecorded.header("retry-after").is_some(), "{:?}", unrecorded.headers);
    });
}

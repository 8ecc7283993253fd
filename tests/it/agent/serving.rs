//! An agent with real servers. It joins once, serves from its cache, fails over to another server, keeps working while
//! all servers are down, and stops serving anything that was deleted or revoked.

use std::{fs, thread};

use carrack_authority::x509::{
    chain::{Usage, verify_chain},
    pem,
};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::{Http, get},
    issuance::IssuanceLog,
    leaf::{expect_leaf, leaf_path},
    roots::ROOTS,
    server::Start,
    tokens, wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Verifies the leaf against the agent's roots, as a workload would, and checks its SPIFFE ID.
fn expect_verified(client: &Http, leaf: &Value) {
    let certificates = pem::decode_certificates(leaf["CertPEM"].as_str().expect("the leaf has no CertPEM"))
        .expect("failed to decode the certificate chain");
    let roots = get(client, "/v1/agent/connect/ca/roots?pem=true").body;
    let roots = pem::decode_certificates(&roots).expect("failed to decode the trust bundle");

    let chain: Vec<&[u8]> = certificates[1..].iter().map(|der| der.as_bytes()).collect();
    let anchors: Vec<&[u8]> = roots.iter().map(|der| der.as_bytes()).collect();
    let now = carrack_base::system::SystemClock;
    let now = carrack_ports::WallClock::now(&now);
    let named = verify_chain(certificates[0].as_bytes(), &chain, &anchors, now, Usage::Server)
        .expect("failed to verify the chain against the trust bundle");
    assert_eq!(leaf["ServiceURI"], named.to_string());
}

#[test]
fn an_agent_caches_leaves_fails_over_and_survives_the_loss_of_all_servers() {
    let mut cluster = Cluster::form(3);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);

    let first = expect_leaf(&client, "web");
    expect_verified(&client, &first);
    let again = get(&client, &leaf_path("web"));
    assert_eq!(
        (again.header("x-cache"), again.json()["SerialNumber"].clone()),
        (Some("HIT"), first["SerialNumber"].clone())
    );

    let log = IssuanceLog::of(cluster.any(), &cluster.token);
    assert!(
        log.by_serial().contains_key(first["SerialNumber"].as_str().expect("the leaf has no serial number")),
        "the leaf is not in the issuance log"
    );
    let output = agent.command(&cluster.token, &["agent", "cache", "--format", "json"]).run().expect_json();
    assert_eq!((&output["Leaves"][0]["Service"], &output["Tokens"]), (&json!("web"), &json!(1)), "{output}");
    let listed = cluster.any().command(&cluster.token, &["agent", "list", "--format", "json"]).run().expect_json();
    assert_eq!(listed[0]["NodeName"], "n1", "{listed}");

    // Kill the server that the agent is connected to.
    let connected_to = output["Server"].as_str().expect("the agent's output names no server").to_owned();
    let dead = cluster
        .servers
        .iter_mut()
        .find(|server| server.grpc.to_string() == connected_to)
        .expect("the agent's server is not in the cluster");
    dead.kill();
    wait::until("a leaf from another server", || {
        let response = client.send("GET", &leaf_path("api"), None)?;
        wait::holds(response.status == 200, || response.body.clone())
    });
    expect_verified(&client, &expect_leaf(&client, "api"));

    // With all servers down, the agent serves only cached data.
    cluster.kill_all();
    assert_eq!(expect_leaf(&client, "web")["SerialNumber"], first["SerialNumber"]);
    assert_eq!(get(&client, ROOTS).status, 200);
    wait::until("the agent to report that no server is reachable", || {
        let response = client.send("GET", &leaf_path("other"), None)?;
        wait::holds(response.status == 503 && response.body.contains("no server is reachable"), || {
            response.body.clone()
        })
    });

    // A restart empties the agent's cache. With all servers still down, it returns 503 and explains why.
    assert!(agent.stop(), "the agent did not exit successfully");
    agent.start(None);
    wait::until("the agent to answer", || client.send("GET", "/livez", None).map(drop));
    for path in [ROOTS.to_owned(), leaf_path("web")] {
        let refused = get(&client, &path);
        assert_eq!(refused.status, 503, "{}", refused.body);
        assert!(refused.body.contains("this agent has just started or resumed"), "{}", refused.body);
    }

    // The agent recovers without intervention once the servers restart.
    for server in &mut cluster.servers {
        server.start(Start::Again);
    }
    agent.wait_until_ready();
    wait::until("a leaf", || {
        let response = client.send("GET", &leaf_path("web"), None)?;
        wait::holds(response.status == 200, || response.body.clone())
    });
    expect_verified(&client, &expect_leaf(&client, "web"));
}

/// CVE-2022-3867 (Nomad): a stream stayed open after its token expired.
#[test]
fn an_agent_refuses_deleted_and_unknown_tokens() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let server = cluster.client();
    let created = tokens::create_for_service(&server, "web");
    let client = agent.client().with_token(tokens::secret(&created));

    let leaf = expect_leaf(&client, "web");
    let denied = get(&client, &leaf_path("db"));
    assert_eq!(denied.status, 403, "{}", denied.body);
    assert!(denied.body.contains("lacks permission 'service:write' on \"db\""), "{}", denied.body);

    let unknown = agent.client().with_token("11111111-2222-3333-4444-555555555555");
    assert_eq!(
        (get(&unknown, &leaf_path("web")).status, get(&unknown, &leaf_path("web")).body.as_str()),
        (403, "ACL not found")
    );
    let anonymous = get(&agent.client(), &leaf_path("web"));
    assert_eq!(anonymous.status, 403, "{}", anonymous.body);
    assert_eq!(get(&agent.client(), ROOTS).status, 200, "expected the roots to be readable without a token");

    // Deleting the token immediately fails both a pending blocking query and new requests.
    let index = get(&client, &leaf_path("web"))
        .header("x-consul-index")
        .expect("the response has no valid X-Consul-Index header")
        .to_owned();
    let waiting = {
        let client = client.clone();
        let path = format!("{}?index={index}&wait=5m", leaf_path("web"));
        thread::spawn(move || get(&client, &path))
    };

    let accessor = created["AccessorID"].as_str().expect("the token has no AccessorID");
    let deleted = server.send("DELETE", &format!("/v1/acl/token/{accessor}"), None).expect("the HTTP request failed");
    assert_eq!(deleted.status, 200, "{}", deleted.body);
    let woken = waiting.join().expect("the blocking query's thread panicked");
    assert_eq!(
        (woken.status, woken.body.as_str()),
        (403, "ACL not found"),
        "expected the blocking query on leaf {} to fail after the token's deletion",
        leaf["SerialNumber"]
    );
    assert_eq!(get(&client, &leaf_path("web")).status, 403);
}

#[test]
fn an_agent_token_is_single_use_and_a_removed_agent_stops_serving() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let token = cluster.agent_token("n1");
    let mut agent = Agent::new("n1", directory.path());
    agent.start(Some(&token));
    agent.wait_until_ready();
    let client = agent.client().with_token(&cluster.token);
    expect_leaf(&client, "web");

    let token_reused = Agent::new("stranger", directory.path()).run_until_exit(Some(&token));
    assert_eq!(token_reused.code, Some(1));
    assert!(token_reused.errors.contains("already used by an agent with a different key"), "{}", token_reused.errors);

    let tokenless = Agent::new("nobody", directory.path()).run_until_exit(None);
    assert!(
        tokenless.errors.contains("has not joined a datacenter yet")
            && tokenless.errors.contains("carrack token agent"),
        "{}",
        tokenless.errors
    );
    let damaged = Agent::new("damaged", directory.path()).run_until_exit(Some("carrack-agent-1.x"));
    assert_eq!(damaged.code, Some(2), "{}", damaged.errors);

    assert!(agent.stop());
    // A service manager restarts the agent with the same command line, even if the token file no longer exists.
    agent.start(Some("@/nowhere/token"));
    agent.wait_until_ready();

    let removed = cluster.any().command(&cluster.token, &["agent", "remove", "n1"]).run().expect_output();
    assert!(removed.contains("n1 is removed"), "{removed}");
    wait::until("the removed agent to return 503", || {
        let response = client.send("GET", &leaf_path("web"), None)?;
        wait::holds(response.status == 503 && response.body.contains("does not belong to a registered agent"), || {
            response.body.clone()
        })
    });

    let unknown = cluster.carrack(&["agent", "remove", "n1"]);
    assert!(unknown.errors.contains("no agent is named `n1`"), "{}", unknown.errors);

    // The agent joins again with an empty data directory and a new token.
    agent.kill();
    fs::remove_dir_all(agent.data_directory()).expect("failed to remove the agent's data directory");
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();
    expect_leaf(&client, "web");
}

/// The agent watches intentions and revocations, and keeps authorizing from its cache while no server is reachable.
#[test]
fn an_agent_authorizes_from_its_cache_and_applies_each_change() {
    let mut cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let server = cluster.client();
    let set_intention = |action: &str| {
        let path = "/v1/connect/intentions/exact?source=web&destination=db";
        let written = server.send("PUT", path, Some(&json!({ "Action": action }))).expect("the HTTP request failed");
        assert_eq!(written.status, 200, "{}", written.body);
    };
    let leaf = expect_leaf(&client, "web");
    let request = json!({
        "Target": "db", "ClientCertURI": leaf["ServiceURI"], "ClientCertSerial": leaf["SerialNumber"],
    });
    let authorize = || {
        let response = client.send("POST", "/v1/agent/connect/authorize", Some(&request))?;
        wait::holds(response.status == 200, || response.body.clone())?;
        let response = response.json();
        Ok::<_, String>((response["Authorized"] == true, response["Reason"].as_str().unwrap_or_default().to_owned()))
    };
    let expect = |is_allowed: bool, reason: &str| {
        wait::until(reason, || {
            let (allowed, actual_reason) = authorize()?;
            wait::holds(allowed == is_allowed && actual_reason.contains(reason), || {
                format!("{allowed}: {actual_reason}")
            })
        });
    };

    assert_eq!(authorize(), Ok((false, "Default behavior configured by ACLs".to_owned())));
    set_intention("allow");
    expect(true, "Matched L4 intention: default/web => default/db (Precedence: 9, Action: ALLOW)");
    set_intention("deny");
    expect(false, "Action: DENY");
    set_intention("allow");
    expect(true, "Action: ALLOW");

    cluster.servers[0].kill();
    expect(true, "Action: ALLOW");
    let cached = client.send("POST", "/v1/agent/connect/authorize", Some(&request)).expect("the HTTP request failed");
    assert_eq!(cached.header("x-cache"), Some("HIT"));

    cluster.servers[0].start(Start::Again);
    cluster.servers[0].wait_until_ready();
    let serial = leaf["SerialNumber"].as_str().expect("the leaf has no serial number");
    let revoked = cluster.carrack(&["leaf", "revoke", serial]);
    assert!(revoked.expect_output().contains("is revoked"));
    expect(false, "is revoked");

    let wrong = client.send("GET", "/v1/agent/connect/authorize", None).expect("the HTTP request failed");
    assert_eq!((wrong.status, wrong.header("allow")), (405, Some("POST, PUT")));
}

/// Returns the revision of the trust bundle, if every server has acknowledged it.
fn acknowledged(cluster: &Cluster) -> Result<u64, String> {
    let bundle = cluster.any().status(&cluster.token)?["Bundle"].clone();
    let all = bundle["Servers"].as_array().cloned().unwrap_or_default();
    let is_done = !all.is_empty() && all.iter().all(|server| server["Acknowledged"] == bundle["Revision"]);
    wait::holds(is_done, || bundle.to_string())
        .map(|()| bundle["Revision"].as_u64().expect("the trust bundle has no revision"))
}

/// A server acknowledges a trust bundle once all its agents have applied it. The status lists the agents that have not.
#[test]
fn the_status_lists_an_agent_until_it_applies_the_new_bundle() {
    let mut cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let _running_agent = Agent::join(&cluster, "n1", directory.path());
    let mut paused_agent = Agent::join(&cluster, "n2", directory.path());
    let token = cluster.token.clone();
    wait::until("the first bundle to be acknowledged", || acknowledged(&cluster).map(drop));
    let first = acknowledged(&cluster).expect("the trust bundle was not acknowledged");

    // Adding a server changes the bundle: the root keys are resealed, and the bundle lists the new address.
    paused_agent.pause();
    cluster.add("b");
    cluster.wait_until_voting("b");
    wait::until("the status to list the paused agent", || {
        let status = cluster.any().status(&token)?;
        let problems = status["Problems"].to_string();
        wait::holds(problems.contains("have not applied trust bundle") && problems.contains(": n2."), || {
            format!("{problems} {}", status["Bundle"])
        })
    });
    assert!(acknowledged(&cluster).is_err(), "the bundle was acknowledged without the paused agent");
    let output = cluster.any().command(&token, &["status"]).run().expect_output();
    assert!(output.contains("not yet acknowledged by the agents of"), "{output}");

    paused_agent.resume();
    wait::until("the new bundle to be acknowledged", || acknowledged(&cluster).map(drop));
    assert!(acknowledged(&cluster).expect("the trust bundle was not acknowledged") > first);
    let output = cluster.any().command(&token, &["status"]).run().expect_output();
    assert!(output.contains("every connected agent has it") && !output.contains("have not applied"), "{output}");
}

#[test]
fn no_server_acknowledges_a_bundle_that_the_agent_of_a_removed_server_lacks() {
    let mut cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut agent = Agent::join(&cluster, "n1", directory.path());
    cluster.add("b");
    wait::until("the agent of server a to have the bundle", || acknowledged(&cluster));

    agent.pause();
    cluster.servers[1].carrack(&cluster.token, &["members", "remove", "a"]).expect_output();
    cluster.servers.remove(0).stop();

    // A new server changes the bundle. An acknowledgement takes fewer steps than that server's issuer.
    cluster.add("c");
    cluster.wait_until_all_issue();
    let status = cluster.any().status(&cluster.token).expect("failed to read the status");
    let bundle = &status["Bundle"];
    let servers = bundle["Servers"].as_array().expect("the trust bundle has no servers");
    assert_eq!(servers.len(), 2, "{bundle}");
    assert!(servers.iter().all(|server| server["Acknowledged"] != bundle["Revision"]), "{bundle}");

    agent.resume();
    wait::until("the agent to get the bundle from another server", || acknowledged(&cluster));
}

/// After an issuer is revoked, the agent renews its leaves under another issuer and denies clients that present the old
/// leaves.
#[test]
fn leaves_of_a_revoked_issuer_are_renewed_and_the_old_ones_are_denied() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let server = cluster.any();
    server.command(&cluster.token, &["intention", "create", "--allow", "web", "db"]).run().expect_output();
    let before = expect_leaf(&client, "web");
    let authorize = |leaf: &Value, sends_cert: bool| {
        let mut request = json!({
            "Target": "db", "ClientCertURI": leaf["ServiceURI"], "ClientCertSerial": leaf["SerialNumber"],
        });
        if sends_cert {
            request["ClientCert"] = leaf["CertPEM"].clone();
        }
        let response =
            client.send("POST", "/v1/agent/connect/authorize", Some(&request)).expect("the HTTP request failed");
        assert_eq!(response.status, 200, "{}", response.body);
        (
            response.json()["Authorized"] == true,
            response.json()["Reason"].as_str().expect("the authorize response has no Reason").to_owned(),
        )
    };
    assert!(authorize(&before, false).0 && authorize(&before, true).0);

    let status = server.status(&cluster.token).expect("failed to read the server's status");
    let issuer = status["Ca"]["Issuers"][0]["Id"].as_str().expect("the status lists no issuer").to_owned();
    let revoke = |more: &[&str]| {
        let arguments = [&["ca", "revoke", "--issuer", &issuer, "--reason", "lost disk"], more].concat();
        server.carrack(&cluster.token, &arguments)
    };
    let in_use = revoke(&[]);
    assert_eq!(in_use.code, Some(1));
    assert!(in_use.errors.contains(" in use (for example") && in_use.errors.contains("--force"), "{}", in_use.errors);
    assert!(revoke(&["--force"]).expect_output().contains("is revoked in every datacenter"));

    let after = wait::until("a leaf of another issuer", || {
        let leaf = client.send("GET", &leaf_path("web"), None)?;
        wait::holds(leaf.status == 200, || leaf.body.clone())?;
        let leaf = leaf.json();
        wait::holds(leaf["SerialNumber"] != before["SerialNumber"], || "the same leaf".into()).map(|()| leaf)
    });
    expect_verified(&client, &after);

    for (leaf, sends_cert, is_allowed, reason) in [
        (&before, true, false, "the revoked issuer signed the client's certificate"),
        (&before, false, false, "without ClientCert, carrack cannot verify"),
        (&after, false, false, "without ClientCert, carrack cannot verify"),
        (&after, true, true, "Action: ALLOW"),
    ] {
        let (allowed, actual_reason) = authorize(leaf, sends_cert);
        assert!(allowed == is_allowed && actual_reason.contains(reason), "{allowed}: {actual_reason}");
    }

    let on_server =
        json!({ "Target": "db", "ClientCertURI": after["ServiceURI"], "ClientCertSerial": after["SerialNumber"] });
    let on_server =
        server.client().with_token(&cluster.token).send("POST", "/v1/agent/connect/authorize", Some(&on_server));
    let on_server = on_server.expect("the HTTP request failed").json();
    assert!(
        on_server["Reason"].as_str().is_some_and(|actual_reason| actual_reason.contains("is revoked: lost disk")),
        "{on_server}"
    );
    let output = server.command(&cluster.token, &["ca", "revoked", "--wide"]).run().expect_output();
    assert!(output.contains(&issuer) && output.contains("lost disk"), "{output}");
}

/// Agents renew the leaves that a removed server signed, without waiting for the normal renewal time.
#[test]
fn leaves_of_a_removed_server_are_renewed_by_the_others() {
    let mut cluster = Cluster::form(3);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let services: Vec<String> = (0..8).map(|number| format!("service-{number}")).collect();
    let serials: Vec<Value> =
        services.iter().map(|service| expect_leaf(&client, service)["SerialNumber"].clone()).collect();

    let output = agent.command(&cluster.token, &["agent", "cache", "--format", "json"]).run().expect_json();
    let connected_to = output["Server"].as_str().expect("the agent's output names no server").to_owned();
    let signer = cluster
        .servers
        .iter_mut()
        .find(|server| server.grpc.to_string() == connected_to)
        .expect("the agent's server is not in the cluster");
    signer.kill();
    let name = signer.name.clone();
    wait::until("the removal", || cluster.carrack(&["members", "remove", &name]).output_or_reason());

    wait::until("a leaf to be renewed", || {
        let renewed = services
            .iter()
            .zip(&serials)
            .find(|(service, serial)| get(&client, &leaf_path(service)).json()["SerialNumber"] != **serial);
        wait::holds(renewed.is_some(), || agent.log())
    });
}

//! JWT-SVIDs, federation with other trust domains, and intentions suggested from observed connections.

use std::{fs, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_proto::workload::{
    JwtsvidRequest, ValidateJwtsvidRequest, X509svidRequest, spiffe_workload_api_client::SpiffeWorkloadApiClient,
};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::runtime,
    ports::free_address,
    server::{Server, Start},
    socket::{self, workload_request},
    wait,
    wan::Wan,
};
use serde_json::{Value, json};
use tonic::{Code, transport::Channel};

fn jwt_part(token: &str, position: usize) -> Value {
    let part = token.split('.').nth(position).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    serde_json::from_slice(&part.expect("the JWT part is not valid base64url")).expect("the text is not valid JSON")
}

/// Returns the key IDs in a server's JWKS.
fn published_key_ids(server: &Server) -> Result<Vec<String>, String> {
    let set = server.client().read("/.well-known/jwks.json")?;
    let keys = set["keys"].as_array().ok_or("the JWKS has no `keys` list")?.iter();
    Ok(keys.filter_map(|key| key["kid"].as_str().map(str::to_owned)).collect())
}

#[test]
fn jwt_keys_are_published_in_every_datacenter_and_survive_a_restart() {
    let wan = Wan::new(Duration::from_millis(5));
    let mut primary = Cluster::builder(1).wan(&wan).form();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let get = |cluster: &Cluster| {
        let arguments = ["jwt", "get", "web", "--audience", "sts.example.org"];
        let output = wait::until("a JWT-SVID", || cluster.carrack(&arguments).output_or_reason());
        output.trim().to_owned()
    };

    let mut keys = Vec::new();
    for cluster in [&primary, &secondary] {
        let token = get(cluster);
        let key = jwt_part(&token, 0)["kid"].as_str().expect("the JWT header has no key ID").to_owned();
        for publisher in [&primary, &secondary] {
            let key_ids = published_key_ids(publisher.any()).expect("failed to read the JWKS without a token");
            assert!(
                key_ids.contains(&key),
                "the published keys {key_ids:?} of {} do not include {key}",
                publisher.any().name
            );
        }

        let claims = jwt_part(&token, 1);
        assert_eq!(claims["aud"], json!(["sts.example.org"]));
        assert_eq!(
            claims["exp"].as_u64().expect("the JWT has no exp claim")
                - claims["iat"].as_u64().expect("the JWT has no iat claim"),
            300
        );
        keys.push(key);
    }
    assert_ne!(keys[0], keys[1], "two servers share a JWT signing key");

    // After a restart, each server signs with the same key.
    for cluster in [&mut primary, &mut secondary] {
        cluster.kill_all();
        for server in &mut cluster.servers {
            server.start(Start::Again);
            server.wait_until_ready();
        }
    }

    let again: Vec<Value> = [&primary, &secondary].map(|cluster| jwt_part(&get(cluster), 0)["kid"].clone()).into();
    assert_eq!(json!(again), json!(keys));

    // A revoked key is removed from the JWKS in every datacenter, and its server generates a new key.
    primary.carrack(&["jwt", "revoke", &keys[1]]).expect_output();
    for publisher in [&primary, &secondary] {
        wait::until("the revoked key to be removed from the JWKS", || {
            let key_ids = published_key_ids(publisher.any())?;
            wait::holds(!key_ids.contains(&keys[1]), || format!("{key_ids:?}"))
        });
    }

    let next = jwt_part(&get(&secondary), 0)["kid"].clone();
    assert_ne!(next, json!(keys[1]));
}

type Client = SpiffeWorkloadApiClient<Channel>;

#[test]
fn a_program_gets_jwt_svids_at_the_socket_and_verifies_those_of_others() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let agent = Agent::join_with_socket(&cluster, directory.path(), &["web", "api"]);
    let runtime = runtime();
    let channel = runtime
        .block_on(socket::connect(&directory.path().join("agent.sock")))
        .expect("failed to connect to the agent's socket");
    let mut client: Client = SpiffeWorkloadApiClient::new(channel);

    let audience = vec!["db".to_owned()];
    let request = JwtsvidRequest { audience, spiffe_id: String::new() };
    let svids = wait::until("the SVIDs", || {
        let result = runtime.block_on(client.fetch_jwtsvid(workload_request(request.clone())));
        result.map(|response| response.into_inner().svids).map_err(|status| status.to_string())
    });
    assert_eq!(svids.iter().map(|svid| svid.hint.as_str()).collect::<Vec<_>>(), ["api", "web"]);

    let mut validate = |audience: &str, svid: &str| {
        let request = ValidateJwtsvidRequest { audience: audience.into(), svid: svid.into() };
        runtime.block_on(client.validate_jwtsvid(workload_request(request))).map(tonic::Response::into_inner)
    };
    let valid = validate("db", &svids[1].svid).expect("a JWT-SVID from the local trust domain was rejected");
    assert_eq!(valid.spiffe_id, svids[1].spiffe_id);
    assert!(valid.claims.expect("the response has no claims").fields.contains_key("exp"));

    let refused = validate("cache", &svids[1].svid).expect_err("a JWT-SVID for another audience was accepted");
    assert_eq!((refused.code(), refused.message().contains("another audience")), (Code::InvalidArgument, true));
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

#[test]
fn two_trust_domains_federate_by_exchanging_bundles() {
    let form = |trust_domain: &str| {
        let bundle = free_address();
        let flags = ["--trust-domain", trust_domain, "--listen-bundle", &bundle.to_string()];
        (Cluster::builder(1).flags(&flags).form(), bundle)
    };
    let (local, _) = form("here.org");
    let (partner, address) = form("there.org");

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let file = directory.path().join("there.json");
    let manage = |cluster: &Cluster, arguments: &[&str]| cluster.carrack(arguments);
    fs::write(&file, manage(&partner, &["bundle", "show"]).expect_output()).expect("failed to write the file");

    // The bundle list must show a JWT key of `there.org` below, so wait until its server has one.
    wait::until("a JWT signing key in there.org", || {
        manage(&partner, &["jwt", "get", "web", "--audience", "a"]).output_or_reason()
    });

    let url = format!("https://{address}/v1/carrack/bundle");
    let known = ["--spiffe-id", "spiffe://there.org/agent/server/dc/dc1", "--bundle", &file.display().to_string()];
    manage(&local, &[&["bundle", "federate", "there.org", &url], &known[..]].concat()).expect_output();
    wait::until("the federated bundle to have a root and a JWT key", || {
        let bundles = manage(&local, &["bundle", "list", "--format", "json"]).expect_json();
        wait::holds(bundles[0]["JWTKeys"] == 1 && bundles[0]["Roots"] == 1, || bundles.to_string())
    });

    // A bundle endpoint whose SPIFFE ID differs from the configured one is rejected.
    let wrong = ["--spiffe-id", "spiffe://there.org/agent/server/dc/dc9"];
    manage(&local, &[&["bundle", "federate", "there.org", &url], &wrong[..]].concat()).expect_output();
    wait::until("the bundle list to report the SPIFFE ID mismatch", || {
        let bundles = manage(&local, &["bundle", "list", "--format", "json"]).expect_json();
        wait::holds(bundles[0]["Trouble"].to_string().contains("was expected"), || bundles.to_string())
    });

    let agent = Agent::join_with_socket(&local, directory.path(), &["web"]);
    let runtime = runtime();
    let channel = runtime
        .block_on(socket::connect(&directory.path().join("agent.sock")))
        .expect("failed to connect to the agent's socket");
    let mut client: Client = SpiffeWorkloadApiClient::new(channel);

    let first = wait::until("an SVID", || {
        let stream = runtime.block_on(client.fetch_x509svid(workload_request(X509svidRequest {})));
        let mut stream = stream.map_err(|status| status.to_string())?.into_inner();
        runtime.block_on(stream.message()).map_err(|status| status.to_string())?.ok_or_else(|| agent.log())
    });
    assert_eq!(first.federated_bundles.keys().collect::<Vec<_>>(), ["spiffe://there.org"]);

    let token = manage(&partner, &["jwt", "get", "web", "--audience", "a"]).expect_output();
    let request = ValidateJwtsvidRequest { audience: "a".into(), svid: token.trim().into() };
    let valid = runtime
        .block_on(client.validate_jwtsvid(workload_request(request)))
        .expect("a JWT-SVID from the federated trust domain was rejected");
    assert!(valid.into_inner().spiffe_id.starts_with("spiffe://there.org/"));
}

#[test]
fn intentions_are_suggested_from_observed_connections() {
    let cluster = Cluster::builder(1).flags(&["--default-intention-policy", "allow"]).form();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let agent = Agent::join_with_socket(&cluster, directory.path(), &[]);
    let roots = cluster.any().client().read("/v1/connect/ca/roots").expect("failed to read the roots without a token");
    let trust_domain = roots["TrustDomain"].as_str().expect("the response has no trust domain").to_owned();

    let authorize = |source: &str, destination: &str| {
        let client = format!("spiffe://{trust_domain}/ns/default/dc/dc1/svc/{source}");
        let request = json!({ "Target": destination, "ClientCertURI": client });
        let response =
            agent.client().with_token(&cluster.token).send("POST", "/v1/agent/connect/authorize", Some(&request));
        let response = response.expect("the server did not respond");
        serde_json::from_str::<Value>(&response.body).expect("the text is not valid JSON")["Authorized"].clone()
    };
    let manage = |arguments: &[&str]| cluster.carrack(arguments);

    manage(&["intention", "create", "--deny", "web", "cache"]).expect_output();
    assert_eq!(authorize("web", "db"), true);
    wait::until("the agent to receive the intention", || {
        wait::holds(authorize("web", "cache") == false, || agent.log())
    });

    let edges = wait::until("the agent's report", || {
        let edges = manage(&["edges", "--format", "json"]).expect_json();
        wait::holds(edges.as_array().is_some_and(|edges| edges.len() == 2), || edges.to_string())?;
        // An earlier report can show a connection that the agent allowed before it received the intention.
        wait::holds(edges[0]["LastAllowed"] == false, || edges.to_string())?;
        Ok(edges)
    });
    assert_eq!((&edges[0]["Destination"], &edges[0]["LastAllowed"]), (&json!("cache"), &json!(false)));
    assert!(
        edges[0]["LastDecider"].as_str().expect("LastDecider is not a string").contains("Matched L4 intention"),
        "{edges}"
    );

    assert_eq!(manage(&["intention", "suggest"]).expect_output(), "carrack intention create --allow web db\n");
    manage(&["intention", "suggest", "--write"]).expect_output();
    assert!(manage(&["intention", "suggest"]).expect_output().contains("Every client that was seen has an intention"));

    let metrics = agent.client().send("GET", "/metrics", None).expect("the server did not respond").body;
    let line = format!(
        "carrack_agent_flows_total{{source=\"spiffe://{trust_domain}/ns/default/dc/dc1/svc/web\",destination=\"db\""
    );
    assert!(metrics.contains(&line), "{metrics}");
}

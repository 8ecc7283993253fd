//! A restricted token's view of a diagnosis and of the live traffic, and the limits on an agent's reports.

use carrack_proto::{
    agent::Traffic,
    convert::mesh::encode,
    traffic::{Counts, Pair, Sample, Samples},
};
use carrack_tests::{
    discovery::{Caller, Datacenter},
    grpc::report_as_new_agent,
    ports::free_address,
    wait,
};
use serde_json::{Value, json};

use super::{Diagnoser, live_traffic::wait_for_edge, step_status, wait_until_calls_fail};

fn create_administrator(datacenter: &Datacenter, namespace: &str) -> String {
    let rules = r#"acl = "write" service_prefix "" { policy = "write" intentions = "write" }"#;
    let policy = ["--namespace", namespace, "acl", "policy", "create", "--name", "admin", "--rules", rules];
    datacenter.cluster.carrack(&policy).expect_output();

    datacenter.run(&format!("--namespace {namespace} acl token create --policy admin --field SecretID")).trim().into()
}

#[test]
fn a_namespace_administrator_diagnoses_their_own_services_and_learns_nothing_about_others() {
    let datacenter = Datacenter::form();
    datacenter.run("namespace create team");
    datacenter.run("intention create --allow team/api team/web");
    datacenter.run("intention create --allow team/api default/web");
    let token = &create_administrator(&datacenter, "team");

    let own = datacenter.add_host("own", &["team/api", "team/web"]);
    let other = datacenter.add_host("secret", &["web"]);
    let _own_web = own.start_instance("team/web", "own");
    let mut other_web = other.start_instance("web", "other");
    let caller = own.start_caller("team/api", "team/web");
    caller.wait_to_reach(&["own"]);

    let within = Diagnoser { token, ..Diagnoser::new(&datacenter, "api web") };
    within.wait_until_passed();
    datacenter.run("intention delete team/api team/web");
    assert_eq!(
        within.wait_for_fault("denied", &[])["Cause"]["Command"],
        "carrack intention create --allow team/api team/web"
    );

    // A service identity reads only its own namespace.
    let across = Diagnoser { token, ..Diagnoser::new(&datacenter, "api default/web") };
    let refused = own.start_caller("team/api", "default/web");
    wait_until_calls_fail(&refused);
    across.wait_for_fault("discovery_refused", &["Discovery fails", "on the host own", "service:read"]);
    drop(refused);

    let address = free_address();
    let upstream = format!("--upstream default/web={address}@{}", other_web.address);
    let listed = Caller { proxy: own.start_proxy("team/api", &upstream), address };
    listed.wait_to_reach(&["other"]);
    let diagnosis = across.wait_for(1, Some("not_permitted"), &["acl:write in the namespace default"]);
    assert_eq!(step_status(&diagnosis, "authorization"), "passed");

    other_web.application.stop();
    wait_until_calls_fail(&listed);
    Diagnoser::new(&datacenter, "team/api web").wait_for_fault("application_down", &["on the host secret"]);
    wait_for_edge(&datacenter, "team/api", "web", |edge| edge["Failures"]["application_down"].is_u64());

    let server = datacenter.cluster.any();
    let live = wait::until("the administrator's own figures", || {
        let live = server.carrack(token, &["edges", "--live", "--format", "json"]).expect_output();
        wait::holds(live.contains("\"reset\""), || live.clone()).map(|()| live)
    });
    for output in [across.run(&["--format", "json"]).output, live] {
        assert!(!output.contains("secret") && !output.contains("application_down"), "{output}");
    }

    // A token without any of the permissions gets the same response for every pair.
    let powerless = datacenter.run("acl token create --service-identity other --field SecretID");
    let blind = Diagnoser { token: powerless.trim(), ..Diagnoser::new(&datacenter, "team/api team/web") };
    let diagnosis = blind.wait_for(1, Some("not_permitted"), &[]);
    assert!(diagnosis["Steps"].as_array().unwrap().iter().all(|step| step["Status"] == "unknown"), "{diagnosis}");
    assert!(server.carrack(powerless.trim(), &["edges", "--live"]).errors.contains("operator:read"));
}

#[test]
fn a_program_that_does_not_report_is_unknown_and_an_agent_reports_only_its_own_services() {
    let datacenter = Datacenter::form();
    let cluster = &datacenter.cluster;
    let host = datacenter.add_host("n1", &["api"]);
    let _caller = host.start_proxy("api", &format!("--upstream web={}@{}", free_address(), free_address()));

    // This agent has joined, but has no certificate of `web`.
    let pair = Some(Pair { service: "web".into(), ..Pair::default() });
    let sample = Sample { pair, counts: Some(Counts { requests: 1000, ..Counts::default() }), ..Sample::default() };
    let samples = encode(&Samples { samples: vec![sample], full_namespaces: vec!["default".into()] });
    report_as_new_agent(cluster, "intruder", Traffic { samples, ..Traffic::default() }).unwrap();

    // Like Envoy, an application with its own TLS only requests decisions.
    let native = datacenter.add_host("n2", &[]);
    let agent = native.agent.client().with_token(&cluster.token);
    agent.read("/v1/agent/connect/ca/leaf/web").unwrap();
    let trust_domain = datacenter.run("ca roots --field TrustDomain");
    let client = format!("spiffe://{}/ns/default/dc/dc1/svc/api", trust_domain.trim());
    let request = json!({ "Target": "web", "ClientCertURI": client });
    assert_eq!(agent.send("POST", "/v1/agent/connect/authorize", Some(&request)).unwrap().json()["Authorized"], true);

    Diagnoser::new(&datacenter, "api web").wait_for(1, Some("not_reported"), &["Observation is unknown", "host n2"]);
    let edge = wait_for_edge(&datacenter, "api", "web", |edge| edge["Rate"].as_f64() > Some(0.0));
    assert_eq!((&edge["Health"], &edge["SuccessRate"]), (&json!("unknown"), &Value::Null));

    let live = cluster.carrack(&["edges", "--live", "--format", "json"]).expect_json();
    assert_eq!(live["Edges"].as_array().map(Vec::len), Some(1), "{live}");
    assert!(!live["Gaps"].to_string().contains("omits pairs"), "{live}");
}

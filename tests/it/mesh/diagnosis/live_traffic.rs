//! Every server returns the merged figures of all servers, and shows what is missing.

use std::{
    io::{BufRead, BufReader},
    process::Stdio,
};

use carrack_tests::{cluster::Cluster, discovery::Datacenter, wait};
use serde_json::{Value, json};

use super::{Diagnoser, HttpInstance, get, wait_for_status};

#[track_caller]
pub(super) fn wait_for_edge(
    datacenter: &Datacenter,
    source: &str,
    destination: &str,
    holds: impl Fn(&Value) -> bool,
) -> Value {
    wait::until(&format!("the traffic from {source} to {destination}"), || {
        let output = datacenter.cluster.carrack(&["edges", "--live", "--format", "json"]).output_or_reason()?;
        let traffic: Value = serde_json::from_str(&output).map_err(|error| error.to_string())?;

        let mut edges = traffic["Edges"].as_array().into_iter().flatten();
        let edge = edges.find(|edge| edge["Source"]["Name"] == source && edge["Destination"]["Name"] == destination);
        edge.filter(|edge| holds(edge)).cloned().ok_or(output)
    })
}

fn sum_of_minutes(edge: &Value, field: &str) -> u64 {
    edge["Minutes"].as_array().into_iter().flatten().filter_map(|minute| minute[field].as_u64()).sum()
}

#[test]
fn every_server_counts_each_request_and_denial_once_and_shows_a_missing_server() {
    let mut datacenter = Datacenter { cluster: Cluster::form(3) };
    datacenter.run("intention create --allow api web");
    let front = datacenter.add_host("front", &["api", "batch"]);
    let back = datacenter.add_host("back", &["web"]);
    let _web = HttpInstance::start(&back, true);
    datacenter.wait_for_health("web", &["passing"]);
    let api = front.start_caller("api", "web");
    let batch = front.start_caller("batch", "web");
    Diagnoser::new(&datacenter, "api web").wait_until_passed();

    // The Raft log records these first denials, and further ones only after an hour.
    let deny = |count| (0..count).for_each(|_| assert_eq!(get(batch.address, "/200"), None));
    let wait_for_denials = |count: u64| {
        wait::until("`carrack edges` to count the denials", || {
            let edges = datacenter.cluster.carrack(&["edges", "batch", "--format", "json"]).expect_json();
            wait::holds(edges[0]["Denied"] == count, || edges.to_string())
        });
    };
    deny(3);
    wait_for_denials(3);

    deny(50);
    for (path, status, count) in [("/200", 200, 25), ("/404", 404, 5), ("/503", 503, 10)] {
        (0..count).for_each(|_| assert_eq!(get(api.address, path), Some(status)));
    }
    wait_for_denials(53);

    let denied = wait_for_edge(&datacenter, "batch", "web", |edge| edge["Failures"] == json!({ "denied": 53 }));
    assert_eq!((&denied["Verdict"], &denied["Unit"]), (&json!("deny"), &json!("connections")));
    assert_eq!(sum_of_minutes(&denied, "Failed"), 53);

    // A request and its failure can arrive in different reports.
    let served = wait_for_edge(&datacenter, "api", "web", |edge| {
        edge["Unit"] == "requests"
            && sum_of_minutes(edge, "Total") == 40
            && edge["Failures"] == json!({ "server_error": 10 })
    });
    assert_eq!(served["MTLS"], true);

    // A server omits the figures of a peer that responds slowly.
    let cluster = &datacenter.cluster;
    for server in &cluster.servers {
        wait::until(&format!("server {} to show the merged figures", server.name), || {
            let table = server.carrack(&cluster.token, &["edges", "web", "--live"]).expect_output();
            wait::holds(table.contains("53 denied") && table.contains("10 server error"), || table)
        });
    }

    wait_for_edge(&datacenter, "api", "web", |edge| {
        wait_for_status(&api, "/200", Some(200));
        edge["Rate"].as_f64() > Some(0.0)
            && edge["LatencyP99Ms"].as_f64() >= edge["LatencyP50Ms"].as_f64().or(Some(f64::MAX))
    });

    let follower = datacenter.cluster.followers().remove(0);
    datacenter.cluster.server(&follower).kill();
    let leader = datacenter.cluster.leader_server();
    let mut watch = leader.command(&datacenter.cluster.token, &["edges", "--watch", "--format", "json"]).into_command();
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();

    for line in BufReader::new(watch.stdout.take().unwrap()).lines().take(2) {
        let traffic: Value = serde_json::from_str(&line.unwrap()).unwrap();
        assert!(
            traffic["Gaps"].to_string().contains(&format!("the reports to server {follower} are missing")),
            "{traffic}"
        );
    }
    assert!(watch.wait().unwrap().success(), "a closed output must end the watch");
}

#[test]
fn the_silence_of_a_disconnected_agent_is_missing_data() {
    let datacenter = Datacenter::form();
    let mut host = datacenter.add_host("n1", &["api", "web"]);
    let _web = host.start_instance("web", "one");
    let caller = host.start_caller("api", "web");
    datacenter.wait_for_health("web", &["passing"]);
    Diagnoser::new(&datacenter, "api web").wait_until_passed();

    caller.wait_to_reach(&["one"]);
    wait_for_edge(&datacenter, "api", "web", |edge| {
        caller.wait_to_reach(&["one"]);
        edge["Health"] == "healthy" && edge["SuccessRate"] == 1.0 && edge["LatencyP50Ms"].is_f64()
    });

    host.agent.kill();
    wait_for_edge(&datacenter, "api", "web", |edge| {
        edge["Health"] == "unknown" && edge["Minutes"][14]["HasGap"] == true
    });
    Diagnoser::new(&datacenter, "api web").wait_for(1, Some("agent_disconnected"), &["n1"]);
}

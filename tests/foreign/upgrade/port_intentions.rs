//! Agents and datacenters of release 0.5.0 do not know ports, so they must deny a service whose port is restricted.

use carrack_tests::{
    backup::Operator,
    cluster::Cluster,
    discovery::Datacenter,
    ports::free_address,
    proxy::{EchoClient, start_echo_server},
    released, wait,
};

const PROBLEM: &str = "port_intention_unsupported";

fn run(cluster: &Cluster, line: &str) -> Result<String, String> {
    cluster.carrack(&Vec::from_iter(line.split(' '))).output_or_reason()
}

#[track_caller]
fn wait_for_problem(cluster: &Cluster, is_expected: bool) {
    wait::until(&format!("{PROBLEM} to be reported: {is_expected}"), || {
        let status = cluster.carrack(&["status", "--format", "json"]).output;
        wait::holds(status.contains(PROBLEM) == is_expected, || status)
    });
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_level_5_agent_denies_the_whole_service_after_a_forced_write() {
    let datacenter = Datacenter::form();
    let cluster = &datacenter.cluster;
    let mut host = datacenter.add_host("n1", &["api", "web"]);
    assert!(host.agent.stop(), "{}", host.agent.log());
    host.agent.program = Some(released::LEVEL_5.carrack());
    host.agent.start(None);

    let [inbound, upstream] = [(); 2].map(|()| free_address());
    let _web = host.start_proxy("web", &format!("--listen {inbound} --to {}", start_echo_server()));
    let _api = host.start_proxy("api", &format!("--upstream web={upstream}@{inbound}"));
    let mut open = wait::until("a connection", || EchoClient::connect(upstream));

    run(cluster, "intention create --allow prometheus web:9090").unwrap();
    run(cluster, "intention create --deny api db:9090").unwrap();
    let refusal = run(cluster, "intention create --deny batch web:9090").unwrap_err();
    assert!(refusal.contains("n1") && refusal.contains("--force"), "{refusal}");
    open.echo("still open").unwrap();

    run(cluster, "intention create --deny batch web:9090 --force").unwrap();
    assert!(open.receive_line().is_err_and(|error| error.contains("reset")));
    wait_for_problem(cluster, true);

    assert!(host.agent.stop(), "{}", host.agent.log());
    host.agent.program = None;
    host.agent.start(None);
    wait::until("the upgraded agent to allow the other port", || EchoClient::connect(upstream));
    wait_for_problem(cluster, false);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_level_5_datacenter_that_joins_later_denies_the_whole_service() {
    let operator = Operator::new();
    let primary = operator.form(1);
    for line in ["--allow api web", "--allow * *", "--deny batch web:9090"] {
        run(&primary, &format!("intention create {line}")).unwrap();
    }

    let secondary = Cluster::builder(1).secondary("dc2", &primary).program(&released::LEVEL_5.carrack()).form();
    let wait_for_decisions = |expected: [bool; 3]| {
        wait::until(&format!("the decisions {expected:?}"), || {
            let mut decided = Vec::new();
            for pair in ["api web", "batch web", "api db"] {
                decided.push(run(&secondary, &format!("intention check {pair}"))?.contains("allowed"));
            }
            wait::holds(decided == expected, || format!("{decided:?}"))
        });
    };
    wait_for_decisions([false, false, true]);
    wait_for_problem(&primary, true);

    let refusal = run(&primary, "intention create --deny batch web:80 --force").unwrap_err();
    assert!(refusal.contains("dc2"), "{refusal}");

    // The older datacenter has only the replacements, which must not become everyone's intentions.
    run(&secondary, &format!("ca recovery-key {}", operator.recipient)).unwrap();
    let switchover = ["federation", "switchover", "--to", "dc2", "--recovery-key", "recovery.key"];
    let command = secondary.any().command(&secondary.token, &switchover).directory(operator.directory());
    let refusal = command.run().output_or_reason().unwrap_err();
    assert!(refusal.contains("would lose the intentions for ports"), "{refusal}");

    run(&primary, "intention delete batch web:9090").unwrap();
    wait_for_decisions([true; 3]);
    wait_for_problem(&primary, false);
}

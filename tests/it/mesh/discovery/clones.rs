//! A copy of an agent's data directory changes neither the original's instances nor its membership.

use std::time::Duration;

use carrack_tests::{
    agent::Agent,
    directory::copy_directory,
    discovery::{Datacenter, Host},
    http::put,
    wait,
};
use serde_json::json;

const REFUSAL: &str = "which has the same agent key";
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(180);

fn start_copy(original: &Host, flags: &[&str]) -> Agent {
    let mut copy = Agent::new("copy", original.directory.path());
    copy_directory(&original.agent.data_directory(), &copy.data_directory());

    copy.flags = flags.iter().map(|flag| (*flag).into()).collect();
    copy.start(None);
    copy.wait_until_ready();
    copy
}

#[test]
fn a_copy_at_any_address_cannot_change_the_originals_instances() {
    for flags in [&[][..], &["--advertise-address", "127.0.0.2"]] {
        let datacenter = Datacenter::form();
        let host = datacenter.add_host("n1", &[]);
        let send = |agent: &Agent, path: &str, body| {
            let response =
                put(&agent.client().with_token(&datacenter.cluster.token), &format!("/v1/agent/{path}"), &body);
            assert_eq!(response.status, 200, "{}", response.body);
        };

        send(&host.agent, "service/register", json!({ "Name": "web", "Check": { "TTL": "1h", "Status": "passing" } }));
        datacenter.wait_for_health("web", &["passing"]);

        let copy = start_copy(&host, flags);
        send(&copy, "service/deregister/web", json!({}));
        wait::until("the copy's report to be refused", || wait::holds(copy.log().contains(REFUSAL), || copy.log()));

        send(&host.agent, "check/warn/service:web", json!({}));
        datacenter.wait_for_health("web", &["warning"]);
        assert!(!host.agent.log().contains(REFUSAL), "{}", host.agent.log());
    }
}

#[test]
fn the_original_keeps_its_node_while_it_restarts() {
    let datacenter = Datacenter::form();
    let mut host = datacenter.add_host("n1", &[]);
    let client = host.agent.client().with_token(&datacenter.cluster.token);
    assert_eq!(put(&client, "/v1/agent/service/register", &json!({ "Name": "web" })).status, 200);
    datacenter.wait_for_health("web", &["passing"]);

    let mut copy = start_copy(&host, &["--advertise-address", "127.0.0.2"]);
    wait::until("the copy's report to be refused", || wait::holds(copy.log().contains(REFUSAL), || copy.log()));
    host.agent.kill();

    // A restart makes the copy report immediately.
    let refusals = copy.log().matches(REFUSAL).count();
    copy.kill();
    copy.start(None);
    wait::until("another refusal", || wait::holds(copy.log().matches(REFUSAL).count() > refusals, || copy.log()));
    assert!(!datacenter.run("service list web").contains("127.0.0.2"));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_copy_that_leaves_does_not_remove_the_original() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &[]);
    let mut copy = start_copy(&host, &["--leave-on-stop"]);

    // Both processes have one address, so the servers must first rule out a restart.
    wait::until_within("the clone to be confirmed", CONFIRMATION_TIMEOUT, || {
        let log = datacenter.cluster.any().log();
        wait::holds(log.contains("two processes run with the same agent key"), || log)
    });

    assert!(copy.stop(), "{}", copy.log());
    assert!(copy.log().contains("has not left its datacenter"), "{}", copy.log());
    assert!(datacenter.run("agent list").contains("n1"));
}

//! An outage of agents or servers never empties a proxy's list of instances, but the removal of an agent does.

use carrack_tests::{
    discovery::{Datacenter, Host},
    server::Start,
    wait,
};

fn restart_agent(host: &mut Host) {
    host.agent.kill();
    host.agent.start(None);
    host.agent.wait_until_ready();
}

#[test]
fn a_caller_keeps_its_instances_while_agents_and_servers_are_down() {
    let mut datacenter = Datacenter::form();
    let mut web_host = datacenter.add_host("n1", &["web"]);
    let mut api_host = datacenter.add_host("n2", &["api"]);
    let first = web_host.start_instance("web", "one");
    let caller = api_host.start_caller("api", "web");
    caller.wait_to_reach(&["one"]);

    api_host.agent.kill();
    caller.sample().expect("a connection failed while the caller's agent was down");
    restart_agent(&mut api_host);
    caller.sample().expect("a connection failed after the caller's agent restarted");

    datacenter.cluster.kill_all();
    caller.sample().expect("a connection failed while all servers were down");
    datacenter.cluster.servers[0].start(Start::Again);
    datacenter.cluster.servers[0].wait_until_ready();
    caller.sample().expect("a connection failed after the server restarted");

    // The new instance shows that the restarted agent has sent a report, and that the caller has subscribed again.
    restart_agent(&mut web_host);
    let _second = web_host.start_instance("web", "two");
    caller.wait_to_reach(&["one", "two"]);

    // Only a proxy that has registered again can report its application's failure.
    drop(first.application);
    datacenter.wait_for_health("web", &["critical", "passing"]);
    caller.wait_to_reach(&["two"]);
}

#[test]
fn a_caller_drops_the_last_instance_of_an_agent_that_was_removed_during_an_outage() {
    let datacenter = Datacenter::form();
    let mut web_host = datacenter.add_host("n1", &["web"]);
    let mut api_host = datacenter.add_host("n2", &["api"]);
    let _instance = web_host.start_instance("web", "one");
    let caller = api_host.start_caller("api", "web");
    caller.wait_to_reach(&["one"]);

    api_host.agent.kill();
    web_host.agent.kill();
    datacenter.run("agent remove n1");
    restart_agent(&mut api_host);

    wait::until("the caller to have no address", || {
        let log = caller.proxy.log();
        wait::holds(log.contains("the catalog has no instance of a service") && caller.call().is_err(), || log)
    });
}

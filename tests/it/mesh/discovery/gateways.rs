//! Proxies reach another datacenter through registered gateways, which find the instances in the catalog.

use carrack_tests::{discovery::federation::Federation, wait};
use rustix::process::Signal;

#[test]
fn an_upstream_fails_over_through_gateways_that_dial_only_their_networks() {
    let Federation { mut dc1, dc2, .. } = Federation::form(&["api", "web", "Web.v2"]);
    dc1.datacenter.run("intention create --allow api Web.v2");
    let mut local = dc1.host.start_instance("web", "local");
    let _remote = dc2.host.start_instance("web", "remote");
    let _dotted = dc2.host.start_instance("Web.v2", "dotted");

    let caller = dc1.start_caller("api", "web", "@dc1,dc2/catalog");
    caller.wait_to_reach(&["local"]);
    local.application.stop();
    caller.wait_to_reach(&["remote"]);

    // The remote instance still works, so the connection would succeed if the gateway dialed it.
    dc2.gateway.set_network("127.255.255.0/24");
    wait::until("the gateway to log the reason", || {
        let failure = caller.call().expect_err("the gateway dialed an address outside of its networks");
        wait::holds(dc2.gateway.process.log().contains("in the route's networks"), || failure)
    });

    dc2.gateway.set_network("127.0.0.0/8");
    caller.wait_to_reach(&["remote"]);
    local.application.listen();
    caller.wait_to_reach(&["local"]);

    dc1.start_caller("api", "Web.v2", "@dc2/catalog").wait_to_reach(&["dotted"]);

    dc1.gateway.process.signal(Signal::TERM);
    dc1.gateway.process.wait_for_log("deregistering from the catalog");
    dc1.datacenter.wait_for_health("mesh-gateway", &[]);
    dc1.gateway.process.wait_for_successful_exit();
}

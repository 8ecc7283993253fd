//! A diagnosis follows the source's upstream into another datacenter.

use carrack_tests::{discovery::federation::Federation, wait};

use super::{Diagnoser, wait_until_calls_fail};

#[test]
fn faults_in_either_datacenter_and_between_them_are_named() {
    let Federation { dc1, mut dc2, .. } = Federation::form(&["api", "web"]);
    let mut web = dc2.host.start_instance("web", "remote");
    let caller = dc1.start_caller("api", "web", "@dc2/catalog");
    let diagnoser = Diagnoser::new(&dc1.datacenter, "api web");
    caller.wait_to_reach(&["remote"]);
    assert_eq!(diagnoser.wait_until_passed()["DestinationDatacenter"], "dc2");

    // The same diagnosis works from the secondary, which forwards it to the source's datacenter.
    Diagnoser { token: diagnoser.token, ..Diagnoser::new(&dc2.datacenter, "api web --dc dc1") }.wait_until_passed();
    let unknown = Diagnoser::new(&dc1.datacenter, "api web --destination-dc dc9").run(&[]);
    assert!(unknown.code == Some(1) && unknown.errors.contains("no datacenter `dc9`"), "{unknown:?}");

    dc1.datacenter.run("intention create --deny api web");
    wait_until_calls_fail(&caller);
    diagnoser.repair(&diagnoser.wait_for_fault("denied", &["in dc2, the intention api => web denies"]));
    diagnoser.wait_until_passed();

    web.application.stop();
    diagnoser.wait_for_fault("instance_critical", &["in dc2, the instance"]);
    web.application.listen();
    caller.wait_to_reach(&["remote"]);
    diagnoser.wait_until_passed();

    let local_token = dc1.datacenter.run("acl token create --local --policy global-management --field SecretID");
    Diagnoser { token: local_token.trim(), ..diagnoser }.wait_for(1, Some("datacenter_unchecked"), &["local token"]);

    drop(dc2.gateway);
    wait_until_calls_fail(&caller);
    diagnoser.wait_for_fault("no_gateway", &["Route fails", "no gateway is registered in dc2"]);

    dc2.datacenter.cluster.kill_all();
    diagnoser.wait_for_fault("datacenter_unreachable", &["cannot reach the datacenter dc2"]);

    drop(dc1.gateway);
    wait::until("the local gateway to be missed", || {
        let output = diagnoser.run(&[]).output;
        wait::holds(output.lines().next().is_some_and(|line| line.ends_with("no gateway is registered in dc1")), || {
            output
        })
    });
}

//! A diagnosis follows the source's upstream into another datacenter.

use carrack_tests::{
    cluster::Cluster,
    discovery::{Datacenter, federation::Federation},
    ports::free_address,
    wait,
};

use super::{Diagnoser, wait_until_calls_fail};

#[test]
fn faults_in_either_datacenter_and_between_them_are_named() {
    let Federation { dc1, mut dc2, .. } = Federation::form(&["api", "web", "db"]);
    let mut web = dc2.host.start_instance("web", "remote");
    let caller = dc1.start_caller("api", "web", "@dc2/catalog");
    let diagnoser = Diagnoser::new(&dc1.datacenter, "api web");
    caller.wait_to_reach(&["remote"]);
    assert_eq!(diagnoser.wait_until_passed()["DestinationDatacenter"], "dc2");

    // The same diagnosis works from the secondary, which forwards it to the source's datacenter.
    Diagnoser { token: diagnoser.token, ..Diagnoser::new(&dc2.datacenter, "api web --dc dc1") }.wait_until_passed();
    let unknown = Diagnoser::new(&dc1.datacenter, "api web --destination-dc dc9").run(&[]);
    assert!(unknown.code == Some(1) && unknown.errors.contains("no datacenter `dc9`"), "{unknown:?}");

    // The secondary gets only the token's digest, so the primary checks both sides itself.
    let _local_db = dc1.host.start_instance("db", "primary");
    dc1.datacenter.run("intention create --allow api db");
    let from_secondary = dc2.start_caller("api", "db", "@dc1/catalog");
    from_secondary.wait_to_reach(&["primary"]);
    let reversed = Diagnoser::new(&dc1.datacenter, "api db --dc dc2");
    assert_eq!(reversed.wait_until_passed()["DestinationDatacenter"], "dc1");
    drop(from_secondary);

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

#[test]
fn an_upstream_cannot_send_the_token_to_another_secondary() {
    let primary = Datacenter::form();
    let [dc2, _dc3] =
        ["dc2", "dc3"].map(|name| Datacenter { cluster: Cluster::builder(1).secondary(name, &primary.cluster).form() });
    let host = dc2.add_host("n1", &["api"]);
    let _caller = host.start_proxy("api", &format!("--upstream web={}@dc3/catalog", free_address()));

    let wait_for_finding = |arguments, phrase: &str| {
        wait::until(phrase, || {
            let result = Diagnoser::new(&dc2, arguments).run(&[]);
            wait::holds(result.output.contains(phrase), || format!("{result:?}"))
        });
    };
    wait_for_finding("api web", "not checked in dc3: that would send it your token's secret");
    wait_for_finding("api web --destination-dc dc3", "web has no current certificate in dc3");
}

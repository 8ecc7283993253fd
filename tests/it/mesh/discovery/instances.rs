//! A caller and `carrack service list` track the instances of a service as they start, fail and stop.

use carrack_tests::{
    discovery::{Application, Datacenter},
    ports::free_address,
};
use rustix::process::Signal;
use serde_json::json;

#[test]
fn a_caller_tracks_added_failing_and_killed_instances() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &["api", "web"]);
    let list_on_agent = || host.agent.command(&datacenter.cluster.token, &["service", "list", "--format", "json"]);
    assert_eq!(list_on_agent().run().expect_json(), json!([]));

    // A proxy that listens on every interface registers its agent's address.
    let application = Application::start("one");
    let port = free_address().port();
    let flags = format!("--listen 0.0.0.0:{port} --to localhost:{} --register", application.address.port());
    let mut first = host.start_proxy("web", &flags);
    let caller = host.start_caller("api", "web");
    caller.wait_to_reach(&["one"]);

    let instances = datacenter.wait_for_health("web", &["passing"]);
    assert_eq!(instances[0]["Node"], "n1");
    assert_eq!(instances[0]["MeshAddress"], format!("127.0.0.1:{port}"));

    let mut second = host.start_instance("web", "two");
    caller.wait_to_reach(&["one", "two"]);

    second.application.stop();
    expect_one_failing_instance(&datacenter, &second.address.to_string());
    caller.wait_to_reach(&["one"]);
    assert_eq!(
        list_on_agent().run().expect_json(),
        json!([{ "Service": "web", "Instances": 2, "Passing": 1, "Warning": 0, "Unconfirmed": 0, "Critical": 1 }])
    );

    second.application.listen();
    caller.wait_to_reach(&["one", "two"]);

    second.proxy.signal(Signal::KILL);
    datacenter.wait_for_health("web", &["passing"]);
    caller.wait_to_reach(&["one"]);

    first.signal(Signal::TERM);
    first.wait_for_successful_exit();
    datacenter.wait_for_health("web", &[]);
}

fn expect_one_failing_instance(datacenter: &Datacenter, address: &str) {
    let instances = datacenter.wait_for_health("web", &["critical", "passing"]);
    let failing = instances.iter().find(|instance| instance["MeshAddress"] == address).expect("an instance is missing");
    let check = failing["FailingChecks"][0]["Name"].as_str().expect("the instance has no failing check");

    let table = datacenter.run("service list web");
    assert!(table.lines().any(|row| [address, "critical", check].iter().all(|cell| row.contains(cell))), "{table}");
}

//! An address in the catalog is only a hint, so a wrong registration cannot change the identity that a caller accepts.

use carrack_tests::{
    discovery::{Application, Datacenter},
    wait,
};

#[test]
fn a_registered_address_that_presents_another_identity_is_rejected() {
    let datacenter = Datacenter::form();
    datacenter.run("intention create --allow api db");
    let host = datacenter.add_host("n1", &["api", "db", "web"]);

    // `db` accepts `api`, so only the caller's own verification can reject the connection.
    let db = host.start_instance("db", "db");
    host.start_caller("api", "db").wait_to_reach(&["db"]);

    let application = Application::start("misregistered");
    let listener = format!("--listen 127.0.0.2:{} --to {}", db.address.port(), application.address);
    let _web = host.start_proxy("web", &format!("{listener} --register --register-address {}", db.address.ip()));
    let instances = datacenter.wait_for_health("web", &["passing"]);
    assert_eq!(instances[0]["MeshAddress"], db.address.to_string());

    let caller = host.start_caller("api", "web");
    wait::until("the caller to report the wrong identity", || {
        let failure = caller.call().expect_err("the caller accepted another service as web");
        wait::holds(failure.contains("/svc/db"), || failure)
    });

    let _correct = host.start_instance("web", "web");
    caller.wait_to_reach(&["web"]);
}

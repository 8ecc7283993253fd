//! `carrack proxy --deregister` withdraws the registration of one running proxy.

use carrack_tests::{
    command::Carrack,
    discovery::{Caller, Datacenter},
    ports::free_address,
};

#[test]
fn a_deregistered_proxy_keeps_serving_and_stays_deregistered_after_an_agent_restart() {
    let datacenter = Datacenter::form();
    let mut host = datacenter.add_host("n1", &["api", "web"]);
    let first = host.start_instance("web", "one");
    let second = host.start_instance("web", "two");
    datacenter.wait_for_health("web", &["passing", "passing"]);

    let socket = format!("--socket={}", host.socket.display());
    let deregister = |flags: &[&str]| Carrack::new([&["proxy", "--deregister", &socket], flags].concat()).run();
    let refusal = deregister(&[]).output_or_reason().unwrap_err();
    assert!(refusal.contains("select one with --service or --listen"), "{refusal}");

    deregister(&["--listen", &first.address.to_string()]).expect_output();
    assert_eq!(datacenter.wait_for_health("web", &["passing"])[0]["MeshAddress"], second.address.to_string());

    host.agent.kill();
    host.agent.start(None);
    let address = free_address();
    let proxy = host.start_proxy("api", &format!("--upstream web={address}@{}", first.address));
    Caller { proxy, address }.wait_to_reach(&["one"]);

    // Both proxies have reconnected, but only the second has registered again.
    deregister(&[]).expect_output();
    datacenter.wait_for_health("web", &[]);
}

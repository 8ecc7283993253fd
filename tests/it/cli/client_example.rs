//! Runs the example on the front page of `carrack-client` against a server.

#[path = "../../../node/client/examples/roots.rs"]
#[expect(dead_code, reason = "`main` only reads the environment")]
mod roots;

use carrack_tests::cluster::Cluster;

#[test]
fn the_example_prints_the_active_root() {
    let cluster = Cluster::form(1);
    let mut printed = Vec::new();
    let address = format!("http://{}", cluster.any().http);
    let runtime = tokio::runtime::Runtime::new().unwrap();

    runtime.block_on(roots::print_roots(&address, &cluster.token, &mut printed)).unwrap();

    let status = cluster.any().status(&cluster.token).unwrap();
    let expected = format!("{} is active, with ", status["Ca"]["ActiveRootId"].as_str().unwrap());
    assert!(String::from_utf8(printed).unwrap().starts_with(&expected));
}

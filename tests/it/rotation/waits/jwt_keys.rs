//! An unreachable secondary does not stop the issuance of JWT-SVIDs.

use carrack_tests::{
    cluster::Cluster,
    server::{Server, Start},
    wait,
};

use super::{wait_until_cleared, wait_until_reported};

const KEY_UNPUBLISHED: &str = "jwt_key_unpublished";

#[track_caller]
fn wait_for_jwt(server: &Server, token: &str) {
    wait::until(&format!("a JWT-SVID from {}", server.name), || {
        server.carrack(token, &["jwt", "get", "web", "--audience", "example"]).output_or_reason()
    });
}

#[test]
fn a_new_server_signs_while_a_secondary_is_down_and_the_status_names_the_secondary() {
    let mut primary = Cluster::form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    wait_for_jwt(primary.any(), &primary.token);

    secondary.kill_all();
    primary.add("b");
    wait_for_jwt(&primary.servers[1], &primary.token);
    wait_until_reported(&primary, KEY_UNPUBLISHED, &["dc2"]);

    secondary.server("a").start(Start::Again);
    wait_until_cleared(&primary, KEY_UNPUBLISHED, "dc2");
}

//! Vault's Go client against a server's HTTPS port. The scenarios are in `hashicorp/vault`.

use carrack_tests::{cluster::Cluster, command::Carrack, platform::Platform};
use serde_json::json;

use super::build_go_command;
use crate::isolation;

/// Creates the auth method `platform`, and returns a JWT that logs in as the service `web` for an hour.
fn create_auth_method(cluster: &Cluster) -> String {
    let platform = Platform::new();
    let mut method = platform.method("platform", &["name"]);
    method["MaxTokenTTL"] = json!("1h");
    let rule = json!({ "AuthMethod": "platform", "BindType": "service", "BindName": "${value.name}" });

    let client = cluster.client();
    for (path, body) in [("/v1/acl/auth-method", method), ("/v1/acl/binding-rule", rule)] {
        let response = client.send("PUT", path, Some(&body)).expect("the server did not respond");
        assert_eq!(response.status, 200, "{}", response.body);
    }

    platform.token(json!({ "name": "web" }))
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn the_client_logs_in_gets_certificates_and_recognizes_a_revoked_token() {
    let program = build_go_command("hashicorp", "vault");

    isolation::on_loopback(|| {
        let cluster = Cluster::form(1);
        let jwt = create_auth_method(&cluster);
        cluster.carrack(&["service", "names", "web", "--dns", "web.internal", "--ip", "10.0.0.7"]).expect_output();

        Carrack::of(&program, ["health", "issue", "sign", "renewal", "denials"])
            .env("VAULT_ADDR", format!("https://{}", cluster.any().https))
            .env("VAULT_CACERT", cluster.any().data_directory().join("server-ca.pem"))
            .env("VAULT_MAX_RETRIES", "0")
            .env("PLATFORM_JWT", jwt)
            .run()
            .expect_output();
    });
}

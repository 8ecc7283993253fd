//! Suspicious addresses and empty flags cause warnings on standard error, and do not fail the command.

use super::*;

fn assert_warns(arguments: &[&str], expected: &str) {
    let server = Canned::start(vec![("GET /v1/carrack/bundles", 200, "[]".into())]);
    let (code, output, errors) = server.run(arguments);

    assert_eq!(code, ExitCode::SUCCESS, "{errors}");
    assert!(errors.contains(&format!("warning: {expected}")), "{errors}");
    assert!(!output.contains("warning"), "{output}");
}

#[test]
fn suspicious_addresses_are_reported() {
    assert_warns(&["envoy", "bootstrap", "web", "--to", "127.1:80"], "--to: `127.1` is read as 127.0.0.1");
    assert_warns(&["envoy", "bootstrap", "web", "--upstream", "db=127.0.0.1:1@a:1,::1:7"], "--upstream db: `::1:7`");

    let routes = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&routes, "[routes]\nweb = '127.1:80'").unwrap();
    assert_warns(&["gateway", "--validate", "--routes", routes.path().to_str().unwrap()], "the route `web`: `127.1`");
}

#[test]
fn an_empty_flag_that_hides_a_value_is_reported() {
    assert_warns(&["bundle", "list", "--token", ""], "--token is empty and overrides CONSUL_HTTP_TOKEN");

    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "server_address = 'a'").unwrap();
    let path = config.path().to_str().unwrap();
    let arguments = ["config", "show", "--agent", "--config", path, "--server-address", ""];
    assert_warns(&arguments, "server_address (--server-address) is empty");
}

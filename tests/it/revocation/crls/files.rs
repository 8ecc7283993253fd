//! An agent writes CRLs to certificate files, and the CLI and the web UI report whether the program has loaded them.

use std::fs;

use carrack_tests::{agent::Agent, cluster::Cluster, wait};
use serde_json::{Value, json};

use super::{Leaf, REVOKED, VALID, Verifier, assert_contains, temporary_directory, wait_for_acknowledgement, write};

/// Returns the web UI's page for `leaf`, with slashes unescaped.
fn certificate_page(cluster: &Cluster, leaf: &Leaf) -> String {
    let browser = cluster.any().client().with_header("origin", &format!("http://{}", cluster.any().http));
    let signed_in = browser.post_form("/ui/sign-in", &format!("token={}", cluster.token)).expect("failed to sign in");
    let cookie = signed_in.header("set-cookie").and_then(|header| header.split(';').next());

    let browser = browser.with_header("cookie", cookie.expect("the response has no cookie"));
    let page = browser.send("GET", &format!("/ui/certificates/details?serial={}", leaf.serial), None);
    page.expect("the HTTP request failed").body.replace("&#x2f;", "/")
}

#[test]
fn an_agent_updates_crls_during_a_halt_and_a_subscriber_that_has_not_loaded_them_is_named() {
    let cluster = Cluster::form(1);
    let scratch = temporary_directory();
    let path = |name: &str| scratch.path().join(name);
    let base = scratch.path().display();
    write(&path("token"), &cluster.token);
    let config = format!(
        r#"
        [[files]]
        service = "web"
        directory = "{base}/web"
        token_file = "{base}/token"
        exec = "sh -c 'test ! -e {base}/broken'"
        crl = true

        [[files]]
        service = "plain"
        directory = "{base}/plain"
        token_file = "{base}/token"
        exec = "sh -c 'echo reload >> {base}/reloads'"
        "#
    );
    write(&path("agent.toml"), &config);

    let mut agent = Agent::new("agent", scratch.path());
    agent.flags = vec!["--config".into(), format!("{base}/agent.toml")];
    agent.start(Some(&cluster.agent_token("host")));
    let id = wait_for_acknowledgement(&cluster);
    let verifier = Verifier(path("web"));
    assert!(id.starts_with("agent/host/") && id.ends_with("/web"), "{id}");

    let [first, second, third, unrevoked] =
        ["first", "second", "third", "kept"].map(|service| Leaf::issue(cluster.any(), &cluster.token, service));
    let watch =
        |leaf: &Leaf, flags: &[&str]| cluster.carrack(&[&["leaf", "revoke", &leaf.serial, "--watch"], flags].concat());
    let reloads = || wait::complete_lines(path("reloads"));
    wait::until("the reload hook of the files without CRLs", reloads);
    verifier.assert(&first, VALID);

    cluster.carrack(&["ca", "halt"]).expect_output();
    assert_contains(&watch(&first, &[]).expect_output(), "enforced by 1 of 1 CRL subscriber.");
    verifier.assert(&first, REVOKED);
    assert_contains(&certificate_page(&cluster, &first), "1 of 1 enforce the revocation");

    write(&path("broken"), "");
    cluster.carrack(&["leaf", "revoke", &second.serial]).expect_output();
    wait::until("the reload hook to fail", || wait::holds(agent.log().contains("exit status: 1"), || agent.log()));
    verifier.assert(&second, REVOKED);

    // After a successful hook, the acknowledgement would follow in 2 s.
    let failed = watch(&second, &["--timeout", "4s"]);
    assert_eq!(failed.code, Some(1), "{failed:?}");
    assert_contains(&failed.output, &format!("enforced by 0 of 1 CRL subscriber.\nNot enforced in dc1: {id}\n"));

    let page = certificate_page(&cluster, &second);
    assert_contains(&page, "0 of 1 enforce the revocation");
    assert_contains(&page, &format!("Not yet: {id}"));
    assert_contains(&certificate_page(&cluster, &first), "1 of 1 enforce the revocation");
    assert_eq!(reloads().as_deref(), Ok("reload\n"), "a revocation reloaded a program that does not use CRLs");
    assert!(path("plain/plain.pem").exists() && !path("plain/crl.pem").exists());

    assert!(agent.stop(), "{}", agent.log());
    let progress = |output: &str| {
        let output: Value = serde_json::from_str(output).expect("the output is not JSON");
        let local = &output["CRLEnforcement"]["Datacenters"][0];
        json!([local["Enforcing"], local["Subscribers"], local["Pending"]])
    };
    let failed = watch(&third, &["--timeout", "1s", "--format", "json"]);
    assert_eq!((failed.code, failed.error_code().as_deref()), (Some(1), Some("pending")), "{failed:?}");
    assert_eq!(progress(&failed.output), json!([0, 1, [id]]));
    verifier.assert(&third, VALID);

    // Issuance is still halted, so the restarted agent has to update the CRLs without a new certificate.
    fs::remove_file(path("broken")).expect("failed to remove the file");
    agent.start(None);
    assert_eq!(progress(&watch(&third, &["--format", "json"]).expect_output()), json!([1, 1, []]));
    for (leaf, expected) in [(first, REVOKED), (second, REVOKED), (third, REVOKED), (unrevoked, VALID)] {
        verifier.assert(leaf, expected);
    }
    verifier.assert(path("web/web.pem"), VALID);
}

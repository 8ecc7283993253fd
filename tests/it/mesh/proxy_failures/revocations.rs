//! A client-only proxy and an upstream that keeps using a revoked certificate.

use super::*;

#[test]
fn a_revoked_upstream_is_disconnected_and_stays_rejected_while_the_agent_is_down() {
    let mut host = Host::form();
    let stolen = host.credential("web");
    let unseen = host.credential("web");
    let good = host.credential("web").serve("good");
    let to_stolen = free_address();
    let to_unseen = free_address();
    let to_any = free_address();
    let thief = stolen.serve("stolen");
    let other_thief = unseen.serve("unseen");

    let upstreams = format!(
        "--upstream web={to_stolen}@{thief} --upstream web={to_unseen}@{other_thief} --upstream web={to_any}@{thief},{good}"
    );
    let api = host.proxy("api", &upstreams);
    let (mut open, _) = greet(to_stolen).expect("failed to connect before the certificate was revoked");

    for credential in [&unseen, &stolen] {
        host.run(&format!("leaf revoke {}", credential.facts(0).serial));
    }
    assert_reset(&mut open);
    api.wait_for_log(&format!("{} of spiffe://ours.test/ns/default/dc/dc1/svc/web is revoked", stolen.facts(0).serial));

    let check = || {
        for address in [to_stolen, to_unseen] {
            greet(address).expect_err("the proxy accepted a revoked certificate");
        }
        for _ in 0..4 {
            assert_eq!(greet(to_any).expect("failed to connect through the upstream's other address").1, "good");
        }
    };
    check();

    host.agent.kill();
    api.wait_for_log("cannot receive trust bundles and revocations");
    check();

    // The proxy receives new revocations after the agent has restarted.
    host.agent.start(None);
    let later = host.credential("web");
    let listen = free_address();
    drop(api);
    let _api = host.proxy("api", &format!("--upstream web={listen}@{},{thief}", later.serve("later")));
    let (mut open, name) = greet(listen).expect("failed to connect to an upstream with a valid certificate");
    assert_eq!(name, "later");

    host.agent.kill();
    host.run(&format!("leaf revoke {}", later.facts(0).serial));
    host.agent.start(None);
    assert_reset(&mut open);
    greet(listen).expect_err("the connection succeeded although both certificates are revoked");
}

#[test]
fn an_upstream_under_a_revoked_issuer_is_disconnected() {
    let host = Host::form();
    let stolen = host.credential("web");
    let to_stolen = free_address();
    let to_new = free_address();
    let new = free_address();
    let api =
        host.proxy("api", &format!("--upstream web={to_stolen}@{} --upstream web={to_new}@{new}", stolen.serve("")));
    let (mut open, _) = greet(to_stolen).expect("failed to connect before the issuer was revoked");

    let issuer = stolen.facts(1).public_key.id;
    host.run(&format!("ca revoke --issuer {issuer} --force"));
    assert_reset(&mut open);
    api.wait_for_log(&format!("the issuing CA with key ID {issuer} is revoked"));
    greet(to_stolen).expect_err("the proxy accepted a certificate from a revoked issuer");

    // The status still lists the revoked issuer, so request a certificate to find out whether its replacement is
    // active.
    let client = host.cluster.client();
    wait::until("a certificate from the next issuer", || client.read("/v1/agent/connect/ca/leaf/web"));
    host.credential("web").serve_at(new, "new");
    greet(to_new).expect("the proxy rejected a certificate from the replacement issuer");
}

#[test]
fn an_upstream_under_a_revoked_root_is_disconnected() {
    let host = Host::form();
    let stolen = host.credential("web");
    let listen = free_address();
    let _api = host.proxy("api", &format!("--upstream web={listen}@{}", stolen.serve("")));
    let (mut open, _) = greet(listen).expect("failed to connect while the root was still valid");

    host.run("ca rotate");
    let former = wait::until("the rotation to finish", || {
        let status = host.cluster.client().read("/v1/carrack/ca?stale")?;
        status["LastRotation"]["FormerRootID"].as_str().map(str::to_owned).ok_or_else(|| status.to_string())
    });
    greet(listen).expect("the proxy rejected a certificate under a retired root that is still trusted");

    host.run(&format!("ca revoke --root {former} --force"));
    assert_reset(&mut open);
    greet(listen).expect_err("the proxy accepted a root that is no longer in the trust bundle");
}

#[test]
fn an_upstream_under_a_cross_signed_revoked_root_is_disconnected() {
    let host = Host::form();
    let valid = host.credential("web");
    host.run("ca rotate --yes --watch");
    let stolen = host.credential("web");
    let root = stolen.facts(1).authority_key_id.expect("the issuer has no authority key identifier");

    let [to_valid, to_stolen] = [free_address(), free_address()];
    let upstreams =
        format!("--upstream web={to_valid}@{} --upstream web={to_stolen}@{}", valid.serve(""), stolen.serve(""));
    let api = host.proxy("api", &upstreams);
    let (mut open, _) = greet(to_stolen).expect("failed to connect while the root was still valid");

    host.run("ca rollback");
    wait::until("the root to be retired and revoked", || {
        host.cluster.carrack(&["ca", "revoke", "--root", &root.to_string(), "--force"]).output_or_reason()
    });

    assert_reset(&mut open);
    api.wait_for_log(&format!("the issuing CA with key ID {root} is revoked"));
    greet(to_stolen).expect_err("the proxy accepted a revoked root through its cross-signed certificate");
    greet(to_valid).expect("the proxy rejected a certificate under the cross-signing root");
}

//! Federates carrack with SPIRE as docs/guides/clouds.md describes. Needs `spire-server`, `spire-agent` and
//! `ghostunnel`, which terminates mTLS for SPIRE's workload.

mod domains;

use carrack_tests::{proxy::EchoClient, wait};

use self::domains::{BILLING, BILLING_TO_WEB, CARRACK_SOCKET, Domains, Profile, SPIRE_SOCKET, WEB, WEB_TO_BILLING};
use crate::isolation;

#[test]
#[ignore = "run by .ci/full peers"]
fn https_spiffe_federation_follows_rotations_on_both_sides() {
    isolation::on_loopback(|| {
        let domains = Domains::federate(Profile::Spiffe);
        rotate_both_sides(&domains);

        domains.run("carrack bundle delete partner.org");
        for address in [BILLING_TO_WEB, WEB_TO_BILLING] {
            wait::until("mTLS to fail", || wait::holds(EchoClient::connect(address).is_err(), || address.to_string()));
        }
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn https_web_federation_follows_rotations_on_both_sides() {
    isolation::on_loopback(|| rotate_both_sides(&Domains::federate(Profile::Web)));
}

/// Replaces every root and JWT-SVID key. The old ones are revoked, so only new SVIDs can pass the checks.
fn rotate_both_sides(domains: &Domains) {
    expect_mutual_trust(domains);

    let old_token = fetch_token(domains, SPIRE_SOCKET).expect("SPIRE issued no JWT-SVID");
    rotate_spire_root(domains);
    rotate_spire_jwt_key(domains);
    expect_rejected(domains, CARRACK_SOCKET, &old_token);
    expect_mutual_trust(domains);

    let old_token = fetch_token(domains, CARRACK_SOCKET).expect("carrack issued no JWT-SVID");
    rotate_carrack(domains);
    expect_rejected(domains, SPIRE_SOCKET, &old_token);
    expect_mutual_trust(domains);
}

/// Waits until each workload has exactly the other side's current roots, and mTLS and JWT-SVIDs work both ways.
fn expect_mutual_trust(domains: &Domains) {
    for (socket, show) in [(CARRACK_SOCKET, "spire-server bundle show"), (SPIRE_SOCKET, "carrack bundle show --pem")] {
        domains.retry(&format!(
            "spire-agent api fetch x509 -socketPath {socket} -write .; {show} | diff -B - federated_bundle.0.0.pem"
        ));
    }

    wait::until("mTLS from SPIRE's workload", || EchoClient::connect(BILLING_TO_WEB));
    wait::until("mTLS from carrack's workload", || EchoClient::connect(WEB_TO_BILLING));

    for (issuer, validator, id) in [(SPIRE_SOCKET, CARRACK_SOCKET, BILLING), (CARRACK_SOCKET, SPIRE_SOCKET, WEB)] {
        let report = wait::until("a valid JWT-SVID", || validate(domains, validator, &fetch_token(domains, issuer)?));
        assert!(report.contains(id), "{report}");
    }
}

fn fetch_token(domains: &Domains, socket: &str) -> Result<String, String> {
    domains
        .field(&format!("spire-agent api fetch jwt -audience db -socketPath {socket} -output json"), "/0/svids/0/svid")
}

fn validate(domains: &Domains, socket: &str, token: &str) -> Result<String, String> {
    domains.try_run(&format!("spire-agent api validate jwt -audience db -socketPath {socket} -svid {token}"))
}

fn expect_rejected(domains: &Domains, socket: &str, token: &str) {
    wait::until("the rejection of a revoked key's JWT-SVID", || match validate(domains, socket, token) {
        Err(reason) if reason.contains("SVID is not valid") => Ok(()),
        Ok(output) | Err(output) => Err(output),
    });
}

fn rotate_spire_root(domains: &Domains) {
    let old = replace_spire_authority(domains, "x509", "Roots");

    // SPIRE's agent must move to the new root before the old one disappears.
    domains.retry(&format!(
        "spire-agent api fetch x509 -socketPath {SPIRE_SOCKET} -write .
        ! openssl x509 -in svid.0.pem -noout -ext authorityKeyIdentifier | tr -d : | grep -i {old}"
    ));
    domains.run(&format!("spire-server localauthority x509 revoke -authorityID {old}"));
}

fn rotate_spire_jwt_key(domains: &Domains) {
    let old_token = fetch_token(domains, SPIRE_SOCKET).expect("SPIRE issued no JWT-SVID");
    let old = replace_spire_authority(domains, "jwt", "JWTKeys");

    // SPIRE's agent drops its cached JWT-SVIDs when it sees the taint.
    wait::until("a new JWT-SVID", || {
        wait::holds(fetch_token(domains, SPIRE_SOCKET)? != old_token, || "the old one is still cached".into())
    });
    domains.run(&format!("spire-server localauthority jwt revoke -authorityID {old}"));
}

/// Activates a new authority once `counter` in `carrack bundle list` counts it. Taints the old one and returns its ID.
fn replace_spire_authority(domains: &Domains, kind: &str, counter: &str) -> String {
    let command = format!("spire-server localauthority {kind}");
    let old = domains.expect_field(&format!("{command} show -output json"), "/active/authority_id");
    let new = domains.expect_field(&format!("{command} prepare -output json"), "/prepared_authority/authority_id");

    wait::until("carrack to fetch the prepared authority", || {
        let count = domains.field("carrack bundle list --format json", &format!("/0/{counter}"))?;
        wait::holds(count == "2", || count.clone())
    });

    domains.run(&format!("{command} activate -authorityID {new}; {command} taint -authorityID {old}"));
    old
}

fn rotate_carrack(domains: &Domains) {
    let root = domains.expect_field("carrack status --format json", "/Ca/ActiveRootId");
    let key = domains.expect_field("carrack jwt keys --format json", "/0/ID");

    domains.run("carrack ca rotate --watch");
    domains.run(&format!("carrack ca revoke --root {root} --force; carrack jwt revoke {key}"));
}

//! The `step` CLI creates CSRs, and checks certificates, CRLs and JWT-SVIDs, as in `docs/guides/spiffe-tools.md`.

use carrack_tests::wait;

use super::required_program;
use crate::{
    isolation,
    programs::{
        code_blocks, substitute,
        tools_guide::{GUIDE, Terminal},
    },
};

/// Parts of the names of the lints that apply only to public CAs, which the guide tells users to expect.
const PUBLIC_CA_LINTS: [&str; 7] = [
    "dnsname_not_valid_tld",
    "san_uniform_resource_identifier_present",
    "_aia_",
    "cert_policy_empty",
    "certificate_policies_missing",
    "country_name_missing",
    "crl_distribution_points_missing",
];

fn assert_only_public_ca_lints_fail(terminal: &Terminal, file: &str) {
    let failures = terminal.expect(&format!(
        r#"step certificate lint {file} > lints.json
        jq -er '.lints | to_entries[] | select(.value.result | test("warn|error|fatal")).key' lints.json"#
    ));

    for lint in failures.lines() {
        assert!(PUBLIC_CA_LINTS.iter().any(|expected| lint.contains(expected)), "{file}: {lint}");
    }
}

/// Waits until `inspect_crls` prints a valid CRL that lists `web.pem`.
fn wait_until_revoked(terminal: &Terminal, inspect_crls: &str) {
    let serial = terminal.expect("step certificate inspect web.pem --format json | jq -ej .serial_number");

    wait::until("a valid CRL to list the certificate", || {
        let crls = terminal.run(inspect_crls)?;
        let is_listed = crls.split("Valid: ").any(|crl| crl.starts_with("true") && crl.contains(&serial));
        wait::holds(is_listed, || crls)
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn step_verifies_certificates_jwts_and_crls_across_a_rotation() {
    required_program("step");

    isolation::on_loopback(|| {
        let terminal = Terminal::open();
        let blocks = code_blocks(GUIDE, "step");
        let [sign, revoke, inspect_crls, verify_jwt] = &blocks[..] else { panic!("expected four examples") };

        for key_type in ["EC", "RSA", "OKP"] {
            terminal.expect(&substitute(sign, &[("--force", &format!("--force --kty {key_type}"))]));
        }

        terminal.rotate();
        terminal.expect(sign);
        terminal.expect("step certificate verify web.pem --roots new-root.pem");

        terminal.expect("sed '1,/END/d' web.pem > issuer.pem");
        for file in ["web.pem", "issuer.pem", "new-root.pem"] {
            assert_only_public_ca_lints_fail(&terminal, file);
        }

        assert!(terminal.expect(verify_jwt).contains("/dc/dc1/svc/web"));
        let error = terminal.run(&substitute(verify_jwt, &[("--aud db", "--aud other")])).unwrap_err();
        assert!(error.contains("invalid audience"), "{error}");

        terminal.expect(revoke);
        wait_until_revoked(&terminal, inspect_crls);
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn the_acme_client_of_step_is_refused_for_lack_of_an_external_account_binding() {
    required_program("step");

    isolation::on_loopback(|| {
        let order = r#"eval "$(carrack acme credential create web)"
            step ca certificate web.internal web.pem web.key --acme "$ACME_DIRECTORY" --root "$CARRACK_CACERT" \
              --http-listen 127.0.0.1:8080"#;

        let error = Terminal::open().run(order).unwrap_err();
        assert!(error.contains("needs an external account binding"), "{error}");
    });
}

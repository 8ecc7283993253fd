//! spiffe-helper writes X.509 and JWT files with the configuration from `docs/guides/spiffe-tools.md`. The `step` CLI
//! verifies them.

use carrack_tests::wait;

use super::required_program;
use crate::{
    isolation,
    programs::{
        code_blocks, substitute,
        tools_guide::{GUIDE, Terminal},
    },
};

const READ_SERIAL: &str = "openssl x509 -in certs/web.pem -noout -serial | cut -d= -f2 | grep .";

/// Checks that the files hold a matching key, certificate and JWT-SVID of `web`, which verify with the written bundles.
fn verify_files(terminal: &Terminal) -> Result<String, String> {
    terminal.run(
        r#"step certificate verify certs/web.pem --roots certs/roots.pem --host web.internal
        test "$(openssl x509 -in certs/web.pem -noout -pubkey)" = "$(openssl pkey -in certs/web.key -pubout)"
        jq -r '.[env.TRUST_DOMAIN] | @base64d' certs/jwt-bundle.json > jwks.json
        step crypto jwt verify --jwks jwks.json --aud db --subtle < certs/db.jwt > claims.json
        jq -e '.payload.sub | endswith("/svc/web")' claims.json"#,
    )
}

fn revoke_and_wait_for_replacement(terminal: &Terminal) {
    let revoked = wait::until("a serial number", || terminal.run(READ_SERIAL));
    terminal.expect(&format!("carrack leaf revoke {revoked}"));

    wait::until("the revoked certificate to be replaced", || {
        wait::holds(terminal.run(READ_SERIAL)? != revoked, || "the serial number is unchanged".into())?;
        verify_files(terminal)
    });
}

#[test]
#[ignore = "run by .ci/full peers"]
fn the_files_follow_a_revocation_a_restart_and_a_rotation() {
    required_program("spiffe-helper");
    required_program("step");

    isolation::on_loopback(|| {
        let mut terminal = Terminal::open();
        let blocks = code_blocks(GUIDE, "spiffe-helper");
        let helper = blocks[1].trim();
        terminal.shell.write("helper.conf", &substitute(&blocks[0], &[("/path/to/", &terminal.shell.host.path(""))]));

        // `api` sorts first, so only the hint selects `web`.
        terminal.expect(
            "carrack acl binding-rule create --method unix --selector 'unix.uid == 0' \
             --bind-type service --bind-name api",
        );
        terminal.expect(&format!("mkdir certs; timeout -s KILL 120 {helper} -daemon-mode=false"));
        verify_files(&terminal).unwrap();

        terminal.start_jobs(&format!("rm certs/*; {helper} &"));
        wait::until("the daemon's files", || verify_files(&terminal));
        revoke_and_wait_for_replacement(&terminal);

        terminal.stop_cluster();
        verify_files(&terminal).unwrap();
        terminal.start_cluster();

        terminal.rotate();
        wait::until("a certificate under the new root", || {
            terminal.run("step certificate verify certs/web.pem --roots new-root.pem")?;
            verify_files(&terminal)
        });
    });
}

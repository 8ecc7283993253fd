//! Follows `docs/runbooks/all-servers-lost.md` for a primary that returns at new addresses.

use carrack_tests::wait;

use super::{
    deployment::{Datacenter, assert_keys_are_encrypted, copy_configuration, start_handshakes, verify_and_stop},
    machine::{Machine, isolated},
    retire_lost_servers::{obtain_unmanaged_certificate, retire_lost_servers},
    runbook::Runbook,
};

#[test]
#[ignore = "run by .ci/full runbooks"]
fn a_primary_is_recovered_from_a_backup() {
    isolated(|| {
        let mut dc1 = Datacenter::form_primary(1);
        let dc2 = Datacenter::form_secondary(2, 3, &dc1);
        let mesh = start_handshakes(&[&dc1, &dc2]);
        let root = dc1.active_root();
        obtain_unmanaged_certificate(&dc1);

        // Only the secondary will know that this token was deleted.
        let token = dc1.first().query("acl token create --service-identity leaked");
        let accessor = token["AccessorID"].as_str().expect("the token has no accessor");
        wait_for_token(&dc2, accessor, true);
        dc1.first().run(&format!("carrack snapshot save dc1.snap; carrack acl token delete {accessor}"));
        wait_for_token(&dc2, accessor, false);

        let lost = dc1.servers.remove(0);
        dc1.add_machines(&["10.0.3.1", "10.0.3.2", "10.0.3.3"]);
        lost.copy_to(dc1.first(), "dc1.snap");
        lost.copy_to(dc1.first(), "recovery.key");
        lost.destroy();

        let mut runbook = Runbook::open("all-servers-lost");
        runbook.step(1, dc1.first());
        runbook.step(2, dc1.first());
        // The server's first start would encrypt plaintext keys, and hide that they had been on the disk.
        assert_keys_are_encrypted(dc1.first());

        runbook.step_on_each(3, &dc2.servers);
        runbook.step(4, dc1.first());
        wait_for_token(&dc1, accessor, false);
        assert_eq!(dc1.active_root(), root);

        copy_configuration(dc1.first(), &dc1.servers[1..]);
        runbook.step_on_each(5, &dc1.servers[1..]);
        runbook.step(6, &dc1.agent);
        dc1.agent.wait_until_ready();

        // A server can rejoin only if step 3 has kept the secondary's formation list.
        replace_disk(&dc2.servers[2]);
        dc2.wait_for_encrypted_voters();

        dc2.first().run_until_success("carrack status --quiet");
        runbook.step_on_each(7, &dc2.servers);
        runbook.step(8, dc1.first());
        retire_lost_servers(&dc1, &[&dc1, &dc2]);

        // The secondary must find the primary without the address from step 3.
        for server in &dc2.servers {
            assert!(!server.run("cat /etc/carrack/server.env").contains("CARRACK_SERVER_ADDRESS"));
            server.run("systemctl restart carrack-server");
            server.wait_until_ready();
        }

        runbook.final_check(dc1.first());
        runbook.final_check(dc2.first());
        verify_and_stop(&[&dc1, &dc2], &mesh);
    });
}

#[track_caller]
fn wait_for_token(datacenter: &Datacenter, accessor: &str, must_exist: bool) {
    wait::until("the change of the token to arrive", || {
        let tokens = datacenter.first().query("acl token list").to_string();
        wait::holds(tokens.contains(accessor) == must_exist, || tokens)
    });
}

fn replace_disk(server: &Machine) {
    server.run("systemctl stop carrack-server; rm -r /var/lib/carrack; systemctl start carrack-server");
    server.wait_until_ready();
}

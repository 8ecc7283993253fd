//! Follows `docs/runbooks/retire-lost-servers.md`, which ends a recovery or a promotion.

use super::{deployment::Datacenter, runbook::Runbook};

/// Obtains or renews a certificate that no agent manages, like that of an ACME client.
pub(super) fn obtain_unmanaged_certificate(datacenter: &Datacenter) {
    datacenter.agent.run("carrack leaf get unmanaged --out unmanaged");
}

/// Replaces the root. The issuance log of `primary` must contain an unmanaged certificate.
pub(super) fn retire_lost_servers(primary: &Datacenter, datacenters: &[&Datacenter]) {
    let server = primary.first();
    let old_root = primary.active_root();
    assert!(server.run("carrack status").contains("can still sign"));

    let mut runbook = Runbook::open("retire-lost-servers");
    server.export("OLD_ROOT", &old_root);
    runbook.step(1, server);

    // An operator who overlooks a certificate in step 2 must not cut it off.
    assert!(runbook.step(3, server).contains("unmanaged"));
    let refusal = server.try_run(runbook.commands("Steps 4")).expect_err("a root in use was revoked");
    assert!(refusal.contains("in use"), "{refusal}");

    obtain_unmanaged_certificate(primary);
    for datacenter in datacenters {
        runbook.step(3, datacenter.first());
    }

    // The command also refuses until each secondary has reported its last renewal.
    server.run_until_success(runbook.commands("Steps 4"));
    runbook.step(5, server);
    runbook.final_check(server);

    let bundle = server.query("ca roots");
    assert_eq!(bundle["Roots"].as_array().map(Vec::len), Some(1), "{bundle}");
    assert_ne!(bundle["ActiveRootID"], old_root);
}

//! Follows `docs/runbooks/lost-primary.md`, and the runbooks to which its steps refer.

use super::{
    deployment::{Datacenter, copy_configuration, start_handshakes, verify_and_stop},
    machine::{Machine, isolated},
    retire_lost_servers::{obtain_unmanaged_certificate, retire_lost_servers},
    runbook::{Runbook, printed_token},
};

#[test]
#[ignore = "run by .ci/full runbooks"]
fn a_secondary_is_promoted_and_the_primary_is_rebuilt() {
    isolated(|| {
        let mut dc1 = Datacenter::form_primary(1);
        let dc2 = Datacenter::form_secondary(2, 3, &dc1);
        let dc3 = Datacenter::form_secondary(3, 1, &dc1);
        let mesh = start_handshakes(&[&dc1, &dc2, &dc3]);
        let root = dc1.active_root();
        obtain_unmanaged_certificate(&dc2);

        dc1.first().run("carrack snapshot save dc1.snap");
        for secondary in [&dc2, &dc3] {
            dc1.first().copy_to(secondary.first(), "dc1.snap");
            dc1.first().copy_to(secondary.first(), "recovery.key");
        }

        dc2.first().run_until_success("carrack federation list | grep dc3");
        dc1.servers.drain(..).for_each(Machine::destroy);
        dc2.first().run_until_success("! carrack status --quiet");

        let mut runbook = Runbook::open("lost-primary");
        runbook.step(1, dc3.first());
        runbook.step(1, dc2.first());
        runbook.step(2, dc2.first());

        // Although dc3 has followed already, the steps of earlier releases must keep working.
        let mut reattach = Runbook::open("reattach");
        let output = reattach.run("Reattach a datacenter 1", dc2.first());
        dc3.first().export("FEDERATION_TOKEN", printed_token(&output));
        reattach.run("Reattach a datacenter 2", dc3.first());

        runbook.step(4, dc2.first());
        rebuild(&mut dc1, &dc2, &mut reattach);
        reattach.final_check(dc3.first());
        assert_eq!(dc1.active_root(), root);

        let datacenters = [&dc2, &dc1, &dc3];
        retire_lost_servers(&dc2, &datacenters);
        for datacenter in datacenters {
            runbook.final_check(datacenter.first());
            assert_eq!(datacenter.first().query("federation show")["Primary"], "dc2");
        }

        verify_and_stop(&datacenters, &mesh);
    });
}

fn rebuild(dc1: &mut Datacenter, primary: &Datacenter, reattach: &mut Runbook) {
    let mut runbook = Runbook::open("rebuild-primary");
    dc1.add_machines(&["10.0.3.1", "10.0.3.2", "10.0.3.3"]);
    runbook.step(1, dc1.first());
    copy_configuration(dc1.first(), &dc1.servers[1..]);

    let output = runbook.step(2, primary.first());
    for server in &dc1.servers {
        server.export("FEDERATION_TOKEN", printed_token(&output));
    }
    runbook.step_on_each(3, &dc1.servers);
    runbook.step_on_each(4, &dc1.servers);

    let output = reattach.run("Reattach an agent 1", dc1.first());
    dc1.agent.export("AGENT_TOKEN", printed_token(&output));
    reattach.run("Reattach an agent 2", &dc1.agent);
    dc1.agent.wait_until_ready();

    runbook.step(7, dc1.first());
    assert!(runbook.final_check(dc1.first()).contains(&dc1.agent.name));
}

//! Follows `docs/runbooks/lost-quorum.md`.

use std::cmp::Reverse;

use super::{
    deployment::{Datacenter, copy_configuration, start_handshakes, verify_and_stop},
    machine::{Machine, isolated},
    runbook::Runbook,
};

#[test]
#[ignore = "run by .ci/full runbooks"]
fn one_survivor_restores_the_quorum() {
    isolated(|| {
        // Losing two of four servers leaves a survivor that is not chosen.
        let mut dc1 = Datacenter::form_primary(4);
        let dc2 = Datacenter::form_secondary(2, 1, &dc1);
        let mesh = start_handshakes(&[&dc1, &dc2]);
        let root = dc1.active_root();

        dc1.first().run("carrack intention create --deny intruder db");
        dc1.servers.drain(..2).for_each(Machine::destroy);
        dc1.first().run_until_success("! carrack status --quiet");

        let mut runbook = Runbook::open("lost-quorum");
        dc1.servers.sort_by_cached_key(|server| Reverse(metric_value(&runbook.step(1, server))));
        runbook.step(2, &dc1.servers[1]);
        runbook.step(3, dc1.first());

        dc1.add_machines(&["10.0.0.1", "10.0.0.2"]);
        copy_configuration(dc1.first(), &dc1.servers[2..]);
        runbook.step_on_each(4, &dc1.servers[1..]);

        dc1.wait_for_encrypted_voters();
        runbook.step(6, &dc1.servers[1]);
        runbook.final_check(dc1.first());

        assert_eq!(dc1.active_root(), root);
        assert!(dc1.first().run("carrack intention list").contains("intruder"));
        verify_and_stop(&[&dc1, &dc2], &mesh);
    });
}

fn metric_value(line: &str) -> u64 {
    let value = line.split_whitespace().last().and_then(|value| value.parse().ok());
    value.unwrap_or_else(|| panic!("expected a metric, found `{line}`"))
}

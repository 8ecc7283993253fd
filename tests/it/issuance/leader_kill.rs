//! The leader is killed repeatedly under load. Every certificate that a client received is in the issuance log exactly
//! once.

use std::time::Duration;

use carrack_tests::{cluster::Cluster, issuance::IssuanceLog, load::Load, server::Start, wait};

const CLIENTS: usize = 8;

#[test]
fn three_leader_kills_under_load_lose_or_duplicate_no_certificate() {
    kill_leaders_under_load(3);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn twenty_leader_kills_under_load_lose_or_duplicate_no_certificate() {
    kill_leaders_under_load(20);
}

fn kill_leaders_under_load(kills: usize) {
    let mut cluster = Cluster::form(3);
    let load = Load::start(&cluster, CLIENTS);
    load.wait_for_one_after(wait::now());

    let mut gaps: Vec<Duration> = (0..kills).map(|_| kill_and_restart_the_leader(&mut cluster, &load)).collect();
    let received = load.stop();

    let logs = cluster.issuance_logs();
    for (log, server) in logs.iter().zip(&cluster.servers) {
        log.check_chain();
        let recorded = log.by_serial();
        for certificate in &received {
            let found = recorded.get(certificate.serial.as_str());
            assert_eq!(
                found,
                Some(&certificate.digest.as_str()),
                "certificate {} is missing or different in the issuance log of {}",
                certificate.serial,
                server.name
            );
        }
    }

    gaps.sort();
    print_measurements(&received.len(), &logs[0], &gaps);
}

/// Kills the leader, and returns the time until a client receives a certificate that it requested after the kill.
fn kill_and_restart_the_leader(cluster: &mut Cluster, load: &Load) -> Duration {
    let leader = cluster.leader();
    let killed_at = wait::now();
    cluster.server(&leader).kill();
    let gap = load.wait_for_one_after(killed_at);

    cluster.server(&leader).start(Start::Again);
    cluster.server(&leader).wait_until_ready();
    cluster.wait_until_caught_up();
    gap
}

#[expect(clippy::print_stdout, reason = "the measurements are part of the test's output")]
fn print_measurements(received: &usize, log: &IssuanceLog, gaps: &[Duration]) {
    let median = gaps[gaps.len() / 2];
    let longest = gaps[gaps.len() - 1];
    println!("{received} certificates received, {} recorded, {} leaders killed", log.length, gaps.len());
    println!("from a kill to the next certificate: median {median:.1?}, longest {longest:.1?}");
}

//! Two datacenters of real servers and agents rotate roots, revoke certificates and complete handshakes under kills,
//! pauses, partitions and packet loss. The servers encrypt their keys, and the agents under faults are CRL subscribers.
//! One more agent in each datacenter is killed and never returns.
//!
//! The test reruns itself in a new network namespace, so its firewall rules affect nothing else. It needs root.

mod faults;
mod procedures;
mod programs;
mod sidecars;
mod workloads;

use std::{collections::BTreeSet, env, fs, path::Path, process::Command, thread, time::Duration};

use carrack_tests::{
    agent::Agent,
    binary,
    cluster::Cluster,
    key_encryption::{set_wrapping_keys, write_wrapping_key},
    mesh::Mesh,
    server::Start,
    wait,
};

use self::{
    faults::{Faults, Random, launcher},
    programs::{MonitoredProgram, PROBE_INTERVAL},
    workloads::Workloads,
};

const TEST: &str = "chaos::a_federation_loses_no_write_and_accepts_nothing_revoked";
/// The variable that is set inside the network namespace.
const IS_ISOLATED: &str = "CARRACK_CHAOS_ISOLATED";
/// After this many faults, the federation gets time to recover, and must then finish a rotation.
const FAULTS_PER_ROUND: usize = 50;
const AGENTS_PER_DATACENTER: usize = 2;
const WORKLOADS_PER_AGENT: usize = 10;
/// The full load would starve unoptimized servers.
const UNOPTIMIZED_WORKLOADS_PER_AGENT: usize = 2;
const UNOPTIMIZED_HANDSHAKE_PAUSE: Duration = Duration::from_millis(500);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

fn number_from_environment(name: &str) -> Option<usize> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|error| panic!("{name} is not a number: {error}")))
}

/// Restarts each server with a wrapping key, and in its own group.
fn prepare_servers(datacenters: &mut [Cluster], directory: &Path) {
    for (number, server) in datacenters.iter_mut().flat_map(|cluster| &mut cluster.servers).enumerate() {
        server.stop();
        server.program = Some(launcher(directory, number));
        set_wrapping_keys(server, (&write_wrapping_key(&directory.join(format!("key-{number}"))), None));
        server.start(Start::Again);
        server.wait_until_ready();
    }
}

/// Starts an agent in its own group. It writes a certificate and the CRLs to the directory `files-NUMBER`, and the
/// files of the returned program.
fn start_agent(cluster: &Cluster, directory: &Path, number: usize) -> (Agent, MonitoredProgram) {
    let monitored = MonitoredProgram::new(cluster, format!("host-{number}"));
    let token = directory.join(format!("token-{number}"));
    let config = directory.join(format!("config-{number}"));
    let files = directory.join(format!("files-{number}"));

    let table = format!("[[files]]\nservice = 'db'\ndirectory = {files:?}\ntoken_file = {token:?}\ncrl = true\n");
    fs::write(&token, &cluster.token).expect("failed to write the token file");
    fs::write(&config, table + &monitored.program.files_table(&token)).expect("failed to write the configuration");

    let mut agent = Agent::new(&monitored.node, directory);
    agent.program = Some(launcher(directory, number));
    agent.flags = vec![format!("--config={}", config.display())];
    agent.start(Some(&cluster.agent_token(&monitored.node)));

    agent.wait_until_ready();
    wait::until("the agent to write the CRLs", || fs::metadata(files.join("crl.pem")).map_err(|_| agent.log()));
    wait::until("the program to load its files", || monitored.program.loaded().map_err(|_| agent.log()));
    (agent, monitored)
}

/// Checks that the primary's status names the lost agent of each datacenter, and then dismisses that agent.
fn dismiss_lost_agents(datacenters: &[Cluster], programs: &[MonitoredProgram]) {
    for (cluster, program) in datacenters.iter().zip(programs) {
        let party = program.party();
        wait::until(&format!("the primary to report {party}"), || {
            let result = datacenters[0].carrack(&["status", "--quiet"]);
            wait::holds(result.code == Some(3) && result.output.contains(&party), || format!("{result:?}"))
        });

        cluster.carrack(&["ca", "dismiss", "--party", &party]).expect_output();
    }
}

fn wait_for_clean_status(cluster: &Cluster) {
    for server in &cluster.servers {
        wait::until_within(&format!("a clean status on {}", server.name), RECOVERY_TIMEOUT, || {
            let problems = server.status(&cluster.token)?["Problems"].take();
            wait::holds(problems.as_array().is_some_and(Vec::is_empty), || problems.to_string())?;
            server.carrack(&cluster.token, &["status"]).output_or_reason()
        });
    }
}

/// Checks that every server has every acknowledged write.
fn check_writes(datacenters: &[Cluster], workloads: &Workloads) {
    for (number, cluster) in datacenters.iter().enumerate() {
        for server in &cluster.servers {
            let client = server.client().with_token(&cluster.token);
            wait::until("every acknowledged intention", || {
                let all = client.read("/v1/connect/intentions?stale")?;
                let found =
                    all.as_array().into_iter().flatten().filter_map(|intention| intention["DestinationName"].as_str());
                let found = BTreeSet::from_iter(found);
                let mut lost = workloads.destinations();
                lost.retain(|destination| !found.contains(destination.as_str()));
                wait::holds(lost.is_empty(), || format!("{} lacks {lost:?}", server.name))
            });
            assert!(!server.log().contains("panicked"), "{}", server.log());
        }

        let logs = cluster.issuance_logs();
        let recorded = logs[0].by_serial();
        let mut lost = workloads.serials_from(number);
        lost.retain(|serial| !recorded.contains_key(serial.as_str()));
        assert!(lost.is_empty(), "the issuance log lacks {lost:?}");
    }
}

#[test]
#[ignore = "run by .ci/full chaos"]
fn a_federation_loses_no_write_and_accepts_nothing_revoked() {
    if env::var_os(IS_ISOLATED).is_none() {
        // The build may need the network.
        binary::carrack();

        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "sh", "-c", r#"ip link set lo up && exec "$0" "$@""#]).arg(env::current_exe().unwrap());
        let status = unshare.args(["--ignored", "--nocapture", "--exact", TEST]).env(IS_ISOLATED, "1").status();
        assert!(status.expect("failed to run `unshare` (from util-linux)").success());
        return;
    }

    let default_total = if binary::is_test_build() { FAULTS_PER_ROUND } else { 1000 };
    let total = number_from_environment("CARRACK_CHAOS_FAULTS").unwrap_or(default_total);
    let seed = number_from_environment("CARRACK_CHAOS_SEED").unwrap_or_else(|| std::process::id() as usize);
    println!("CARRACK_CHAOS_SEED={seed}");

    let directory = tempfile::tempdir().unwrap();
    let primary = Cluster::form(3);
    primary.carrack(&["intention", "create", "--allow", "*", "db"]).expect_output();
    let secondary = Cluster::builder(3).secondary("dc2", &primary).form();
    let mut datacenters = [primary, secondary];
    prepare_servers(&mut datacenters, directory.path());

    let servers = datacenters.iter().map(|cluster| cluster.servers.len()).sum::<usize>();
    let numbers = servers..servers + datacenters.len() * AGENTS_PER_DATACENTER;
    let (mut agents, programs): (Vec<_>, Vec<_>) =
        numbers.clone().map(|number| start_agent(&datacenters[number % 2], directory.path(), number)).unzip();

    // An absent agent delays rotations, so these agents are lost only for the last quarter of the rounds.
    let lost_programs = [0, 1].map(|number| MonitoredProgram::new(&datacenters[number], format!("lost-{number}")));
    let mut lost_agents = [0, 1].map(|number| lost_programs[number].start_agent(&datacenters[number]));
    let loss_round = total.div_ceil(FAULTS_PER_ROUND) * 3 / 4;

    let clients = Vec::from_iter(agents.iter().map(|agent| agent.client().with_token(&datacenters[0].token)));
    let mesh = if binary::is_test_build() {
        Mesh::start_with_pause(&clients, UNOPTIMIZED_WORKLOADS_PER_AGENT, UNOPTIMIZED_HANDSHAKE_PAUSE)
    } else {
        Mesh::start(&clients, WORKLOADS_PER_AGENT)
    };
    let files = numbers.map(|number| directory.path().join(format!("files-{number}")));
    let workloads = Workloads::new(&datacenters, clients, files.collect());

    thread::scope(|scope| {
        let _running = workloads.start(scope, &mesh);
        for program in programs.iter().chain(&lost_programs) {
            let workloads = &workloads;
            let mesh = &mesh;
            scope.spawn(move || workloads.repeat(PROBE_INTERVAL, |_| program.probe(mesh)));
        }

        let mut faults = Faults::new(&mut datacenters, &mut agents, Random::new(seed));
        for (round, injected) in (0..total).step_by(FAULTS_PER_ROUND).enumerate() {
            if round == loss_round {
                // Even in a run of one round, the agents first take part in a rotation.
                wait::until_within("the first rotation", RECOVERY_TIMEOUT, || {
                    wait::holds(workloads.rotations() > 0, || workloads.rotation_status())
                });
                lost_agents.iter_mut().for_each(Agent::kill);
            }

            let rotations = workloads.rotations();
            faults.inject(FAULTS_PER_ROUND.min(total - injected));
            workloads.wait_until_revocations_are_enforced(RECOVERY_TIMEOUT);
            wait::until_within("a rotation", RECOVERY_TIMEOUT, || {
                wait::holds(workloads.rotations() > rotations, || workloads.rotation_status())
            });

            if round >= loss_round {
                lost_programs.iter().for_each(|program| program.expect_reported_failure(RECOVERY_TIMEOUT));
            }
            for program in programs.iter().chain(&lost_programs) {
                println!("{}", program.summary());
                program.assert_no_violation();
            }

            println!("{:?}; {} handshakes; {}", faults.counts(), mesh.handshakes(), workloads.summary());
            let failures = [mesh.failures(), workloads.violations()].concat();
            assert!(failures.is_empty(), "{failures:#?}");
        }
    });

    check_writes(&datacenters, &workloads);
    workloads.wait_until_revocations_are_enforced(RECOVERY_TIMEOUT);
    assert_eq!([mesh.failures(), workloads.violations()].concat(), [""; 0]);
    agents.iter().for_each(|agent| assert!(!agent.log().contains("panicked"), "{}", agent.log()));
    println!("no write was lost; {} handshakes; {}", mesh.handshakes(), workloads.summary());

    dismiss_lost_agents(&datacenters, &lost_programs);
    datacenters.iter().for_each(wait_for_clean_status);
}

//! Injects overlapping faults into real processes. Each process runs in its own group, by which the firewall recognizes
//! its packets. Its HTTP port stays reachable, so clients also talk to an isolated leader.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use carrack_tests::{
    agent::Agent,
    binary,
    cluster::Cluster,
    script,
    server::{Server, Start},
    wait,
};

/// The group ID of the first process.
const FIRST_GROUP: usize = 61_000;
/// Three faults can take a datacenter's quorum and the WAN at the same time.
const CONCURRENT_MAX: usize = 3;
const LOSS_PERCENT: u32 = 30;
const TICK: Duration = Duration::from_millis(50);

/// Returns a program that runs carrack in the group of the process `number`. The servers are numbered before the agents.
pub(super) fn launcher(directory: &Path, number: usize) -> PathBuf {
    let path = directory.join(format!("carrack-{number}"));
    let carrack = binary::carrack().display();
    script::write(&path, &format!("exec setpriv --regid {} --clear-groups '{carrack}' \"$@\"", FIRST_GROUP + number));
    path
}

/// Returns the nftables expression that matches the packets of the process `number`.
pub(super) fn sent_by(number: usize) -> String {
    format!("meta skgid {}", FIRST_GROUP + number)
}

/// Replaces the firewall's rules, each of which ends with a semicolon.
pub(super) fn set_firewall(rules: &str) {
    let table = format!(
        "add table inet chaos; flush table inet chaos; \
         table inet chaos {{ chain output {{ type filter hook output priority 0; {rules}}}; }}"
    );

    let output = Command::new("nft").arg(&table).output().expect("failed to run `nft` (from nftables)");
    assert!(output.status.success(), "{table}: {output:?}");
}

/// A seeded sequence of numbers.
pub(super) struct Random(DefaultHasher);

impl Random {
    pub(super) fn new(seed: usize) -> Self {
        let mut hasher = DefaultHasher::new();
        seed.hash(&mut hasher);
        Self(hasher)
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0.write_u8(0);
        usize::try_from(self.0.finish() % bound as u64).expect("the remainder is below a `usize`")
    }

    fn milliseconds(&mut self, least: usize, most: usize) -> Duration {
        Duration::from_millis((least + self.below(most - least)) as u64)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Kill,
    Pause,
    Partition,
    PacketLoss,
}

enum Target<'a> {
    Server(&'a mut Server),
    Agent(&'a mut Agent),
    /// The WAN ports of all servers.
    Wan(Vec<u16>),
}

impl Target<'_> {
    /// Starts or ends a fault of the process itself.
    fn set(&mut self, fault: Fault, is_active: bool) {
        match (self, fault, is_active) {
            (Self::Server(server), Fault::Kill, true) => server.kill(),
            (Self::Server(server), Fault::Kill, false) => server.start(Start::Again),
            (Self::Server(server), Fault::Pause, true) => server.pause(),
            (Self::Server(server), Fault::Pause, false) => server.resume(),
            (Self::Agent(agent), Fault::Kill, true) => agent.kill(),
            (Self::Agent(agent), Fault::Kill, false) => agent.start(None),
            (Self::Agent(agent), Fault::Pause, true) => agent.pause(),
            (Self::Agent(agent), Fault::Pause, false) => agent.resume(),
            _ => {}
        }
    }

    /// Returns the nftables expressions that match the target's packets.
    fn packets(&self, number: usize) -> Vec<String> {
        let sent = |http: u16| format!("{} tcp sport != {http}", sent_by(number));
        match self {
            Self::Server(server) => {
                let received =
                    [server.raft, server.grpc, server.wan].map(|address| format!("tcp dport {}", address.port()));
                [sent(server.http.port())].into_iter().chain(received).collect()
            }
            Self::Agent(agent) => vec![sent(agent.http.port())],
            Self::Wan(ports) => {
                ports.iter().flat_map(|port| [format!("tcp sport {port}"), format!("tcp dport {port}")]).collect()
            }
        }
    }
}

pub(super) struct Faults<'a> {
    targets: Vec<Target<'a>>,
    /// The current fault of each affected target, and when it ends.
    active: BTreeMap<usize, (Fault, Instant)>,
    counts: BTreeMap<Fault, u64>,
    random: Random,
}

impl<'a> Faults<'a> {
    pub(super) fn new(datacenters: &'a mut [Cluster], agents: &'a mut [Agent], random: Random) -> Self {
        let wan = Target::Wan(
            datacenters.iter().flat_map(|cluster| &cluster.servers).map(|server| server.wan.port()).collect(),
        );
        let servers = datacenters.iter_mut().flat_map(|cluster| &mut cluster.servers).map(Target::Server);
        let targets = servers.chain(agents.iter_mut().map(Target::Agent)).chain([wan]).collect();
        Self { targets, active: BTreeMap::new(), counts: BTreeMap::new(), random }
    }

    pub(super) const fn counts(&self) -> &BTreeMap<Fault, u64> {
        &self.counts
    }

    /// Injects `count` faults, and returns when the last one is healed.
    pub(super) fn inject(&mut self, count: usize) {
        for _ in 0..count {
            let next = wait::now() + self.random.milliseconds(100, 1500);
            self.end_faults_while(|faults| wait::now() < next || faults.active.len() == CONCURRENT_MAX);
            self.start_fault();
        }
        self.end_faults_while(|faults| !faults.active.is_empty());
    }

    fn start_fault(&mut self) {
        let healthy = Vec::from_iter((0..self.targets.len()).filter(|number| !self.active.contains_key(number)));
        let number = healthy[self.random.below(healthy.len())];
        let kinds = match &mut self.targets[number] {
            Target::Wan(_) => &[Fault::Partition, Fault::PacketLoss][..],
            Target::Server(server) => match server.exit_status() {
                Some(status) => panic!("{} exited with {status}\n{}", server.name, server.log_tail()),
                None => &[Fault::Kill, Fault::Pause, Fault::Partition, Fault::PacketLoss],
            },
            Target::Agent(_) => &[Fault::Kill, Fault::Pause, Fault::Partition, Fault::PacketLoss],
        };
        let fault = kinds[self.random.below(kinds.len())];

        // A few faults outlast the keepalive timeouts.
        let longest = if self.random.below(20) == 0 { 20_000 } else { 3000 };
        self.active.insert(number, (fault, wait::now() + self.random.milliseconds(200, longest)));
        *self.counts.entry(fault).or_default() += 1;

        self.targets[number].set(fault, true);
        self.update_firewall();
    }

    fn end_faults_while(&mut self, condition: impl Fn(&Self) -> bool) {
        while condition(self) {
            thread::sleep(TICK);
            for (number, (fault, _)) in Vec::from_iter(self.active.extract_if(.., |_, (_, end)| *end <= wait::now())) {
                self.targets[number].set(fault, false);
                self.update_firewall();
            }
        }
    }

    fn update_firewall(&self) {
        let rules = self.active.iter().flat_map(|(number, (fault, _))| {
            let verdict = match fault {
                Fault::Kill | Fault::Pause => return Vec::new(),
                Fault::Partition => "drop".into(),
                Fault::PacketLoss => format!("numgen random mod 100 < {LOSS_PERCENT} drop"),
            };
            self.targets[*number].packets(*number).iter().map(|packets| format!("{packets} {verdict}; ")).collect()
        });

        set_firewall(&String::from_iter(rules));
    }
}

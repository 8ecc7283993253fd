//! Tests of the announcements with which servers detect moved and cloned agents.

use super::*;

const KEY: Digest = Digest([7; 32]);

/// The connected agents of two servers.
struct ServerPair {
    one: Arc<ConnectedAgents>,
    other: Arc<ConnectedAgents>,
}

impl ServerPair {
    fn new() -> Self {
        Self { one: Arc::default(), other: Arc::default() }
    }

    fn exchange_announcements(&self) {
        for (from, to) in [(&self.one, &self.other), (&self.other, &self.one)] {
            while let Some(announcement) = from.next_announcement() {
                from.handle_responses(vec![to.find_cloned_agents(announcement)]);
            }
        }
    }

    /// Runs `rounds` rounds of clone scans and announcements.
    async fn run_rounds(&self, rounds: u32) {
        for _ in 0..rounds {
            tokio::time::advance(REANNOUNCE_INTERVAL).await;
            self.one.scan_for_clones();
            self.other.scan_for_clones();
            self.exchange_announcements();
        }
    }
}

fn connect(agents: &Arc<ConnectedAgents>, host: u8, process: u64) -> AgentPresence {
    agents.register_stream(
        KEY,
        &Name::parse("name", "web-1").unwrap(),
        SocketAddr::from(([192, 0, 2, host], 4000)),
        process,
    )
}

fn live(agents: &ConnectedAgents) -> usize {
    agents.live(|_| true).0.len()
}

#[tokio::test(start_paused = true)]
async fn previous_server_counts_a_moved_agent_until_it_has_the_current_bundle() {
    let servers = ServerPair::new();
    let before = connect(&servers.one, 1, 5);
    drop(before);

    let after = connect(&servers.other, 1, 6);
    servers.exchange_announcements();
    assert_eq!(live(&servers.one), 1, "the agent may still have an older bundle");

    after.record_bundle(Revision(3), Revision(4));
    servers.exchange_announcements();
    assert_eq!(live(&servers.one), 1, "the agent has an older bundle");

    after.record_bundle(Revision(4), Revision(4));
    servers.exchange_announcements();
    assert_eq!((live(&servers.one), live(&servers.other)), (0, 1));

    let _back = connect(&servers.one, 1, 6);
    assert_eq!(live(&servers.one), 1, "the agent has reconnected");
}

#[tokio::test(start_paused = true)]
async fn connected_agent_is_counted_despite_a_late_announcement() {
    let servers = ServerPair::new();
    let _came_back = connect(&servers.one, 1, 5);
    let after = connect(&servers.other, 1, 5);
    after.record_bundle(Revision(4), Revision(4));
    servers.exchange_announcements();
    assert_eq!((live(&servers.one), live(&servers.other)), (1, 1));

    servers.run_rounds(5).await;
    assert!(!servers.one.is_cloned(&KEY) && !servers.other.is_cloned(&KEY));
}

#[tokio::test(start_paused = true)]
async fn cloned_agent_is_detected_on_one_server_across_two_and_by_a_third() {
    let servers = ServerPair::new();
    let third = ConnectedAgents::default();
    let first = connect(&servers.one, 1, 5);
    servers.exchange_announcements();
    let second = connect(&servers.other, 2, 6);
    servers.exchange_announcements();

    // Detection is immediate, so that one process's first leaf does not supersede the other's.
    assert!(servers.one.is_cloned(&KEY) && servers.other.is_cloned(&KEY));
    assert_eq!(servers.one.cloned_agents(), [], "the agent may only have restarted");

    servers.run_rounds(4).await;
    let cloned = ClonedAgent { public_key: KEY, addresses: ([192, 0, 2, 1].into(), [192, 0, 2, 2].into()) };
    assert_eq!(
        (servers.one.cloned_agents(), servers.other.cloned_agents()),
        (vec![cloned.clone()], vec![cloned.clone()])
    );

    for _ in 0..4 {
        tokio::time::advance(REANNOUNCE_INTERVAL).await;
        servers.one.scan_for_clones();
        let announcement = servers.one.next_announcement().unwrap();
        third.find_cloned_agents(announcement.clone());
        servers.one.handle_responses(vec![servers.other.find_cloned_agents(announcement)]);
    }
    assert_eq!(third.cloned_agents(), [cloned]);

    drop(second);
    servers.run_rounds(4).await;
    assert_eq!(servers.one.cloned_agents(), [], "the clone has exited");

    let _both = connect(&servers.one, 2, 6);
    assert!(servers.one.is_cloned(&KEY), "detection is immediate");
    servers.run_rounds(5).await;
    assert_eq!(servers.one.cloned_agents().len(), 1, "on one server");
    drop(first);
}

/// The host has lost its power, so its former connection stays until the server's pings find it dead.
#[tokio::test(start_paused = true)]
async fn restarted_agent_is_not_reported_as_cloned() {
    let servers = ServerPair::new();
    let former = connect(&servers.one, 1, 5);
    let _new = connect(&servers.one, 1, 6);
    servers.exchange_announcements();
    servers.run_rounds(2).await;

    drop(former);
    for round in 0..8 {
        servers.run_rounds(1).await;
        assert_eq!((servers.one.cloned_agents(), servers.other.cloned_agents()), (vec![], vec![]), "round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn exited_clone_is_forgotten_while_the_survivor_switches_servers() {
    let servers = ServerPair::new();
    let mut survivor = connect(&servers.one, 1, 5);
    let copy = connect(&servers.one, 2, 6);
    servers.run_rounds(4).await;
    assert_eq!(servers.one.cloned_agents().len(), 1);

    drop(copy);
    for server in [&servers.other, &servers.one].repeat(2) {
        drop(survivor);
        survivor = connect(server, 1, 5);
        servers.run_rounds(2).await;
    }

    assert_eq!((servers.one.cloned_agents(), servers.other.cloned_agents()), (vec![], vec![]));
    assert!(!servers.one.is_cloned(&KEY) && !servers.other.is_cloned(&KEY));
}

#[tokio::test(start_paused = true)]
async fn old_agents_without_a_process_id_are_never_reported_as_cloned() {
    let servers = ServerPair::new();
    let _both = (connect(&servers.one, 1, 0), connect(&servers.one, 2, 0), connect(&servers.other, 3, 6));
    servers.exchange_announcements();
    servers.run_rounds(5).await;
    assert_eq!((servers.one.cloned_agents(), servers.other.cloned_agents()), (vec![], vec![]));
}

#[tokio::test(start_paused = true)]
async fn stream_waits_for_its_announcement_or_a_timeout() {
    let agents: Arc<ConnectedAgents> = Arc::default();
    let _presence = connect(&agents, 1, 5);

    let started_at = Instant::now();
    agents.wait_until_announced(&KEY).await;
    assert_eq!(started_at.elapsed(), ANNOUNCE_TIMEOUT);

    let announcement = agents.next_announcement().unwrap();
    assert_eq!((announcement.agents.len(), announcement.agents[0].process), (1, 5));
    agents.handle_responses(Vec::new());
    agents.wait_until_announced(&KEY).await;
    assert_eq!(started_at.elapsed(), ANNOUNCE_TIMEOUT);
}

/// Returns whether `process` has another process that was connected before it, or `None` if it is alone.
async fn has_earlier_process(servers: &ServerPair, agents: &ConnectedAgents, process: u64) -> Option<bool> {
    let exchange = async { servers.exchange_announcements() };
    let (other, ()) = tokio::join!(biased; agents.find_other_process(&KEY, process), exchange);
    other.map(|other| other.is_earlier)
}

#[tokio::test(start_paused = true)]
async fn copy_stays_the_later_process_when_the_original_restarts_or_moves() {
    let servers = ServerPair::new();
    let original = connect(&servers.one, 1, 5);
    servers.exchange_announcements();
    let _copy = connect(&servers.other, 2, 6);
    servers.exchange_announcements();

    assert_eq!(has_earlier_process(&servers, &servers.one, 5).await, Some(false));
    assert_eq!(has_earlier_process(&servers, &servers.other, 6).await, Some(true));

    drop(original);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(has_earlier_process(&servers, &servers.other, 6).await, None);

    let servers = ServerPair { one: Arc::default(), other: servers.other };
    let _restarted = connect(&servers.one, 1, 7);
    servers.exchange_announcements();

    assert_eq!(has_earlier_process(&servers, &servers.one, 7).await, Some(false));
    assert_eq!(has_earlier_process(&servers, &servers.other, 6).await, Some(true));
}

#[tokio::test(start_paused = true)]
async fn a_clone_that_comes_and_goes_leaves_the_reports_of_the_original() {
    let agents = Arc::<ConnectedAgents>::default();
    let key = Digest([1; 32]);
    let connect =
        |process| agents.register_stream(key, &Name::parse("node", "n1").unwrap(), ([127, 0, 0, 1], 1).into(), process);

    let original = connect(1);
    original.record_configuration(ConfigurationReport { has_definition_errors: true, ..Default::default() });
    original.record_proxies(StoredReport::new(&[0x0a, 0], false));
    drop(connect(2));

    assert!(agents.configuration(&key).unwrap().has_definition_errors);
    assert!(agents.proxy_reports(|_, _| true)[0].1.is_some());
}

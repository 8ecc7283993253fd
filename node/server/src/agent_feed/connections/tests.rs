//! Two servers that tell each other of agents: who moved, and of whom two processes run.

use super::*;

const KEY: Digest = Digest([7; 32]);

/// What two servers know, and how far one of them tells the other.
struct Two {
    one: Arc<ConnectedAgents>,
    other: Arc<ConnectedAgents>,
}

impl Two {
    fn new() -> Self {
        Self { one: Arc::default(), other: Arc::default() }
    }

    fn tell(&self) {
        for (from, to) in [(&self.one, &self.other), (&self.other, &self.one)] {
            while let Some(here) = from.next_announcement() {
                from.handle_responses(vec![to.find_cloned_agents(here)]);
            }
        }
    }

    /// Some rounds of looking again.
    async fn go_on(&self, rounds: u32) {
        for _ in 0..rounds {
            tokio::time::advance(REANNOUNCE_INTERVAL).await;
            self.one.scan_for_clones();
            self.other.scan_for_clones();
            self.tell();
        }
    }
}

fn enter(agents: &Arc<ConnectedAgents>, host: u8, process: u64) -> AgentPresence {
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
async fn the_former_server_of_an_agent_waits_for_it_until_another_one_has_told_it_everything() {
    let servers = Two::new();
    let before = enter(&servers.one, 1, 5);
    drop(before);
    let after = enter(&servers.other, 1, 6);
    servers.tell();
    assert_eq!(live(&servers.one), 1, "it may still have an older bundle");
    after.record_bundle(Revision(3), Revision(4));
    servers.tell();
    assert_eq!(live(&servers.one), 1, "it has an older bundle");
    after.record_bundle(Revision(4), Revision(4));
    servers.tell();
    assert_eq!((live(&servers.one), live(&servers.other)), (0, 1));
    let _back = enter(&servers.one, 1, 6);
    assert_eq!(live(&servers.one), 1, "it has come back");
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_holds_a_stream_counts_whatever_another_server_said_late() {
    let servers = Two::new();
    let _came_back = enter(&servers.one, 1, 5);
    let after = enter(&servers.other, 1, 5);
    after.record_bundle(Revision(4), Revision(4));
    servers.tell();
    assert_eq!((live(&servers.one), live(&servers.other)), (1, 1));
    servers.go_on(5).await;
    assert!(!servers.one.is_cloned(&KEY) && !servers.other.is_cloned(&KEY));
}

#[tokio::test(start_paused = true)]
async fn two_processes_with_one_key_are_seen_on_one_server_and_on_two_and_by_a_third() {
    let servers = Two::new();
    let third = ConnectedAgents::default();
    let first = enter(&servers.one, 1, 5);
    servers.tell();
    let second = enter(&servers.other, 2, 6);
    servers.tell();
    // At once, so that the first leaf of one does not take the place of the other's.
    assert!(servers.one.is_cloned(&KEY) && servers.other.is_cloned(&KEY));
    assert_eq!(servers.one.cloned_agents(), [], "it may be one that was started anew");
    servers.go_on(4).await;
    let twins = ClonedAgent { public_key: KEY, addresses: ([192, 0, 2, 1].into(), [192, 0, 2, 2].into()) };
    assert_eq!(
        (servers.one.cloned_agents(), servers.other.cloned_agents()),
        (vec![twins.clone()], vec![twins.clone()])
    );
    for _ in 0..4 {
        tokio::time::advance(REANNOUNCE_INTERVAL).await;
        servers.one.scan_for_clones();
        let here = servers.one.next_announcement().unwrap();
        third.find_cloned_agents(here.clone());
        servers.one.handle_responses(vec![servers.other.find_cloned_agents(here)]);
    }
    assert_eq!(third.cloned_agents(), [twins]);
    drop(second);
    servers.go_on(4).await;
    assert_eq!(servers.one.cloned_agents(), [], "one has ended");
    let _both = enter(&servers.one, 2, 6);
    assert!(servers.one.is_cloned(&KEY), "at once");
    servers.go_on(5).await;
    assert_eq!(servers.one.cloned_agents().len(), 1, "on one server");
    drop(first);
}

/// The host has lost its power, so its former connection stays until the server's pings find it dead.
#[tokio::test(start_paused = true)]
async fn no_server_takes_an_agent_that_was_started_anew_for_two() {
    let servers = Two::new();
    let former = enter(&servers.one, 1, 5);
    let _new = enter(&servers.one, 1, 6);
    servers.tell();
    servers.go_on(2).await;
    drop(former);
    for round in 0..8 {
        servers.go_on(1).await;
        assert_eq!((servers.one.cloned_agents(), servers.other.cloned_agents()), (vec![], vec![]), "round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pair_that_has_ended_is_forgotten_while_the_one_that_is_left_changes_its_server() {
    let servers = Two::new();
    let (mut left, copy) = (enter(&servers.one, 1, 5), enter(&servers.one, 2, 6));
    servers.go_on(4).await;
    assert_eq!(servers.one.cloned_agents().len(), 1);
    drop(copy);
    for server in [&servers.other, &servers.one].repeat(2) {
        drop(left);
        left = enter(server, 1, 5);
        servers.go_on(2).await;
    }
    assert_eq!((servers.one.cloned_agents(), servers.other.cloned_agents()), (vec![], vec![]));
    assert!(!servers.one.is_cloned(&KEY) && !servers.other.is_cloned(&KEY));
}

#[tokio::test(start_paused = true)]
async fn agents_of_former_releases_say_no_number_and_are_never_taken_for_two() {
    let servers = Two::new();
    let _both = (enter(&servers.one, 1, 0), enter(&servers.one, 2, 0), enter(&servers.other, 3, 6));
    servers.tell();
    servers.go_on(5).await;
    assert_eq!((servers.one.cloned_agents(), servers.other.cloned_agents()), (vec![], vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_stream_begins_when_the_others_were_asked_or_do_not_answer() {
    let agents: Arc<ConnectedAgents> = Arc::default();
    let _presence = enter(&agents, 1, 5);
    let began = Instant::now();
    agents.wait_until_announced(&KEY).await;
    assert_eq!(began.elapsed(), ANNOUNCE_TIMEOUT);
    let here = agents.next_announcement().unwrap();
    assert_eq!((here.agents.len(), here.agents[0].process), (1, 5));
    agents.handle_responses(Vec::new());
    agents.wait_until_announced(&KEY).await;
    assert_eq!(began.elapsed(), ANNOUNCE_TIMEOUT);
}

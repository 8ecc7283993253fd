//! Records in the Raft log which trust bundle this server's agents are using, once per bundle revision.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::{Digest, NodeId, Revision},
    plan::acknowledge::{AcknowledgeStep, AgentsView, ObservedAgent, acknowledge, awaits_every_agent},
    roots::{party::PartyId, root::Ca},
    spiffe::Name,
};
use carrack_base::log;
use carrack_ports::error_chain::format_chain;
use carrack_proto::raft::AgentsHere;
use futures::future::{FutureExt, select_all};
use tokio::time::{Instant, sleep, sleep_until};

use super::connections::{ANNOUNCED_MAX, disconnect_grace};
use crate::{
    context::ServerContext,
    reconciler::{PROPOSE_TIMEOUT, StepError},
};

/// Agents join, or adopt a new bundle, at about the same time, so their updates are handled in one check.
const DEBOUNCE_MIN: Duration = Duration::from_millis(20);
/// A check reads every agent of this server, so a larger fleet is checked less often: every 100 ms for 10,000 agents.
const DEBOUNCE_PER_AGENT: Duration = Duration::from_micros(10);
/// Delay before retrying a failed acknowledgement.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval at which a server queries the other servers about the agents that may have lost their server.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between checks while nothing changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The parts of the replicated state that determine whether this server must acknowledge a trust bundle.
const WATCHED: [WatchKey; 6] = [
    WatchKey::Roots(Ca::Mesh),
    WatchKey::Roots(Ca::Server),
    WatchKey::RevokedIssuers,
    WatchKey::Acknowledgements,
    WatchKey::Agents,
    WatchKey::Members,
];

/// The timers of the acknowledgement loop. They are not persisted across restarts.
struct AckTimers {
    /// The newest bundle revision, and the time at which it was first seen.
    newest: (Revision, Instant),
    /// The time at which lagging agents were last reported.
    reported: Option<Instant>,
    /// Until this time, agents may be live although no server counts them, because this server has restarted or another
    /// one has been removed.
    unknown_until: Instant,
    /// The removed servers, as of the last check.
    removed_servers: Vec<NodeId>,
    /// The agents that have reported the newest bundle to any server.
    holders: BTreeSet<Digest>,
    /// The earliest time for the next query about the other agents.
    query_at: Instant,
}

impl AckTimers {
    /// Starts a grace period after a server's removal, during which its agents can move to the remaining servers. The
    /// period starts when this server sees the removal, because cluster time may have jumped since.
    fn observe_removals(&mut self, state: &State) {
        let removed = || state.cluster().removed_members().map(|removed| removed.node);

        if removed().ne(self.removed_servers.iter().copied()) {
            self.removed_servers = removed().collect();
            self.unknown_until = Instant::now() + disconnect_grace();
        }
    }
}

/// Acknowledges trust bundles until the server stops. `is_first` is true on this server's very first start.
pub async fn acknowledge_bundles(context: Arc<ServerContext>, is_first: bool) {
    let mut stopped = context.stopped.clone();
    let now = Instant::now();
    let unknown_until = if is_first { now } else { now + disconnect_grace() };
    let newest = (Revision::default(), now);
    let holders = BTreeSet::new();
    let mut timers =
        AckTimers { newest, reported: None, unknown_until, removed_servers: Vec::new(), holders, query_at: now };

    let work = async {
        loop {
            if let Err(error) = acknowledge_or_wait(&context, &mut timers).await {
                log::debug!(error = %format_chain(&*error), "cannot record that this server's agents have applied the \
                    trust bundle; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    };

    tokio::select! {
        () = work => {}
        // An error means that the server was dropped, which also ends this task.
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Runs one iteration: proposes an acknowledgement if one is due, and otherwise waits for a change.
async fn acknowledge_or_wait(context: &ServerContext, timers: &mut AckTimers) -> Result<(), StepError> {
    let replica = &context.replica;
    let node = context.identity.node;
    let state = replica.state().state.clone();
    let newest = state.revisions().bundle_revision();
    if timers.newest.0 != newest {
        timers.newest = (newest, Instant::now());
        timers.holders.clear();
    }
    timers.observe_removals(&state);

    let is_unacknowledged = state.roots().acknowledgement(node).is_none_or(|acknowledged| acknowledged.bundle < newest);
    let awaits_all = awaits_every_agent(&state);
    let is_waiting = is_unacknowledged && (awaits_all || Instant::now() < timers.unknown_until);
    let missing = if is_waiting { agents_without_bundle(context, &state, timers).await } else { Vec::new() };
    let all_have_bundle = is_waiting && missing.is_empty();

    let (agents, next_grace_expiry) = context.agent_feed.agents.live(|key| state.cluster().agent_by_key(key).is_some());
    let agents = agents.into_iter().map(|agent| ObservedAgent {
        node: agent.node,
        bundle_revision: agent.has_bundle,
        known_for: agent.since.elapsed(),
    });
    let mut agents: Vec<ObservedAgent> = agents.collect();
    if awaits_all {
        let without_bundle =
            |node| ObservedAgent { node, bundle_revision: Revision::default(), known_for: Duration::MAX };
        agents.extend(missing.into_iter().map(without_bundle));
    }
    agents.retain(|agent| agent.bundle_revision >= newest || !is_dismissed(&state, &agent.node));
    agents.sort_by(|one, other| one.node.cmp(&other.node));
    agents.dedup_by(|later, earlier| later.node == earlier.node);

    let view = AgentsView {
        agents,
        newest_for: timers.newest.1.elapsed(),
        reported: timers.reported.map(|at| at.elapsed()),
        unknown_for: if all_have_bundle {
            Duration::ZERO
        } else {
            timers.unknown_until.saturating_duration_since(Instant::now())
        },
    };

    match acknowledge(&state, node, &view) {
        AcknowledgeStep::Wait(next) => {
            let wait = next
                .into_iter()
                .chain(next_grace_expiry)
                .chain(is_waiting.then_some(QUERY_INTERVAL))
                .fold(CHECK_INTERVAL, Duration::min);
            wait_for_change(context, state, wait).await;
            Ok(())
        }
        AcknowledgeStep::Report { bundle, lagging } => {
            if lagging.count > 0 {
                timers.reported = Some(Instant::now());
                log::warn!(
                    count = lagging.count,
                    bundle = newest.0,
                    "some agents have not adopted the newest trust bundle"
                );
            }

            let command = Command::AcknowledgeBundle { node, bundle, lagging };
            let proposed = replica.propose(command, Instant::now() + PROPOSE_TIMEOUT).await?;
            proposed.outcome.into_result()?;

            // Wait until the command is applied locally. Otherwise the next iteration would propose it again.
            replica.wait_index(proposed.index, Instant::now() + PROPOSE_TIMEOUT).await;
            Ok(())
        }
    }
}

/// Returns the registered agents that have not reported the newest trust bundle to this server or to another one.
async fn agents_without_bundle(context: &ServerContext, state: &State, timers: &mut AckTimers) -> Vec<Name> {
    let bundle = timers.newest.0;
    let is_unknown = |key: &Digest| !timers.holders.contains(key) && !context.agent_feed.agents.has_bundle(key, bundle);
    let mut unknown = Vec::from_iter(state.cluster().agents().filter(|agent| is_unknown(&agent.public_key)));
    unknown.retain(|agent| !is_dismissed(state, &agent.node));

    if Instant::now() >= timers.query_at {
        for agents in unknown.chunks(ANNOUNCED_MAX) {
            let bundle_holders = agents.iter().map(|agent| agent.public_key.0.to_vec().into()).collect();
            let query = AgentsHere { agents: Vec::new(), bundle_holders, bundle: bundle.0 };
            let holders =
                context.replica.broadcast_agents(&query).await.into_iter().flat_map(|response| response.bundle_holders);
            timers.holders.extend(holders.filter_map(|key| key.as_ref().try_into().ok().map(Digest)));
        }

        unknown.retain(|agent| !timers.holders.contains(&agent.public_key));
        if !unknown.is_empty() {
            timers.query_at = Instant::now() + QUERY_INTERVAL;
        }
    }

    unknown.into_iter().map(|agent| agent.node.clone()).collect()
}

fn is_dismissed(state: &State, agent: &Name) -> bool {
    state.roots().parties().is_dismissed(&PartyId::Agent(agent.clone()))
}

async fn wait_for_change(context: &ServerContext, state: State, wait: Duration) {
    let deadline = Instant::now() + wait;
    let agent_count = u32::try_from(state.cluster().agent_count()).unwrap_or(u32::MAX);
    let debounce = DEBOUNCE_MIN.max(DEBOUNCE_PER_AGENT * agent_count);

    let changes = WATCHED.iter().map(|key| {
        let after = state.modified(key);
        async move {
            if context.replica.wait_for(*key, after, deadline).await.is_err() {
                // The limit on watchers has been reached, so fall back to the deadline.
                sleep_until(deadline).await;
            } else if *key == WatchKey::Agents {
                sleep(debounce).await;
            }
        }
        .boxed()
    });
    let agents = async {
        context.agent_feed.agents.changed().await;
        sleep(debounce).await;
    };

    let changed = select_all(changes.chain([agents.boxed(), sleep_until(deadline).boxed()]));

    // An old state keeps a copy of everything that has changed since.
    drop(state);
    changed.await;
}

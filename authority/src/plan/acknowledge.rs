//! Decides when a server reports which trust bundle its agents are using. It reports as soon as all agents have the
//! latest bundle, and names the lagging agents after a grace period.

use std::time::Duration;

use crate::{
    State,
    cluster::agent::{LAGGING_NAMED_MAX, LaggingAgents},
    id::{NodeId, Revision},
    roots::root::RootPhase,
    spiffe::Name,
};

/// How long an agent may take to receive a trust bundle before it counts as lagging. Most agents need only
/// milliseconds.
pub const LAG_AFTER: Duration = Duration::from_secs(5);
/// Minimum interval between a server's reports of lagging agents. Each report is a Raft log entry.
pub const REPORT_EVERY: Duration = Duration::from_secs(10);

/// A server's current view of its agents.
#[derive(Clone, Debug, Default)]
pub struct AgentsView {
    /// The server's live agents, sorted by name.
    pub agents: Vec<ObservedAgent>,
    /// The time since this server received the latest trust bundle.
    pub newest_for: Duration,
    /// The time since this process last reported lagging agents.
    pub reported: Option<Duration>,
    /// The remaining grace period after this server's restart. Until it ends, previously connected agents may still be
    /// live even though they have not reconnected.
    pub unknown_for: Duration,
}

/// A server's view of one agent.
#[derive(Clone, Debug)]
pub struct ObservedAgent {
    pub node: Name,
    /// The revision of the trust bundle that the agent is using.
    pub bundle_revision: Revision,
    /// How long the server has known about the agent.
    pub known_for: Duration,
}

/// The next step in reporting which trust bundle a server's agents use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcknowledgeStep {
    /// Wait for a change in the agents or the bundle, or until this duration has passed.
    Wait(Option<Duration>),
    /// Propose a report.
    Report {
        /// The revision of the latest trust bundle that all of the server's agents have.
        bundle: Revision,
        lagging: LaggingAgents,
    },
}

/// Returns whether disconnected agents also delay the next root. That is so while the active root's key is lost, because
/// no cross-signed certificate then lets such an agent verify the new certificates.
pub fn awaits_every_agent(state: &State) -> bool {
    let roots = state.roots().mesh();
    roots.active().is_some_and(|root| root.material.is_key_lost())
        && roots.roots.values().any(|root| root.phase == RootPhase::Prepared)
        && state.roots().pending_activation().is_none()
}

/// Plans the server's next report of which trust bundle its agents use.
pub fn acknowledge(state: &State, node: NodeId, view: &AgentsView) -> AcknowledgeStep {
    if state.cluster().member(node).is_none() {
        return AcknowledgeStep::Wait(None);
    }

    let newest = state.revisions().bundle_revision();
    let recorded = state.roots().acknowledgement(node);
    let recorded_bundle = recorded.map(|recorded| recorded.bundle).unwrap_or_default();
    let behind: Vec<&ObservedAgent> = view.agents.iter().filter(|agent| agent.bundle_revision < newest).collect();

    // Agents that were connected before the restart may be lagging and may not have reconnected yet. That cannot happen
    // if the datacenter has no agents.
    let unknown_for = if state.cluster().agent_count() > 0 { view.unknown_for } else { Duration::ZERO };
    let bundle = if behind.is_empty() && unknown_for.is_zero() { newest } else { recorded_bundle };

    let behind_for = |agent: &ObservedAgent| agent.known_for.min(view.newest_for);
    let overdue = || behind.iter().filter(|agent| behind_for(agent) >= LAG_AFTER);
    let named = overdue().take(LAGGING_NAMED_MAX).map(|agent| agent.node.clone()).collect();
    let lagging = LaggingAgents { count: overdue().count() as u64, named };

    // Wake up when the next agent would start to lag, or else when the grace period after the restart ends.
    let next_check =
        behind.iter().map(|agent| LAG_AFTER.saturating_sub(behind_for(agent))).filter(|wait| !wait.is_zero());
    let next_check = next_check.min().or_else(|| Some(unknown_for).filter(|wait| !wait.is_zero()));
    if !behind.is_empty() && lagging.count == 0 {
        return AcknowledgeStep::Wait(next_check);
    }

    let has_changed = match recorded {
        Some(recorded) => recorded.bundle != bundle || recorded.lagging != lagging,
        None => bundle > Revision(0) || lagging.count > 0,
    };
    if !has_changed {
        return AcknowledgeStep::Wait(next_check);
    }

    let cooldown = view.reported.map_or(Duration::ZERO, |ago| REPORT_EVERY.saturating_sub(ago));
    if bundle == recorded_bundle && !cooldown.is_zero() {
        return AcknowledgeStep::Wait(Some(next_check.map_or(cooldown, |wait| wait.min(cooldown))));
    }

    AcknowledgeStep::Report { bundle, lagging }
}

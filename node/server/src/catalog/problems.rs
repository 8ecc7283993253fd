//! Describes refused and delayed reports for `carrack status`. A refusal lasts until the agent sends an acceptable
//! report, stops retrying, or disconnects from this server.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{cluster::agent::Agent, id::Digest};
use carrack_base::log;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ReportOutcome;
use crate::{agent_feed::AgentFeedContext, status::reports::shorten};

/// A report that has waited for this long is a problem.
const DELAY_REPORTED_AFTER: Duration = Duration::from_secs(30);
/// How long a refusal is reported. An agent retries a refused instance at least every 20 s.
const REFUSAL_TTL: Duration = Duration::from_secs(60);
/// Maximum number of agents whose refusal is remembered. The problem names only one of them.
const REFUSALS_MAX: usize = 1024;

/// The description and time of each agent's latest refusal, by the agent's key.
#[derive(Default)]
pub(super) struct Refusals(Mutex<BTreeMap<Digest, (String, Instant)>>);

/// Records that a whole report was refused, because it is malformed or exceeds a limit.
pub fn record_invalid_report(agent_feed: &AgentFeedContext, agent: &Agent, reason: &str) {
    record(agent_feed, agent, &format!("the instances of the agent `{}` were refused: {reason}", agent.node));
}

pub(super) fn record_outcome(agent_feed: &AgentFeedContext, agent: &Agent, outcome: &ReportOutcome) {
    if let Some((key, refusal)) = outcome.refused.first() {
        record(
            agent_feed,
            agent,
            &format!("the instance `{key}` of the agent `{}` was refused: {refusal}", agent.node),
        );
    } else if !outcome.is_incomplete {
        agent_feed.instance_reports.refusals.0.lock().remove(&agent.public_key);
    }
}

fn record(agent_feed: &AgentFeedContext, agent: &Agent, description: &str) {
    let mut refusals = agent_feed.instance_reports.refusals.0.lock();
    if refusals.len() >= REFUSALS_MAX && !refusals.contains_key(&agent.public_key) {
        return;
    }

    // The description quotes the agent's input, and is printed on an operator's terminal.
    let description = shorten(description).replace(char::is_control, " ");
    if refusals.insert(agent.public_key, (description.clone(), Instant::now())).is_none() {
        log::warn!(reason = description, "cannot store all instances of an agent");
    }
}

/// Returns this server's problem with the reports of its agents.
pub(crate) fn report_problem(agent_feed: &AgentFeedContext) -> Option<String> {
    delay_problem(agent_feed).or_else(|| refusal_problem(agent_feed))
}

fn delay_problem(agent_feed: &AgentFeedContext) -> Option<String> {
    let queue = &agent_feed.instance_reports.queue;
    let wait = queue.longest_wait();

    (wait >= DELAY_REPORTED_AFTER).then(|| {
        format!(
            "changes to the catalog have waited for {} s (waiting agents: {}), so proxies use outdated addresses; look \
             for health checks that flap",
            wait.as_secs(),
            queue.count()
        )
    })
}

fn refusal_problem(agent_feed: &AgentFeedContext) -> Option<String> {
    let mut refusals = agent_feed.instance_reports.refusals.0.lock();
    refusals.retain(|agent_key, (_, refused_at)| {
        refused_at.elapsed() < REFUSAL_TTL && agent_feed.agents.is_connected(agent_key)
    });

    let (first, _) = refusals.values().next()?;
    let count = refusals.len();
    Some(if count > 1 { format!("{count} agents have refused instances. For example, {first}") } else { first.clone() })
}

//! Invariant: denials, revocations and token deletions take effect promptly. A server's response must match the state
//! that it had applied at that time. An agent's response may lag its server's state by at most [`PROMPT_MICROS`], or
//! [`SILENT_MICROS`] if a message may have been lost. A disconnected agent keeps using its cache. After a restart or
//! suspend, an agent must resync with a server before it responds. A server's own lag behind its leader and the primary
//! datacenter is checked at the end of the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use carrack_authority::{State, access::acl::AccessorId, id::Serial, time::Timestamp};

use crate::{
    invariants::{
        Invariant, InvariantContext,
        intention_model::IntentionModel,
        observations::{AppliedEntry, ClientEvent, ConnectionQuery, InstalledSnapshot},
    },
    world::agent::AgentHost,
};

const NAME: &str = "deny_takes_effect";
/// The name under which a wrongly denied connection is reported.
const ALLOW_NAME: &str = "allow_takes_effect";
/// The maximum time for a change to reach a connected agent. It covers sending one message, even in runs with 30 times
/// the normal latency.
const PROMPT_MICROS: u64 = 3_000_000;
/// The maximum time for an agent to detect a dead connection: a 10 s idle timeout after a message that may have been
/// delayed.
const SILENT_MICROS: u64 = 20_000_000;
/// The tolerance, in microseconds, for events in the same simulation step, whose order is unknown.
const STEP_MICROS: u64 = 30_000;
/// How long a server's past states are kept. It exceeds the longest request plus the longest allowed lag.
const HISTORY_MICROS: u64 = 60_000_000;
/// The margin before a revocation's expiry in which a host whose clock is ahead may already have dropped it.
const EXPIRY_MARGIN: std::time::Duration = std::time::Duration::from_secs(7200);

/// The part of a server's applied state that determines which connections and tokens are allowed.
#[derive(PartialEq)]
struct AuthorizationState {
    decisions: IntentionModel,
    revoked: BTreeMap<Serial, Timestamp>,
    /// Whether any issuer is revoked. If so, carrack may deny any authorization query that omits the client's
    /// certificate, as the workloads' queries do.
    has_revoked_issuers: bool,
    tokens: BTreeSet<AccessorId>,
}

#[derive(Default)]
pub(crate) struct DenyTakesEffect {
    /// Each server's recent states, with the time at which it applied them.
    servers: BTreeMap<String, VecDeque<(u64, AuthorizationState)>>,
}

impl Invariant for DenyTakesEffect {
    fn on_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        self.remember(context, &applied.host, &applied.after);
    }

    fn on_snapshot_install(&mut self, context: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        self.remember(context, &installed.host, &installed.state);
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        match event {
            ClientEvent::Authorized { host, question, is_allowed, reason, requested_at, .. } => {
                self.check_decision(context, host, question, (*is_allowed, reason), *requested_at);
            }
            ClientEvent::UpstreamReached { host, serial, sent_at, .. } => {
                self.check_upstream(context, host, serial, *sent_at)
            }
            ClientEvent::AgentResponded { agent, what, token, requested_at, .. } => {
                let agent = &context.shared.agents[agent];
                if *requested_at >= agent.woke_at() && !agent.has_connected_since_wake() {
                    let text = format!(
                        "{} served {what} without resyncing with a server after a restart or suspend",
                        agent.host
                    );
                    context.shared.violate(NAME, text);
                }

                if let Some(token) = token {
                    self.check_token(context, agent, what, token, *requested_at);
                }
            }
            _ => {}
        }
    }
}

impl DenyTakesEffect {
    /// Records a server's state if it differs from the previous one. Any entry can change it, because tokens and
    /// revocations expire with cluster time.
    fn remember(&mut self, context: &InvariantContext<'_>, host: &str, state: &State) {
        let current = AuthorizationState::from_state(state);
        let history = self.servers.entry(host.to_owned()).or_default();
        if history.back().is_some_and(|(_, previous)| *previous == current) {
            return;
        }

        let now = context.shared.clock.micros();
        history.push_back((now, current));

        // Keep the newest state from before the history window, because it was still current when the window began.
        while history.get(1).is_some_and(|(at, _)| at + HISTORY_MICROS < now) {
            history.pop_front();
        }
    }

    fn check_decision(
        &self,
        context: &InvariantContext<'_>,
        host: &str,
        question: &ConnectionQuery,
        (is_allowed, reason): (bool, &str),
        requested_at: u64,
    ) {
        let Some((server, from)) = reference_window(context, host, requested_at) else { return };
        let by_default = context.shared.scenario.mesh.allows_by_default;
        let now = context.shared.clock.now();

        let permits_decision =
            |state: &AuthorizationState| state.allowed_decisions(question, by_default, now).contains(&is_allowed);
        if self.held_since(&server, from, permits_decision) {
            return;
        }

        let name = if is_allowed { NAME } else { ALLOW_NAME };
        let text = format!(
            "{host} returned allowed={is_allowed} ({reason}) for {question:?}, requested at {requested_at} µs; \
             expected the opposite, according to every state of {server} since {from} µs"
        );
        context.shared.violate(name, text);
    }

    fn check_upstream(&self, context: &InvariantContext<'_>, host: &str, serial: &Serial, sent_at: u64) {
        // While its agent reconnects to a server, a proxy keeps relaying with the last revocation list that it
        // received.
        if context.shared.agents[host].connection().is_none_or(|connection| sent_at < connection.since) {
            return;
        }

        let Some((server, from)) = reference_window(context, host, sent_at) else { return };
        let soon = context.shared.clock.now().plus(EXPIRY_MARGIN);
        if !self.held_since(&server, from, |state| state.revoked.get(serial).is_none_or(|until| *until <= soon)) {
            let text = format!(
                "the proxy on {host} relayed data at {sent_at} µs to an upstream with certificate {serial}; expected \
                 a rejection, because {server} applied its revocation before {from} µs"
            );
            context.shared.violate(NAME, text);
        }
    }

    fn check_token(
        &self,
        context: &InvariantContext<'_>,
        agent: &AgentHost,
        what: &str,
        token: &AccessorId,
        requested_at: u64,
    ) {
        let Some((server, from)) = reference_window(context, &agent.host, requested_at) else { return };
        if !self.held_since(&server, from, |state| state.tokens.contains(token)) {
            let text = format!(
                "{} served {what} for token {token}, requested at {requested_at} µs; expected a denial, \
                 because the token has not existed on {server} since {from} µs",
                agent.host
            );
            context.shared.violate(NAME, text);
        }
    }

    /// Returns whether the predicate `holds` was true of any state of `server` since the time `from`. Also returns true
    /// if the server's state at `from` is unknown.
    fn held_since(&self, server: &str, from: u64, holds: impl Fn(&AuthorizationState) -> bool) -> bool {
        let Some(history) = self.servers.get(server) else { return true };

        let initial = history.iter().rev().find(|(at, _)| *at <= from);
        let mut later = history.iter().filter(|(at, _)| *at > from);
        initial.is_none_or(|(_, state)| holds(state)) || later.any(|(_, state)| holds(state))
    }
}

/// Returns the server that a response from `host` is checked against, and the earliest time of a state that the
/// response may reflect. Returns `None` if the staleness of the response has no bound.
fn reference_window(context: &InvariantContext<'_>, host: &str, requested_at: u64) -> Option<(String, u64)> {
    let shared = context.shared;
    let Some(agent) = shared.agents.get(host) else {
        let step = STEP_MICROS * u64::from(shared.scenario.slowness());
        return Some((host.to_owned(), requested_at.saturating_sub(step)));
    };

    let connection = agent.connection()?;
    let disturbed_at = agent.disturbed_at().max(shared.disturbed_at(&connection.server));
    let is_reliable = connection.since > disturbed_at && !shared.is_lossy();
    let bound = if is_reliable { PROMPT_MICROS } else { SILENT_MICROS };

    let from = requested_at.saturating_sub(bound);
    if connection.since <= from {
        return Some((connection.server, from));
    }

    // On its first connection after a restart or suspend, the agent has no usable cache, so all of its data came from
    // this server.
    let is_first = agent.is_first_connection_since_wake() && requested_at >= agent.woke_at();
    is_first.then(|| (connection.server, from.max(connection.since.saturating_sub(PROMPT_MICROS))))
}

impl AuthorizationState {
    fn from_state(state: &State) -> Self {
        Self {
            decisions: IntentionModel::from_state(state),
            revoked: state.revocation().revoked_leaves().all().map(|revoked| (revoked.serial, revoked.until)).collect(),
            has_revoked_issuers: state.revocation().revoked_issuers().count() > 0,
            tokens: state.access().acl().tokens().map(|token| token.accessor).collect(),
        }
    }

    /// Returns the correct responses to a connection query in this state: allow (`true`), deny (`false`) or either.
    fn allowed_decisions(&self, question: &ConnectionQuery, by_default: bool, now: Timestamp) -> BTreeSet<bool> {
        let by_intentions = self.decisions.allows(&question.source, &question.destination, by_default);
        match question.serial.and_then(|serial| self.revoked.get(&serial)) {
            None if self.has_revoked_issuers => BTreeSet::from([false, by_intentions]),
            None => BTreeSet::from([by_intentions]),
            Some(until) if *until > now.plus(EXPIRY_MARGIN) => BTreeSet::from([false]),
            Some(_) => BTreeSet::from([false, by_intentions]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    /// Returns the invariant with one server, which allows `web` to connect to `db` from 1 s and denies it from 2 s.
    fn invariant() -> DenyTakesEffect {
        let known = |is_allowed| AuthorizationState {
            decisions: IntentionModel::one("web", "db", is_allowed),
            revoked: BTreeMap::new(),
            has_revoked_issuers: false,
            tokens: BTreeSet::new(),
        };
        let known = VecDeque::from([(1_000_000, known(true)), (2_000_000, known(false))]);
        DenyTakesEffect { servers: BTreeMap::from([("a".to_owned(), known)]) }
    }

    fn check(is_allowed: bool, requested_at: u64) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let question = ConnectionQuery { source: "web".into(), destination: "db".into(), serial: None };
        let host = "a".into();
        let reason = String::new();
        let event = ClientEvent::Authorized { datacenter: 0, host, question, is_allowed, reason, requested_at };

        invariant().on_client_event(&fixture.context(), &event);
        fixture
    }

    #[test]
    fn a_decision_must_match_a_server_state_since_the_request() {
        check(true, 1_500_000).assert_holds();
        check(false, 1_500_000).assert_holds();
        check(false, 2_500_000).assert_holds();
        check(true, 2_500_000).assert_violated(NAME);
    }

    #[test]
    fn a_revoked_leaf_is_denied_regardless_of_intentions() {
        let serial = Serial([1; 20]);
        let known = AuthorizationState {
            decisions: IntentionModel::one("web", "db", true),
            revoked: BTreeMap::from([(serial, Timestamp(u64::MAX))]),
            has_revoked_issuers: false,
            tokens: BTreeSet::new(),
        };

        let mut question = ConnectionQuery { source: "web".into(), destination: "db".into(), serial: Some(serial) };
        assert_eq!(known.allowed_decisions(&question, false, Timestamp(0)), BTreeSet::from([false]));

        question.serial = Some(Serial([2; 20]));
        assert_eq!(known.allowed_decisions(&question, false, Timestamp(0)), BTreeSet::from([true]));
    }
}

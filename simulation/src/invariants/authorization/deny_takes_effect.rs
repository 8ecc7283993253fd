//! Invariant: denials, revocations and token deletions take effect promptly. A server's response must match the state
//! that it had applied at that time. An agent's response may lag its server's state by at most [`PROMPT_MICROS`], or
//! [`SILENT_MICROS`] if a message may have been lost. A disconnected agent keeps using its cache. After a restart or
//! suspend, an agent must resync with a server before it responds. A server's own lag behind its leader and the primary
//! datacenter is checked at the end of the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use carrack_authority::{Command, State, acl::AccessorId, id::Serial, time::Timestamp};

use crate::invariants::{
    Invariant, InvariantContext,
    decision::IntentionModel,
    observations::{AppliedEntry, ClientEvent, ConnectionQuery, InstalledSnapshot},
};
use crate::world::agent::AgentHost;

/// The invariant's name.
const NAME: &str = "deny_takes_effect";
/// What a wrong no is called.
const OTHER_NAME: &str = "allow_takes_effect";
/// A change reaches an agent within this: one message, also where messages take thirty times as long, and the time to
/// send it.
const PROMPT_MICROS: u64 = 3_000_000;
/// An agent finds out within this that its connection is dead: ten seconds of silence, after a message that may have
/// been held back.
const SILENT_MICROS: u64 = 20_000_000;
/// What happens within one step of the world is in no order.
const STEP_MICROS: u64 = 30_000;
/// How long it is remembered what a server had applied: longer than any question takes, after the longest bound.
const REMEMBERED_MICROS: u64 = 60_000_000;
/// A revocation that is about to end may be forgotten by a clock that is ahead.
const NEARLY_ENDED: std::time::Duration = std::time::Duration::from_secs(7200);

/// The part of a server's applied state that determines which connections and tokens are allowed.
struct AuthorizationState {
    decisions: IntentionModel,
    revoked: BTreeMap<Serial, Timestamp>,
    /// Then a question without the client's certificate may be denied, and the workloads send none.
    has_revoked_issuers: bool,
    tokens: BTreeSet<AccessorId>,
}

#[derive(Default)]
pub(crate) struct DenyTakesEffect {
    /// Of each server, since when it knows what.
    servers: BTreeMap<String, VecDeque<(u64, AuthorizationState)>>,
}

impl Invariant for DenyTakesEffect {
    fn applied(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        if applied.commands.proposals.iter().any(|proposal| is_about_decisions(&proposal.command)) {
            self.remember(scene, &applied.host, &applied.after);
        }
    }

    fn installed(&mut self, scene: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        self.remember(scene, &installed.host, &installed.state);
    }

    fn told(&mut self, scene: &InvariantContext<'_>, told: &ClientEvent) {
        match told {
            ClientEvent::Authorized { host, question, is_allowed, reason, asked_at, .. } => {
                self.judge_decision(scene, host, question, (*is_allowed, reason), *asked_at);
            }
            ClientEvent::UpstreamReached { host, serial, sent_at, .. } => {
                self.judge_upstream(scene, host, serial, *sent_at)
            }
            ClientEvent::Served { agent, what, token, asked_at, .. } => {
                let agent = &scene.shared.agents[agent];
                if *asked_at >= agent.woke_at() && !agent.has_heard_since_it_woke() {
                    let text = format!("{} answered {what} from before it started or slept", agent.host);
                    scene.shared.violate(NAME, text);
                }
                if let Some(token) = token {
                    self.judge_token(scene, agent, what, token, *asked_at);
                }
            }
            _ => {}
        }
    }
}

impl DenyTakesEffect {
    fn remember(&mut self, scene: &InvariantContext<'_>, host: &str, state: &State) {
        let now = scene.shared.clock.micros();
        let known = self.servers.entry(host.to_owned()).or_default();
        known.push_back((now, AuthorizationState::from_state(state)));
        // Of what is older the newest still holds at the beginning of what is remembered.
        while known.get(1).is_some_and(|(at, _)| at + REMEMBERED_MICROS < now) {
            known.pop_front();
        }
    }

    fn judge_decision(
        &self,
        scene: &InvariantContext<'_>,
        host: &str,
        question: &ConnectionQuery,
        (is_allowed, reason): (bool, &str),
        asked_at: u64,
    ) {
        let Some((server, from)) = basis(scene, host, asked_at) else { return };
        let (by_default, now) = (scene.shared.scenario.mesh.allows_by_default, scene.shared.clock.now());
        let may_be = |known: &AuthorizationState| known.may_answer(question, by_default, now).contains(&is_allowed);
        if self.is_possible(&server, from, may_be) {
            return;
        }
        let name = if is_allowed { NAME } else { OTHER_NAME };
        let text = format!(
            "{host} answered {is_allowed} ({reason}) to {question:?}, which was asked at {asked_at}; {server} had it otherwise all the time since {from}"
        );
        scene.shared.violate(name, text);
    }

    fn judge_upstream(&self, scene: &InvariantContext<'_>, host: &str, serial: &Serial, sent_at: u64) {
        // Unlike its agent, a proxy keeps working with its last revocations until the agent has reached a server again.
        if scene.shared.agents[host].connection().is_none_or(|connection| sent_at < connection.since) {
            return;
        }
        let Some((server, from)) = basis(scene, host, sent_at) else { return };
        let soon = scene.shared.clock.now().plus(NEARLY_ENDED);
        if !self.is_possible(&server, from, |known| known.revoked.get(serial).is_none_or(|until| *until <= soon)) {
            let text = format!(
                "the proxy of {host} relayed data at {sent_at} to the leaf {serial}, which {server} had revoked before {from}"
            );
            scene.shared.violate(NAME, text);
        }
    }

    fn judge_token(
        &self,
        scene: &InvariantContext<'_>,
        agent: &AgentHost,
        what: &str,
        token: &AccessorId,
        asked_at: u64,
    ) {
        let Some((server, from)) = basis(scene, &agent.host, asked_at) else { return };
        if !self.is_possible(&server, from, |known| known.tokens.contains(token)) {
            let text = format!(
                "{} answered {what}, asked at {asked_at}, to the token {token}, which {server} does not have since before {from}",
                agent.host
            );
            scene.shared.violate(NAME, text);
        }
    }

    /// Whether something held on a server at any moment since `from`; also if nobody knows what did then.
    fn is_possible(&self, server: &str, from: u64, holds: impl Fn(&AuthorizationState) -> bool) -> bool {
        let Some(known) = self.servers.get(server) else { return true };
        let before = known.iter().rev().find(|(at, _)| *at <= from);
        before.is_none_or(|(_, known)| holds(known))
            || known.iter().filter(|(at, _)| *at > from).any(|(_, known)| holds(known))
    }
}

/// By which server's knowledge of which time on an answer must be; `None`: by none that can be named.
fn basis(scene: &InvariantContext<'_>, host: &str, asked_at: u64) -> Option<(String, u64)> {
    let shared = scene.shared;
    let Some(agent) = shared.agents.get(host) else {
        let step = STEP_MICROS * u64::from(shared.scenario.slowness());
        return Some((host.to_owned(), asked_at.saturating_sub(step)));
    };
    let connection = agent.connection()?;
    let disturbed_at = agent.disturbed_at().max(shared.disturbed_at(&connection.server));
    let is_whole = connection.since > disturbed_at && !shared.is_lossy();
    let bound = if is_whole { PROMPT_MICROS } else { SILENT_MICROS };
    let from = asked_at.saturating_sub(bound);
    if connection.since <= from {
        return Some((connection.server, from));
    }
    // What it knows it was told in this connection: before, it knew nothing, or may not use what it knew.
    let is_first = agent.is_first_connection_since_it_woke() && asked_at >= agent.woke_at();
    is_first.then(|| (connection.server, from.max(connection.since.saturating_sub(PROMPT_MICROS))))
}

const fn is_about_decisions(command: &Command) -> bool {
    matches!(
        command,
        Command::PutIntention { .. }
            | Command::DeleteIntention { .. }
            | Command::PutServiceIntentions { .. }
            | Command::DeleteServiceIntentions { .. }
            | Command::RevokeLeaf { .. }
            | Command::RevokeLeaves(_)
            | Command::RevokeDatacenter { .. }
            | Command::RecordLogin(_)
            | Command::RevokeIssuer { .. }
            | Command::RevokeRoot { .. }
            | Command::PutToken { .. }
            | Command::PutLoginToken { .. }
            | Command::BootstrapAcl { .. }
            | Command::DeleteToken { .. }
            | Command::ReplicateFromPrimary(_)
    )
}

impl AuthorizationState {
    fn from_state(state: &State) -> Self {
        Self {
            decisions: IntentionModel::from_state(state),
            revoked: state.revocations().all().map(|revoked| (revoked.serial, revoked.until)).collect(),
            has_revoked_issuers: state.revoked_issuers().count() > 0,
            tokens: state.acl().tokens().map(|token| token.accessor).collect(),
        }
    }

    /// The answers that may be given.
    fn may_answer(&self, question: &ConnectionQuery, by_default: bool, now: Timestamp) -> BTreeSet<bool> {
        let by_intentions = self.decisions.allows(&question.source, &question.destination, by_default);
        match question.serial.and_then(|serial| self.revoked.get(&serial)) {
            None if self.has_revoked_issuers => BTreeSet::from([false, by_intentions]),
            None => BTreeSet::from([by_intentions]),
            Some(until) if *until > now.plus(NEARLY_ENDED) => BTreeSet::from([false]),
            Some(_) => BTreeSet::from([false, by_intentions]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    /// A server that allowed it from the first second on and denies it from the second one on.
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

    fn judge(is_allowed: bool, asked_at: u64) -> InvariantFixture {
        let trial = InvariantFixture::new();
        let question = ConnectionQuery { source: "web".into(), destination: "db".into(), serial: None };
        let (host, reason) = ("a".into(), String::new());
        let told = ClientEvent::Authorized { datacenter: 0, host, question, is_allowed, reason, asked_at };
        invariant().told(&trial.scene(), &told);
        trial
    }

    #[test]
    fn an_answer_is_by_what_its_server_had_applied_since_it_was_asked() {
        judge(true, 1_500_000).expect_good();
        judge(false, 1_500_000).expect_good();
        judge(false, 2_500_000).expect_good();
        judge(true, 2_500_000).expect_broken(NAME);
    }

    #[test]
    fn a_revoked_leaf_is_denied_whatever_intentions_say() {
        let serial = Serial([1; 20]);
        let known = AuthorizationState {
            decisions: IntentionModel::one("web", "db", true),
            revoked: BTreeMap::from([(serial, Timestamp(u64::MAX))]),
            has_revoked_issuers: false,
            tokens: BTreeSet::new(),
        };
        let mut question = ConnectionQuery { source: "web".into(), destination: "db".into(), serial: Some(serial) };
        assert_eq!(known.may_answer(&question, false, Timestamp(0)), BTreeSet::from([false]));
        question.serial = Some(Serial([2; 20]));
        assert_eq!(known.may_answer(&question, false, Timestamp(0)), BTreeSet::from([true]));
    }
}

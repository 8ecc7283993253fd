//! Generates the commands that admit and remove agents, and the reports about them.

use std::sync::Arc;

use carrack_authority::{
    Command, State,
    cluster::agent::{AgentToken, LAGGING_NAMED_MAX, LaggingAgents, ProvenNode, ProvenPod},
    id::{FeatureLevel, Revision},
    levels::readers::Reader,
    revocation::crl::subscriber::SubscriberId,
    roots::party::{GoneParty, PARTIES_PER_COMMAND_MAX, PartyCommand, PartyDisconnection, PartyId, PartyReport},
    time::Timestamp,
};

use super::Chooser;
use crate::{agents::agent_token, pod_agents::pod, world::*};

impl Chooser<'_> {
    pub(super) fn agent_command(&mut self, state: &State) -> Command {
        let admits_pods =
            state.cluster().supports(FeatureLevel(5)) && state.access().logins().methods().next().is_some();
        if admits_pods && self.once_in(2) {
            return self.pod_agent_command(state);
        }

        let number = self.below(3);
        let secret = digest(&format!("agent {number}"));
        let mut node = name(&format!("n{number}"));
        let mut public_key = digest(node.as_str());
        let mut expires_at = self.now.plus(HOUR);

        self.spoil(&mut node, &[name("n1")]);
        self.spoil(&mut public_key, &[digest("n1"), digest("x")]);
        self.spoil(&mut expires_at, &[Timestamp(0), Timestamp(u64::MAX)]);

        let token = AgentToken { secret, node: node.clone(), expires_at, consumed: None, created: Revision(0) };
        match self.below(12) {
            0 => Command::CreateAgentToken(token),
            1..3 => {
                let proven =
                    ProvenNode { method: self.method_name(state), account: "mesh/agent".into(), node: "worker".into() };
                Command::CreateAgentTokenForNode(token, Arc::new(proven))
            }
            3..6 => Command::AdmitAgent { secret, node, public_key },
            6 => Command::RemoveAgent {
                expected: self.expected(state.cluster().agent(&node).map(|agent| agent.modified)),
                node,
            },
            7 => Command::AnnounceReader { reader: Reader::Agent(public_key), reads: self.level_max },
            8..11 => self.party_command(state, PartyId::Agent(node)),
            _ => self.acknowledgement(state),
        }
    }

    /// Returns the next step of a pod: its agent's login and join, and then a workload's login or the agent's removal.
    fn pod_agent_command(&mut self, state: &State) -> Command {
        let node = name("pod-a");
        if let Some(unused) = state.unused_tokens().find(|token| token.name == node) {
            return Command::AdmitAgent { secret: unused.secret, node, public_key: digest(&self.fresh_label("key")) };
        }

        if let Some(agent) = state.cluster().agent(&node).filter(|_| !self.once_in(6)) {
            return match self.login(state) {
                Command::RecordLogin(login) => Command::RecordPodLogin(login, node),
                _ => Command::RemoveAgent { node, expected: self.expected(Some(agent.modified)) },
            };
        }

        let mut token = agent_token(&self.fresh_label("pod"), node.as_str(), self.now.plus(DAY));
        self.spoil(&mut token.node, &[name("n1")]);
        self.spoil(&mut token.expires_at, &[Timestamp(0)]);

        let proven = ProvenPod { method: self.method_name(state), ..pod("shop", "a") };
        Command::CreateAgentTokenForPod(token, Arc::new(proven))
    }

    fn party_command(&mut self, state: &State, agent: PartyId) -> Command {
        let program = PartyId::Program(SubscriberId::for_service(&name("web"), "nginx"));
        let mut ids = vec![agent.clone(), program, PartyId::Datacenter(name("dc1"))];
        self.spoil(&mut ids, &[vec![agent; PARTIES_PER_COMMAND_MAX + 1]]);

        let server = self.any_node(state);
        let expires_at = self.now.plus(HOUR);
        let report = |id| PartyReport { id, trust: state.roots().current_trust().into(), expires_at, token: None };
        let disconnect = |id| PartyDisconnection { id, server, last_contact: Revision(state.index()) };

        let leaves = Vec::from_iter(state.issuance().log().before(u64::MAX).take(2).map(|leaf| leaf.issuance.serial));
        let gone = |id| GoneParty { id, leaves: leaves.clone() };
        let with_issuers = |id| (id, state.issuance().issuers().map(|issuer| issuer.id).collect());

        let variant_count = if state.cluster().supports(FeatureLevel(6)) { 6 } else { 3 };
        Command::Party(match self.below(variant_count) {
            0 => PartyCommand::Report(ids.into_iter().map(report).collect()),
            1 => PartyCommand::Disconnect(ids.into_iter().map(disconnect).collect()),
            2 => PartyCommand::Dismiss(ids),
            3 => PartyCommand::DismissGone(ids.into_iter().map(gone).collect()),
            4 => PartyCommand::ReportIssuers(ids.into_iter().map(with_issuers).collect()),
            _ => PartyCommand::RenameProgram { from: self.program_id(state), to: self.program_id(state) },
        })
    }

    /// Returns the ID of a recorded program, or a new one.
    fn program_id(&mut self, state: &State) -> SubscriberId {
        match self.pick(state.roots().parties().all()) {
            Some(party) if let PartyId::Program(id) = &party.id => id.clone(),
            _ => SubscriberId::for_service(&name(self.of(&["web", "web", "db"])), "renamed"),
        }
    }

    pub(super) fn acknowledgement(&mut self, state: &State) -> Command {
        let node = self.any_node(state);
        let bundle = self.expected(Some(state.revisions().bundle_revision()));

        let count = self.below(3) as u64;
        let named = (0..count).map(|number| name(&format!("n{number}"))).collect();
        let mut lagging = LaggingAgents { count, named };
        self.spoil(&mut lagging.named, &[vec![name("n1"); 4], vec![name("n1"); LAGGING_NAMED_MAX + 1]]);

        Command::AcknowledgeBundle { node, bundle, lagging }
    }
}

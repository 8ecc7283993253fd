//! Invariant: a server acknowledges a trust bundle only after its agents have it (docs/internals/rotation-protocol.md).
//! The check covers the agents that were connected to the server when the bundle changed, and still are. An agent is
//! exempt once it has been without contact for longer than the grace period for disconnected agents.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{State, id::Revision, parameters::Parameters};

use crate::{
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::{agent::Connection, host_name},
};

const NAME: &str = "acknowledgement_covers_agents";

#[derive(Default)]
pub(crate) struct AcknowledgementCoversAgents {
    /// The connection of each agent's host at the time of the last change to the trust bundle.
    connections: BTreeMap<String, Connection>,
}

impl Invariant for AcknowledgementCoversAgents {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let shared = context.shared;
        let bundle = applied.after.revisions().bundle_revision();
        let agents = || shared.agents.values().filter(|agent| agent.datacenter == context.datacenter);

        if applied.before.revisions().bundle_revision() != bundle {
            self.connections = agents().filter_map(|agent| Some((agent.host.clone(), agent.connection()?))).collect();
            return;
        }

        for member in applied.after.cluster().members() {
            let has_acknowledged =
                |state: &State| state.roots().acknowledgement(member.node).is_some_and(|ack| ack.bundle == bundle);
            if has_acknowledged(&applied.before) || !has_acknowledged(&applied.after) {
                continue;
            }

            let server = host_name(context.datacenter, member.name.as_str());
            for agent in agents() {
                let Some(before) = self.connections.get(&agent.host).filter(|connection| connection.server == server)
                else {
                    continue;
                };
                let silence = Duration::from_micros(shared.clock.micros() - before.last_contact);
                let is_live = agent.connection().is_some_and(|current| current.since == before.since)
                    && silence < Parameters::current().disconnected_agent_grace
                    && applied.after.cluster().agents().any(|known| known.node.as_str() == agent.name);

                let cached = agent.caches().and_then(|caches| caches.followed.bundle());
                let revision = cached.map_or(Revision(0), |cached| cached.revision);
                if is_live && revision < bundle {
                    let bundle = bundle.0;
                    let host = &agent.host;
                    let revision = revision.0;
                    shared.violate(NAME, format!("{server} acknowledged bundle {bundle}, but {host} has {revision}"));
                }
            }
        }
    }
}

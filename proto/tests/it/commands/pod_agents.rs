//! The commands and records of pod agents.

use std::sync::Arc;

use carrack_authority::{
    Command,
    access::{acl::AccessorId, login::NewLogin},
    cluster::agent::{AgentToken, ProvenPod},
    id::{Digest, Revision},
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::{name, token, withdrawals::login};

const SECRET: Digest = Digest([1; 32]);

fn pod() -> Arc<ProvenPod> {
    Arc::new(ProvenPod { method: name("k8s"), namespace: "shop".into(), name: "web-1".into(), uid: "u".into() })
}

pub(crate) fn commands() -> Vec<Command> {
    let agent_token = AgentToken {
        secret: SECRET,
        node: name("pod-u"),
        expires_at: Timestamp(2),
        consumed: None,
        created: Revision(3),
    };
    let login = NewLogin { token: token(), subject: "uid 0".into(), login: login() };

    vec![Command::CreateAgentTokenForPod(agent_token, pod()), Command::RecordPodLogin(Box::new(login), name("pod-u"))]
}

pub(crate) fn records() -> Vec<StateRecord> {
    vec![
        StateRecord::ProvenPod(name("pod-u"), pod()),
        StateRecord::AgentTokenPod(SECRET, pod()),
        StateRecord::LoginAgent(AccessorId(Uuid::from_u128(4)), name("pod-u")),
    ]
}

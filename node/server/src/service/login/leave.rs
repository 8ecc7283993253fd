//! Selects the logins and leaves that end when an agent leaves.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, State,
    access::{
        acl::{AccessorId, token::secret_digest},
        login::UNIX,
    },
    cluster::agent::Agent,
    issuance::{Grant, RELEASE_BATCH_MAX},
};
use uuid::Uuid;

use super::node_pods::{attested_pod, is_node_agent};

/// Returns the commands that log a leaving agent out. `secrets` are the login tokens that the agent has presented. As
/// in any logout, knowing a token's secret authorizes its deletion.
pub fn release_commands(state: &State, agent: &Agent, secrets: &[Uuid], is_cloned: bool) -> Vec<Command> {
    let acl = state.access().acl();
    let mut logins: BTreeSet<_> =
        secrets.iter().filter_map(|secret| acl.accessor_by_secret(&secret_digest(secret))).collect();
    let mut leaves = Vec::new();

    // Leaves from before the join may belong to another host with the same name. Those of a clone cannot be told apart.
    let log = state.issuance().log();
    let since_join = log.current_of_agent(&agent.node).filter(|record| !is_cloned && record.index >= agent.modified.0);
    let serves_node = is_node_agent(state, agent);

    for record in since_join {
        let is_for_own_pod = match *record.issuance.grant {
            Grant::Token(accessor) if is_socket_login(state, accessor) => {
                // The agent cannot present the tokens that it obtained before a restart.
                logins.insert(accessor);
                false
            }
            Grant::Token(accessor) => logins.contains(&accessor),
            _ => true,
        };

        // The other programs on a Kubernetes node outlive the pod of its agent.
        if (is_for_own_pod || !serves_node) && log.pod_of(record.sequence).is_none() {
            leaves.push(record.issuance.serial);
        }
    }

    let logins = Vec::from_iter(logins);
    let batches = logins.len().max(leaves.len()).div_ceil(RELEASE_BATCH_MAX);
    (0..batches)
        .map(|number| Command::Release { logins: batch(&logins, number), leaves: batch(&leaves, number) })
        .collect()
}

/// Returns whether an agent obtained the token for a caller that the kernel identified. Only that agent has its secret.
fn is_socket_login(state: &State, accessor: AccessorId) -> bool {
    let token = state.access().acl().token(accessor, state.now());
    let method = token.and_then(|token| state.access().logins().method(token.auth_method.as_ref()?));

    method.is_some_and(|method| method.kind == UNIX) || attested_pod(state, accessor).is_some()
}

fn batch<T: Clone>(items: &[T], number: usize) -> Vec<T> {
    items.chunks(RELEASE_BATCH_MAX).nth(number).unwrap_or_default().to_vec()
}

//! Finds the leaves that an agent served on its socket before a restart, and whose program has a new one.
//!
//! An agent keeps a program's login in memory. After a restart, the program gets a new token, so its new leaf has
//! another slot and does not supersede the old one.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    State,
    access::{acl::Token, login::UNIX},
    cluster::agent::{Agent, SIDECAR_META_KEY},
    id::Serial,
    issuance::{Grant, HolderId, IssuanceRecord},
    time::Timestamp,
};

/// The time that a program gets to load a leaf that the agent has pushed to it.
const DELIVERY_ALLOWANCE: Duration = Duration::from_secs(2);

/// Returns the leaves to release. `is_cloned` selects the agents whose leaves may belong to two hosts.
pub fn replaced_leaves(state: &State, now: Timestamp, is_cloned: impl Fn(&Agent) -> bool) -> Vec<Serial> {
    // The description and the attributes of a login identify the program, and the holder of a leaf identifies its host.
    let mut by_program: BTreeMap<_, Vec<(&Token, &IssuanceRecord)>> = BTreeMap::new();
    let acl = state.access().acl();
    let log = state.issuance().log();

    for token in acl.tokens().filter(|token| is_socket_login(state, token)) {
        let login = (&token.auth_method, &token.description, acl.login_attributes(token.accessor));

        for leaf in log.for_grant(&Grant::Token(token.accessor)).filter(|leaf| log.is_in_use(leaf)) {
            let HolderId::Agent(name) = &leaf.issuance.holder.id else { continue };
            let Some(agent) = state.cluster().agent(name) else { continue };

            // A leaf from before the join may belong to another host with the same name.
            if leaf.index >= agent.modified.0 && !is_cloned(agent) {
                by_program.entry((login, name, &leaf.issuance.identity)).or_default().push((token, leaf));
            }
        }
    }

    by_program.values().flat_map(|leaves| replaced_among(leaves, now)).collect()
}

/// A leaf that is newer than the latest login is kept, because its own login is evidently still in use.
fn replaced_among(leaves: &[(&Token, &IssuanceRecord)], now: Timestamp) -> Vec<Serial> {
    let delivered = leaves.iter().filter(|(_, leaf)| now.since(leaf.recorded_at) >= DELIVERY_ALLOWANCE);
    let Some(latest_login) = delivered.map(|(token, _)| token.created).max() else { return Vec::new() };

    leaves.iter().filter(|(_, leaf)| leaf.index < latest_login.0).map(|(_, leaf)| leaf.issuance.serial).collect()
}

/// Returns whether an agent obtained the token for its socket. The clients of an agent's HTTP API log in themselves,
/// so two of them can have equal logins.
fn is_socket_login(state: &State, token: &Token) -> bool {
    let Some(name) = &token.auth_method else { return false };
    let is_unix = state.access().logins().method(name).is_some_and(|method| method.kind == UNIX);

    is_unix || token.description.contains(SIDECAR_META_KEY)
}

//! Decides when a server publishes a JWT-SVID signing key, ahead of the key's first use.

use crate::{
    State,
    id::{KeyId, NodeId},
    issuance::trust::{JWT_KEY_SIGNING_PERIOD, KEYS_PER_SERVER_MAX},
    time::Timestamp,
};

/// Returns whether server `node` should publish a new key now. That is the case if it has no key, or if its newest key
/// is past half of its signing period.
///
/// `has_key` reports whether the server has the private key.
pub fn is_jwt_key_due(state: &State, node: NodeId, now: Timestamp, has_key: impl Fn(&KeyId) -> bool) -> bool {
    let Some(datacenter) = state.cluster().identity().map(|cluster| &cluster.datacenter) else { return false };
    let is_member = state.cluster().member(node).is_some_and(|member| !member.is_leaving);
    // In a secondary, wait for an issuer, which proves that the primary knows this server. Issuer and key requests also
    // share a rate limit in the primary.
    let is_known = state.cluster().primary().is_none() || state.issuance().issuers().any(|issuer| issuer.node == node);
    if !is_member || !is_known || state.revocation().check_may_publish_jwt_key(datacenter, node).is_err() {
        return false;
    }

    let own_keys = || state.issuance().jwt_keys().filter(|key| key.node == node && key.datacenter == *datacenter);
    let newest = own_keys().filter(|key| has_key(&key.public_key.id)).max_by_key(|key| (key.created, key.signs_until));

    // Stay one key below the per-server limit. The last key is reserved for a request that finds no usable key, so a
    // wrong clock cannot use up the quota.
    own_keys().count() + 1 < KEYS_PER_SERVER_MAX
        && newest.is_none_or(|key| key.signs_until.since(now) <= JWT_KEY_SIGNING_PERIOD / 2)
}

//! Digests of the tables that a secondary datacenter replicates from the primary. They are computed over the wire form
//! of the records, so both datacenters get the same digest when replication has caught up.

use carrack_authority::{State, federation::Table, id::Digest, time::Timestamp};
use prost::Message;

use super::{
    bundle_to_wire, intentions::intention_to_wire, jwt_key_to_wire, policy_to_wire, revocation_to_wire, role_to_wire,
    service_names_to_wire, token_to_wire,
};
use crate::stored::UnorderedDigest;

/// Returns the digest of the non-expiring records in the replicated table `table`.
///
/// Returns `None` if the table cannot be compared between datacenters: its records expire by each datacenter's own
/// cluster time, or can be in a different phase in each datacenter.
pub fn replicated_table_digest(state: &State, table: Table) -> Option<Digest> {
    let mut sum = UnorderedDigest::default();
    match table {
        Table::Policies => {
            for policy in state.access().acl().policies() {
                sum.add(&policy_to_wire(policy).encode_to_vec());
            }
            for role in state.access().acl().roles() {
                sum.add(&role_to_wire(role).encode_to_vec());
            }
            for record in state.issuance().named_services().all() {
                sum.add(&service_names_to_wire(record).encode_to_vec());
            }
            for key in state.issuance().jwt_keys() {
                sum.add(&jwt_key_to_wire(key).encode_to_vec());
            }
            for bundle in state.federation().federated_bundles() {
                sum.add(&bundle_to_wire(bundle).encode_to_vec());
            }
        }
        Table::Tokens => add_tokens(&mut sum, state, &|expiry| expiry.is_none()),
        Table::Intentions => {
            let intentions = state.access().intentions().all();
            intentions.for_each(|intention| sum.add(&intention_to_wire(intention).encode_to_vec()));
        }
        Table::Ca | Table::Datacenters | Table::Revocations | Table::RevokedIssuers => return None,
    }

    Some(sum.digest())
}

/// Returns the digest of the expiring records in the replicated table `table`, which [`replicated_table_digest`] omits.
/// Only records that expire later than `after` are included.
///
/// Returns `None` if the table has no expiring records, or if every replication stream sends the table in full.
pub fn expiring_records_digest(state: &State, table: Table, after: Timestamp) -> Option<Digest> {
    let mut sum = UnorderedDigest::default();
    match table {
        Table::Tokens => add_tokens(&mut sum, state, &|expiry| expiry.is_some_and(|expiry| expiry > after)),
        Table::Revocations => {
            let revocations = state.revocation().revoked_leaves().all().filter(|revocation| {
                revocation.until > after && !state.revocation().is_unforwarded(&revocation.serial)
            });
            revocations.for_each(|revocation| sum.add(&revocation_to_wire(revocation).encode_to_vec()));
        }
        Table::Ca | Table::Datacenters | Table::Policies | Table::Intentions | Table::RevokedIssuers => return None,
    }

    Some(sum.digest())
}

fn add_tokens(sum: &mut UnorderedDigest, state: &State, includes_expiry: &dyn Fn(Option<Timestamp>) -> bool) {
    let global = state.access().acl().tokens().filter(|token| !token.is_local);
    let shadowed = state.access().shadowed_tokens(state.cluster());

    for token in global.chain(shadowed) {
        if includes_expiry(token.expires_at) {
            sum.add(&token_to_wire(token).encode_to_vec());
        }
    }
}

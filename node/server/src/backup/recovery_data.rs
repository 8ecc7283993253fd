//! The part of the state whose change makes an extra backup due.

use std::collections::BTreeSet;

use carrack_authority::{
    State,
    access::acl::PolicyId,
    federation::{Cursor, Table},
    id::{Digest, KeyId},
    key::Der,
    plan::seal::sealed_records,
    roots::root::{Ca, RootPhase},
    spiffe::Name,
    time::Timestamp,
};
use carrack_keys::sealed_text::SealedText;

use crate::service::login::method_secret::MethodSecret;

/// The keys, credentials and federation role that a recovery needs. Routine activity, such as issuance and logins, must
/// not change this value.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct RecoveryData {
    /// The roots of both CAs, including those whose key is in a CA provider or in the primary.
    roots: Vec<(KeyId, RootPhase)>,
    /// The ciphertexts of the CA keys and provider settings. They also change with their recipients.
    sealed_secrets: Vec<Der>,
    method_secrets: Vec<SealedText>,
    management_tokens: BTreeSet<Digest>,
    primary: Option<Name>,
    superseded_by: Option<Name>,
    /// The server CA roots that authenticate each other datacenter.
    datacenters: Vec<(Name, Vec<Der>)>,
    /// The primary's tables of which a secondary has a complete copy.
    replicated_tables: Vec<Table>,
}

impl RecoveryData {
    pub(super) fn new(state: &State) -> Self {
        let roots = [Ca::Mesh, Ca::Server].into_iter().flat_map(|ca| state.roots().for_ca(ca).bundle());
        let succession_key = state.roots().succession_key().and_then(|key| key.sealed_key.clone());
        let sealed_keys = sealed_records(state).filter_map(|record| record.key().cloned()).chain(succession_key);
        let datacenters = state.federation().datacenters();

        Self {
            roots: roots.map(|root| (root.material.id, root.phase)).collect(),
            sealed_secrets: sealed_keys.map(|key| key.ciphertext).collect(),
            method_secrets: MethodSecret::all(state).map(|secret| secret.sealed).collect(),
            management_tokens: management_tokens(state),
            primary: state.cluster().primary().cloned(),
            superseded_by: state.cluster().superseded_by().cloned(),
            datacenters: datacenters.map(|other| (other.name.clone(), other.server_roots.clone())).collect(),
            replicated_tables: Table::ALL.into_iter().filter(|table| is_replicated(state, *table)).collect(),
        }
    }
}

/// Returns the hashed secrets of the management tokens that do not expire and do not come from a login.
fn management_tokens(state: &State) -> BTreeSet<Digest> {
    let acl = state.access().acl();
    let grants_management = |policies: &[PolicyId]| policies.contains(&PolicyId::GLOBAL_MANAGEMENT);
    let roles: BTreeSet<_> = acl.roles().filter(|role| grants_management(&role.policies)).map(|role| role.id).collect();

    acl.tokens()
        .filter(|token| token.expires_at.is_none() && token.auth_method.is_none())
        .filter(|token| grants_management(&token.policies) || token.roles.iter().any(|role| roles.contains(role)))
        .map(|token| token.secret)
        .collect()
}

/// Returns whether the full sync of a table has finished. A reattachment resets the cursor, and starts another one.
fn is_replicated(state: &State, table: Table) -> bool {
    let progress = state.federation().replication_progress(table);
    progress.last_contact != Timestamp::EPOCH
        && progress.cursor != Cursor::default()
        && progress.cursor.reading.is_none()
}

//! The commands and records of an import from Consul.

use std::time::Duration;

use carrack_authority::{
    Command,
    access::import::{ImportChange, ImportKey, ImportStatus, ImportStep, Migration},
    id::KeyId,
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::annotations::object;

const RUN: Uuid = Uuid::from_u128(1);

pub(crate) fn commands() -> Vec<Command> {
    let changes = vec![ImportChange::Put(object().into()), ImportChange::Delete(ImportKey::Acl(object().object.id()))];
    vec![Command::Import(ImportStep::Apply { run: RUN, changes })]
}

pub(crate) fn records() -> Vec<StateRecord> {
    let roots = [KeyId([3; 20])].into();
    let leaf_ttl = Duration::from_secs(4);
    let migration = Migration { run: RUN, consul_index: 2, roots, leaf_ttl, finished_at: Some(Timestamp(5)) };

    vec![
        StateRecord::Migration(migration.into()),
        StateRecord::Imported(ImportKey::Acl(object().object.id()), ImportStatus::Revoked),
    ]
}

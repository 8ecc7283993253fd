//! The commands and records that have a common name.

use std::sync::Arc;

use carrack_authority::{
    Command,
    federation::{Change, Cursor, ReplicationUpdate, Table},
    id::Revision,
    issuance::service_names::{AssignedNames, NameAssignment},
    recovery::restore::{RestoreChange, RestoreChunk},
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::{issuances, name};

fn assigned() -> AssignedNames {
    AssignedNames {
        service: name("web"),
        names: ["CN=app", "web.internal"].map(|text| text.parse().unwrap()).into(),
        released: [("CN=old".parse().unwrap(), Timestamp(1))].into(),
        created: Revision(2),
        modified: Revision(3),
    }
}

pub(crate) fn commands() -> [Command; 4] {
    let AssignedNames { service, names, .. } = assigned();
    let cursor = Cursor::default();
    let (put, roles, keys, bundles, deleted) = Default::default();
    let change = Change::PoliciesAndNames { page: None, put, roles, names: vec![assigned()], keys, bundles, deleted };
    let primary = Uuid::from_u128(4);
    let table = Table::Policies;
    let changes = vec![RestoreChange::AssignNames(service.clone(), names.clone())];

    [
        Command::RecordLeaf(issuances()[0].clone(), names.clone()),
        Command::AssignNames(NameAssignment { expected: Revision(5), service, names, takes_over: true }),
        Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
            primary,
            table,
            from: cursor,
            to: cursor,
            change,
            is_all: true,
        })),
        Command::StageRestore(Arc::new(RestoreChunk { restore: Uuid::from_u128(6), number: 7, changes })),
    ]
}

pub(crate) fn records() -> [StateRecord; 2] {
    [StateRecord::LeafNames(8, assigned().names), StateRecord::AssignedNames(assigned().into())]
}

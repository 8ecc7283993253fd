//! The commands, records and outcomes of the service catalog.

use std::{net::Ipv6Addr, sync::Arc};

use carrack_authority::{
    Command, Outcome, Rejection, WatchKey,
    catalog::{
        CatalogNode, Check, CheckKind, CheckOutputs, CheckStatus, Definition, EmptiedService, Instance, InstanceChange,
        InstanceKind, NodeChange, NodeEvent, NodeResult, NodeUpdate, PreparedQuery, ProxyTarget, QueryId, QueryTarget,
        StoredInstance,
    },
    id::{Digest, Revision},
    levels::CATALOG,
    recovery::restore::{RestoreChange, RestoreChunk},
    spiffe::Name,
    state::StateRecord,
    time::Timestamp,
};
use carrack_proto::stored::{Kind, Schema, encode};
use uuid::Uuid;

use super::{golden::check_levels, name};

fn service() -> Name {
    Name::parse_service("service", "team-a/web").unwrap()
}

fn instance(kind: InstanceKind) -> Instance {
    let definition = Definition {
        id: "i".into(),
        service: service(),
        kind,
        address: Some("10.0.0.1".into()),
        port: 2,
        tags: vec!["t".into()],
        meta: vec![("k".into(), "v".into())],
    };

    let kinds = [CheckKind::Ttl, CheckKind::Tcp, CheckKind::Http, CheckKind::Alias, CheckKind::Maintenance];
    let checks = kinds.map(|kind| Check { id: "c".into(), name: "d".into(), kind, status: CheckStatus::Warning });
    Instance { definition, checks: checks.into() }
}

fn changes() -> Vec<InstanceChange> {
    let proxy = InstanceKind::Proxy(ProxyTarget { service: service(), instance: Some("j".into()) });
    let kinds = [InstanceKind::Plain, InstanceKind::Native, proxy, InstanceKind::Gateway];
    let mut changes = Vec::from(kinds.map(|kind| InstanceChange::Put(Box::new(instance(kind)))));

    let key = changes[0].key();
    changes.push(InstanceChange::SetStatuses(key.clone(), vec![CheckStatus::Passing, CheckStatus::Critical]));
    changes.push(InstanceChange::Remove(key));
    changes
}

fn outputs() -> CheckOutputs {
    let text = "o".to_owned();
    CheckOutputs::new(&instance(InstanceKind::Plain), |_, _| Some(&text))
}

fn output_change() -> InstanceChange {
    InstanceChange::SetOutputs(changes()[0].key(), outputs())
}

fn query() -> PreparedQuery {
    let id = QueryId(Uuid::from_u128(16));
    let target = QueryTarget { service: service(), only_passing: true, connect: false, failover: vec![name("dc2")] };
    PreparedQuery { id, name: Some(name("q")), target, created: Revision(17), modified: Revision(18) }
}

pub(crate) fn commands() -> Vec<Command> {
    let update = NodeUpdate {
        node: name("n"),
        agent_key: Digest([3; 32]),
        based_on: Revision(4),
        address: [10, 0, 0, 5].into(),
        changes: changes(),
    };
    let events = [NodeEvent::Connected, NodeEvent::Disconnected, NodeEvent::Expired];

    let PreparedQuery { id, target, .. } = query();
    let changes = vec![RestoreChange::PutQuery(Arc::new(query())), RestoreChange::DeleteQuery(id)];

    vec![
        Command::UpdateInstances(vec![update.clone()]),
        Command::UpdateInstances(vec![NodeUpdate { changes: vec![output_change()], ..update }]),
        Command::UpdateNodes(events.map(|event| NodeChange { node: name("n"), based_on: Revision(6), event }).into()),
        Command::RetireAgent { node: name("n"), expected: Revision(7) },
        Command::PutQuery { id, name: Some(name("q")), target, based_on: Revision(19) },
        Command::DeleteQuery { id, based_on: Revision(20) },
        Command::StageRestore(Arc::new(RestoreChunk { restore: Uuid::from_u128(21), number: 22, changes })),
    ]
}

pub(crate) fn records() -> Vec<StateRecord> {
    let node = CatalogNode {
        name: name("n"),
        address: Ipv6Addr::LOCALHOST.into(),
        disconnected_at: Some(Timestamp(8)),
        instances_revision: Revision(9),
        created: Revision(10),
        modified: Revision(11),
    };
    let instance = instance(InstanceKind::Native);
    let stored = StoredInstance { node: name("n"), instance, created: Revision(12), modified: Revision(13) };
    let watch_keys = [WatchKey::Catalog, WatchKey::for_service(&service()), WatchKey::ServicesGone, WatchKey::Queries];

    let mut records = vec![StateRecord::CatalogNode(Arc::new(node)), StateRecord::Instance(Arc::new(stored))];
    records.extend(watch_keys.map(|key| StateRecord::Modified(key, Revision(14))));
    records.push(StateRecord::Query(Arc::new(query())));

    let emptied = EmptiedService { service: service(), expired_node: Some(name("n")), modified: Revision(23) };
    records.push(StateRecord::CheckOutputs(name("n"), changes()[0].key(), Arc::new(outputs())));
    records.push(StateRecord::EmptiedService(Arc::new(emptied)));
    records
}

#[test]
fn node_results_match_their_golden_bytes() {
    let refused = vec![(changes()[0].key(), Rejection::NotBootstrapped)];
    let results = vec![NodeResult::Outdated, NodeResult::Applied { revision: Revision(15), refused }];

    check_levels("outcomes", Kind::Outcomes, vec![Outcome::InstancesUpdated(results)], |_| CATALOG);
}

#[test]
fn the_size_of_a_change_bounds_its_encoding() {
    let header_bytes = encode(Kind::Commands, Schema::FIRST, &()).unwrap().len();

    for change in changes().into_iter().chain([output_change()]) {
        let encoded = encode(Kind::Commands, Schema::FIRST, &change).unwrap();
        assert!(encoded.len() - header_bytes <= change.size(), "{change:?}");
    }
}

//! The commands, records and outcomes of the service catalog.

use std::{net::Ipv6Addr, sync::Arc, time::Duration};

use carrack_authority::{
    Command, Outcome, Rejection, WatchKey,
    catalog::{
        BasicQuery, CatalogNode, Check, CheckKind, CheckOutputs, CheckStatus, Definition, EmptiedService, Instance,
        InstanceChange, InstanceFilter, InstanceKind, NodeChange, NodeEvent, NodeResult, NodeUpdate, PreparedQuery,
        ProxyTarget, QueryDefinition, QueryId, QueryService, QueryTarget, QueryTemplate, QueryWrite, StoredInstance,
    },
    cluster::agent_settings::{AgentSettings, Setting, SettingValue, SettingsChange, SettingsScope},
    id::{Digest, FeatureLevel, Revision},
    key::KeyKind,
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

fn query() -> BasicQuery {
    let id = QueryId(Uuid::from_u128(16));
    let target = QueryTarget { service: service(), only_passing: true, connect: false, failover: vec![name("dc2")] };
    BasicQuery { id, name: Some(name("q")), target, created: Revision(17), modified: Revision(18) }
}

/// Returns a query for a fixed service, and a template.
fn extended_queries() -> [PreparedQuery; 2] {
    let template =
        QueryTemplate { namespace: name("a"), service: "s".into(), regexp: "r".into(), removes_empty_tags: true };

    [QueryService::Fixed(service()), QueryService::Template(template)].map(|service| {
        let filter = InstanceFilter { tags: vec!["t".into()], meta: vec![("k".into(), "v".into())] };
        let definition = QueryDefinition { service, nearest: 2, filter, is_near_agent: true, ..query().target.into() };
        PreparedQuery { definition, ..query().into() }
    })
}

fn settings_scopes() -> [SettingsScope; 3] {
    [SettingsScope::All, SettingsScope::NodePrefix(name("n")), SettingsScope::PodsIn(name("p"))]
}

fn setting_values() -> Vec<SettingValue> {
    vec![
        SettingValue::StalenessMax(Some(Duration::from_secs(300))),
        SettingValue::LeafKeyType(KeyKind::default()),
        SettingValue::ShortChains(true),
        SettingValue::LogLevel("warn".into()),
    ]
}

fn sixth_level_commands(update: NodeUpdate) -> Vec<Command> {
    let mut checked = instance(InstanceKind::Plain);
    checked.checks[0].kind = CheckKind::Grpc;
    let changes = extended_queries().map(|query| RestoreChange::PutExtendedQuery(Arc::new(query))).into();

    let mut commands = vec![
        Command::UpdateInstances(vec![NodeUpdate { changes: vec![InstanceChange::Put(Box::new(checked))], ..update }]),
        Command::StageRestore(Arc::new(RestoreChunk { restore: Uuid::from_u128(21), number: 22, changes })),
        Command::OrderDatacenters(vec![name("dc3"), name("dc2")]),
    ];

    for PreparedQuery { id, name, definition, .. } in extended_queries() {
        commands.push(QueryWrite { id, name, definition, based_on: Revision(24) }.into());
    }
    for scope in settings_scopes() {
        let change = SettingsChange { scope, set: setting_values(), unset: Setting::ALL.into() };
        commands.push(Command::ChangeAgentSettings(Box::new(change)));
    }
    commands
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

    let BasicQuery { id, target, .. } = query();
    let changes = vec![RestoreChange::PutQuery(Arc::new(query())), RestoreChange::DeleteQuery(id)];

    let mut commands = vec![
        Command::UpdateInstances(vec![update.clone()]),
        Command::UpdateInstances(vec![NodeUpdate { changes: vec![output_change()], ..update.clone() }]),
        Command::UpdateNodes(events.map(|event| NodeChange { node: name("n"), based_on: Revision(6), event }).into()),
        Command::RetireAgent { node: name("n"), expected: Revision(7) },
        Command::PutQuery { id, name: Some(name("q")), target, based_on: Revision(19) },
        Command::DeleteQuery { id, based_on: Revision(20) },
        Command::StageRestore(Arc::new(RestoreChunk { restore: Uuid::from_u128(21), number: 22, changes })),
    ];
    commands.extend(sixth_level_commands(update));
    commands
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

    records.extend(extended_queries().map(|query| StateRecord::ExtendedQuery(Arc::new(query))));
    records.push(StateRecord::DatacenterOrder([name("dc3"), name("dc2")].into()));
    for scope in settings_scopes() {
        let settings = AgentSettings { scope, values: setting_values(), modified: Revision(25) };
        records.push(StateRecord::AgentSettings(Arc::new(settings)));
    }
    records.extend(
        [WatchKey::DatacenterOrder, WatchKey::AgentSettings].map(|key| StateRecord::Modified(key, Revision(26))),
    );
    records
}

#[test]
fn node_results_match_their_golden_bytes() {
    let refused = vec![(changes()[0].key(), Rejection::NotBootstrapped)];
    let results = vec![NodeResult::Outdated, NodeResult::Applied { revision: Revision(15), refused }];

    check_levels("outcomes", Kind::Outcomes, vec![Outcome::InstancesUpdated(results)], |_| FeatureLevel(5));
}

#[test]
fn the_size_of_a_change_bounds_its_encoding() {
    let header_bytes = encode(Kind::Commands, Schema::FIRST, &()).unwrap().len();

    for change in changes().into_iter().chain([output_change()]) {
        let encoded = encode(Kind::Commands, Schema::FIRST, &change).unwrap();
        assert!(encoded.len() - header_bytes <= change.size(), "{change:?}");
    }
}

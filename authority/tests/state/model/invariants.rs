//! The invariants that hold in every state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{
    State, WatchKey,
    access::intention::{Intention, Party, Source},
    id::{FeatureLevel, KeyId},
    issuance::{Holder, Issuance, IssuanceRecord, IssuerCounts},
    roots::root::{Ca, RootPhase},
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    state::StateRecord,
    x509::leaf_name::LeafName,
};

use crate::world::name;

pub(super) fn check_state(state: &State) {
    // The pins cover the records of the levels below the oldest one.
    let readable = state.cluster().feature_level().max(FeatureLevel::OLDEST);
    let too_new = state.to_records().find(|record| record.level() > readable);
    assert_eq!(too_new, None, "a server at the datacenter's feature level cannot read this record");

    for ca in [Ca::Mesh, Ca::Server] {
        assert!(state.roots().for_ca(ca).bundle().iter().filter(|root| root.phase == RootPhase::Active).count() <= 1);
    }
    for request in state.issuance().issuer_requests() {
        assert!(state.issuance().issuer(&request.key).is_none(), "the request of a signed issuer is still pending");
    }
    for member in state.cluster().members() {
        assert!(state.cluster().removed_member(member.node).is_none(), "a removed server is still a member");
    }

    let records: Vec<_> = state.issuance().log().after(0).collect();
    let serials: BTreeSet<_> = records.iter().map(|record| record.issuance.serial).collect();
    assert_eq!(serials.len(), records.len(), "a serial number is recorded twice");

    check_lookups(state, &records);
    check_intentions(state);
    check_names(state);
    check_catalog(state);
    check_queries(state);
}

fn check_queries(state: &State) {
    for query in state.catalog().queries() {
        assert!(query.modified <= state.modified(&WatchKey::Queries));
        assert!(query.name.iter().all(|name| state.catalog().find_query(name) == Some(query)));
    }
}

/// Checks the catalog's nodes, indexes and revisions against a full scan.
fn check_catalog(state: &State) {
    let catalog = state.catalog();
    for node in catalog.nodes() {
        assert!(catalog.on_node(&node.name).eq(catalog.instances().filter(|stored| stored.node == node.name)));
        assert!(node.disconnected_at.is_some() || state.cluster().agent(&node.name).is_some());
    }

    let mut watch_keys = BTreeSet::new();
    for stored in catalog.instances() {
        assert!(stored.modified <= catalog.node_revision(&stored.node));

        let definition = &stored.instance.definition;
        for service in definition.mesh_service().into_iter().chain([&definition.service]) {
            let named = catalog.instances().filter(|other| other.instance.definition.service == *service);
            let in_mesh = catalog.instances().filter(|other| other.instance.definition.mesh_service() == Some(service));

            assert!(catalog.of_service(service).eq(named) && catalog.in_mesh(service).eq(in_mesh));
            assert!(stored.modified <= state.modified(&WatchKey::for_service(service)));
            watch_keys.insert(WatchKey::for_service(service));
        }
    }

    let revisions =
        state.to_records().filter(|record| matches!(record, StateRecord::Modified(WatchKey::Service(_), _)));
    assert_eq!(revisions.count(), watch_keys.len(), "a deleted service still has a revision");
}

/// Checks each index and counter of the issuance log against a full scan.
fn check_lookups(state: &State, records: &[&IssuanceRecord]) {
    let log = state.issuance().log();
    let sequences = |found: Vec<&IssuanceRecord>| found.iter().map(|record| record.sequence).collect::<Vec<_>>();
    let scan = |matches: &dyn Fn(&Issuance) -> bool| {
        sequences(records.iter().copied().filter(|record| matches(&record.issuance)).collect())
    };

    let mut counts: BTreeMap<KeyId, IssuerCounts> = BTreeMap::new();
    let mut current: BTreeMap<(Arc<Holder>, Arc<Identity>), u64> = BTreeMap::new();
    for record in records {
        let issuance = &record.issuance;
        assert_eq!(log.find(&issuance.serial), Some(*record));
        assert_eq!(
            sequences(log.for_identity(&issuance.identity).collect()),
            scan(&|leaf| leaf.identity == issuance.identity)
        );
        assert_eq!(sequences(log.for_grant(&issuance.grant).collect()), scan(&|leaf| leaf.grant == issuance.grant));
        assert_eq!(log.count_for_grant(&issuance.grant), log.for_grant(&issuance.grant).count() as u64);
        assert_eq!(sequences(log.for_issuer(issuance.issuer).collect()), scan(&|leaf| leaf.issuer == issuance.issuer));

        let count = counts.entry(issuance.issuer).or_default();
        count.unexpired += 1;
        count.unexpired_revoked +=
            u64::from(state.revocation().revoked_leaves().find_by_serial(&issuance.serial).is_some());
        count.last_not_after = count.last_not_after.max(issuance.not_after);

        let key = (issuance.holder.clone(), issuance.identity.clone());
        match record.superseded_by {
            Some(_) if record.is_released() => assert_eq!(log.pod_of(record.sequence), None),
            Some(by) => assert!(by > record.sequence && by <= log.length()),
            None => {
                count.current += 1;
                count.revoked +=
                    u64::from(state.revocation().revoked_leaves().find_by_serial(&issuance.serial).is_some());
                assert_eq!(current.insert(key, record.sequence), None, "two current leaves of one holder");
            }
        }
    }

    for (record, _) in log.gone_leaves() {
        let is_revoked = state.revocation().revoked_leaves().find_by_serial(&record.issuance.serial).is_some();
        counts.entry(record.issuance.issuer).or_default().gone += u64::from(!is_revoked);
    }

    assert_eq!((log.unexpired(), log.current()), (records.len(), current.len()));
    for issuer in state.issuance().issuers() {
        assert_eq!(log.counts(&issuer.id), counts.get(&issuer.id).copied().unwrap_or_default());
    }
}

/// Checks that each name has one owner.
fn check_names(state: &State) {
    let table = state.issuance().named_services();
    let mut owners: BTreeMap<&LeafName, &Name> = BTreeMap::new();
    for record in table.all() {
        for name in record.names.iter().filter(|name| name.is_exclusive()) {
            assert_eq!(owners.insert(name, &record.service), None, "two services own the same name");
            assert_eq!(table.owner(name), Some(record));
        }
    }
    assert_eq!((table.after(None).count(), table.latest().count()), (table.count(), table.count()));
}

/// Checks that a name stays reserved for its service while a leaf with that name is valid. Only the leaves after the
/// sequence number `after` are checked.
pub(super) fn check_name_reservations(state: &State, after: u64) {
    for (sequence, names) in state.issuance().log().named().filter(|(sequence, _)| *sequence > after) {
        let record = state.issuance().log().after(sequence - 1).next().expect("names have a record");
        let Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) = &*record.issuance.identity
        else {
            panic!("{} has DNS names", record.issuance.identity)
        };
        if state.revocation().revoked_leaves().find_by_serial(&record.issuance.serial).is_some() {
            continue;
        }

        let known = state.issuance().named_services().for_service(service);
        for name in names.iter().filter(|name| name.is_exclusive()) {
            let known = known.expect("the names of a valid leaf are not reserved");
            assert!(known.names.contains(name) || known.released.contains_key(name));
        }
    }
}

/// Checks each lookup of intentions against a full scan in the order of precedence.
fn check_intentions(state: &State) {
    let table = state.access().intentions();
    let all: Vec<_> = table.all().cloned().collect();
    let sorted = |matches: &dyn Fn(&Intention) -> bool| {
        let mut found: Vec<&Arc<Intention>> = all.iter().filter(|row| matches(row)).collect();
        found.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));
        found
    };

    assert_eq!((table.count(), table.after(None).count()), (all.len(), all.len()));
    for row in &all {
        assert_eq!(table.exact(&row.destination, &row.source), Some(row));
        assert_eq!(table.find_by_key(row.key()), Some(row));
        assert!(row.legacy_id.is_none_or(|id| table.find_by_legacy_id(id) == Some(row)));
        assert!(row.created <= row.modified && row.modified <= state.destination_revision(&row.destination));
    }

    let db = name("db");
    for name in ["web", "db", "cache", "other"].map(name) {
        let party = Party::Service(name.clone());
        assert_eq!(table.for_destination(&party).collect::<Vec<_>>(), sorted(&|row| row.destination == party));
        assert_eq!(
            table.matching_destination(&name).collect::<Vec<_>>(),
            sorted(&|row| row.destination.matches_destination(&name))
        );
        assert_eq!(table.matching_source(&Source::from(&name)), sorted(&|row| row.source.contains(&name)));
        let applicable: Vec<_> = table.matching(&Source::from(&name), &db).collect();
        assert_eq!(applicable, sorted(&|row| row.applies_to(&Source::from(&name), &db)));
    }
}

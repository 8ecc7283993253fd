//! Compares the indexes of [`NamedServices`] with scans of all records.

use super::*;

/// Returns every kind of entry, at several depths of two domains with a common ending.
fn entries() -> Vec<LeafName> {
    let hosts = ["shop.example", "a.shop.example", "b.a.shop.example", "c.shop.example", "myshop.example"];
    let forms = hosts.iter().flat_map(|host| ["", "CN=", "*.", "SUFFIX="].map(|prefix| format!("{prefix}{host}")));
    let others = ["web", "CN=web", "SUFFIX=example", "IP=10.0.0.7", "TTL=3600"].map(String::from);

    forms.chain(others).map(|text| text.parse().unwrap()).collect()
}

fn record(number: usize, entry: &LeafName, is_released: bool) -> Arc<AssignedNames> {
    let service = Name::parse_service("service", &format!("team-{}/s{number}", number % 3)).unwrap();
    let names = (!is_released).then(|| entry.clone()).into_iter().collect();
    let released = is_released.then(|| (entry.clone(), Timestamp(number as u64 % 4))).into_iter().collect();

    Arc::new(AssignedNames { service, names, released, created: Revision(1), modified: Revision(1) })
}

#[test]
fn the_indexes_find_the_same_records_in_the_same_order_as_a_scan() {
    let entries = entries();
    let mut table = NamedServices::default();

    // Each round replaces the records of the previous one.
    for round in 0..3 {
        for (number, entry) in entries.iter().cycle().skip(round).take(2 * entries.len()).enumerate() {
            table.put(record(number, entry, (number + round) % 2 == 0));
        }

        for name in &entries {
            let overlaps = |record: &&Arc<AssignedNames>| {
                record.names.iter().chain(record.released.keys()).any(|entry| entry.overlaps(name))
            };
            assert!(table.possibly_overlapping(name).filter(overlaps).eq(table.all().filter(overlaps)), "{name}");
        }

        for now in (0..4).map(Timestamp) {
            let is_obsolete = |record: &&Arc<AssignedNames>| {
                record.names.is_empty() && record.released.values().all(|until| *until <= now)
            };
            assert!(table.obsolete(now).eq(table.all().filter(is_obsolete)));
        }

        let holders = table.all().filter(|record| record.names.iter().any(|name| name.as_suffix().is_some()));
        let delegated = table.delegated_namespaces().map(|namespace| namespace.to_string());
        assert!(delegated.eq(holders.map(|record| record.service.namespace())));
        assert_eq!(
            table.count_in("team-1"),
            table.all().filter(|record| record.service.namespace() == "team-1").count()
        );
    }

    for key in Vec::from_iter(table.all().map(|record| record.key())) {
        table.delete(key);
    }
    assert!(entries.iter().all(|name| table.by_host.candidates(name).is_empty()));
    assert!(table.by_expiry.is_empty() && table.delegations.is_empty() && table.namespace_counts.is_empty());
}

#[test]
fn a_lookup_does_not_visit_the_other_services_of_a_domain() {
    let host = |number| format!("s{number}.shop.example").parse().unwrap();
    let mut table = NamedServices::default();
    for number in 0..100 {
        table.put(record(number, &host(number), false));
    }

    assert_eq!(table.possibly_overlapping(&host(1)).count(), 1);
    assert_eq!(table.possibly_overlapping(&host(100)).count(), 0);
}

//! Compares the issuance log and its indexes with a list of records that is scanned for every lookup.

use std::{collections::BTreeSet, sync::Arc};

use proptest::{prelude::*, sample::Index};

use super::{index::RecordIndex, keys::RecordKey, pages::Pages, record::RELEASED, *};
use crate::{
    id::{Digest, KeyId, NodeId, Serial},
    spiffe::{Identity, Name},
    time::Timestamp,
};

/// The number of different identities, holders, grants and issuers.
const KEYS: u8 = 5;

fn agent(number: u8) -> Name {
    Name::parse("agent", &format!("agent-{number}")).unwrap()
}

fn issuance(serial: u8, service: u8, holder: u8) -> Issuance {
    let id = format!("spiffe://example.org/ns/default/dc/dc1/svc/service-{service}");
    let holder_id = if holder == 0 { HolderId::Server(NodeId(1)) } else { HolderId::Agent(agent(holder)) };

    Issuance {
        serial: Serial([serial; 20]),
        identity: Arc::new(Identity::Spiffe(id.parse().unwrap())),
        grant: Arc::new(Grant::Agent(agent(serial % KEYS))),
        public_key: Digest([1; 32]),
        certificate: Digest([2; 32]),
        not_before: Timestamp(0),
        not_after: Timestamp(0),
        issuer: KeyId([serial % KEYS; 20]),
        holder: Arc::new(Holder { id: holder_id, slot: "slot".into() }),
        deadline: Timestamp(0),
    }
}

fn record(sequence: u64, issuance: Issuance, hash: Digest) -> IssuanceRecord {
    IssuanceRecord { issuance, sequence, recorded_at: Timestamp(0), index: 0, hash, superseded_by: None }
}

fn restore(log: &IssuanceLog) -> Result<IssuanceLog, BadIssuance> {
    let mut restored = IssuanceLog::with_head(log.head(), log.length());
    let mut keys = InternedKeys::default();

    log.after(0).try_for_each(|record| restored.restore(record.clone(), &mut keys))?;
    restored.finish_restore(restored.restore_jobs().into_iter().map(RestoreJob::run))?;
    Ok(restored)
}

#[derive(Clone, Debug)]
enum Step {
    Append { service: u8, holder: u8, ttl: u64 },
    Release(Index),
    Expire,
    Restore,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (0..KEYS, 0..KEYS, 0_u64..80).prop_map(|(service, holder, ttl)| Step::Append { service, holder, ttl }),
        3 => any::<Index>().prop_map(Step::Release),
        3 => Just(Step::Expire),
        1 => Just(Step::Restore),
    ]
}

fn apply(log: &mut IssuanceLog, model: &mut Vec<IssuanceRecord>, time: u8, step: Step) {
    let now = Timestamp(time.into());

    match step {
        Step::Append { service, holder, ttl } => {
            let leaf = Issuance { not_after: Timestamp(now.0 + ttl), ..issuance(time, service, holder) };
            let sequence = log.append(0, Timestamp(0), &leaf, &BTreeSet::new());

            for former in model.iter_mut() {
                if former.issuance.holder == leaf.holder && former.issuance.identity == leaf.identity {
                    former.superseded_by.get_or_insert(sequence);
                }
            }
            model.push(record(sequence, leaf, log.head()));
        }
        Step::Release(_) if model.is_empty() => {}
        Step::Release(choice) => {
            let released = choice.get_mut(model);
            assert_eq!(log.release(&released.issuance.serial), released.superseded_by.is_none());
            released.superseded_by.get_or_insert(RELEASED);
        }
        Step::Expire => {
            log.expire(now);
            model.retain(|record| record.issuance.not_after >= now);
        }
        Step::Restore => *log = restore(log).unwrap(),
    }
}

fn assert_matches(log: &IssuanceLog, model: &[IssuanceRecord]) {
    let current = || model.iter().filter(|record| record.superseded_by.is_none());
    assert!(log.after(0).eq(model));
    assert_eq!((log.unexpired(), log.current()), (model.len(), current().count()));
    assert!(model.iter().all(|record| log.find(&record.issuance.serial) == Some(record)));

    for number in 0..KEYS {
        let Issuance { identity, grant, issuer, holder, .. } = issuance(number, number, number);
        assert!(log.for_identity(&identity).eq(model.iter().filter(|record| record.issuance.identity == identity)));
        assert!(log.for_grant(&grant).eq(model.iter().filter(|record| record.issuance.grant == grant)));
        assert!(log.for_issuer(issuer).eq(model.iter().filter(|record| record.issuance.issuer == issuer)));
        assert_eq!(log.count_for_grant(&grant), log.for_grant(&grant).count() as u64);

        let held = || current().filter(|record| record.issuance.holder == holder);
        let is_agent = matches!(holder.id, HolderId::Agent(_));
        assert_eq!(log.current_of(&holder, &identity), held().find(|record| record.issuance.identity == identity));
        assert!(log.current_of_agent(&agent(number)).eq(held().filter(|_| is_agent)));
    }
}

/// A key with only two fingerprints.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct CollidingKey(u8);

impl RecordKey for CollidingKey {
    fn from_issuance(issuance: &Issuance) -> Option<Self> {
        Some(Self(issuance.serial.0[0]))
    }

    fn fingerprint(&self) -> u32 {
        u32::from(self.0 % 2)
    }
}

fn scan(records: &Pages, key: u8) -> Vec<&IssuanceRecord> {
    records.after(0).filter(|record| record.issuance.serial.0[0] == key).collect()
}

fn assert_index_matches(index: &RecordIndex<CollidingKey>, records: &Pages) {
    for key in 0..KEYS {
        let expected = scan(records, key);
        assert_eq!(index.newest(records, &CollidingKey(key)), expected.last().copied());
        assert_eq!(Vec::from_iter(index.find(records, &CollidingKey(key))), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_log_and_its_snapshots_match_a_list_of_records(steps in prop::collection::vec(step(), 0..160)) {
        let mut log = IssuanceLog::default();
        let mut model = Vec::new();
        let mut snapshots = Vec::new();

        for (time, step) in (0..).zip(steps) {
            apply(&mut log, &mut model, time, step);
            if time % 16 == 0 {
                snapshots.push((log.clone(), model.clone()));
            }
        }

        assert_matches(&log, &model);
        snapshots.iter().for_each(|(log, model)| assert_matches(log, model));
    }

    #[test]
    fn an_index_separates_colliding_keys(steps in prop::collection::vec((0..KEYS, 0_usize..12), 0..60)) {
        let mut records = Pages::default();
        let mut index = RecordIndex::default();

        for (sequence, (key, removed_offset)) in (1..).zip(steps) {
            let added = record(sequence, issuance(key, 0, 0), EMPTY_HEAD);
            index.insert(&records, &added);
            records.push(added);

            let removed = records.after(0).nth(removed_offset).map(|record| record.sequence);
            if let Some(removed) = removed {
                index.remove(&records.remove(removed).unwrap());
            }
            assert_index_matches(&index, &records);
        }

        let rebuilt = RecordIndex::from_records(&records, |_| true);
        assert_index_matches(&rebuilt, &records);

        let first_repeat = (0..KEYS).filter_map(|key| Some(scan(&records, key).get(1)?.sequence)).min();
        prop_assert_eq!(rebuilt.first_repeated_key(&records).map(|repeat| repeat.sequence), first_repeat);
    }
}

#[test]
fn a_snapshot_with_a_duplicate_serial_is_rejected() {
    let mut log = IssuanceLog::default();
    for serial in [7, 8, 7] {
        log.append(0, Timestamp(0), &issuance(serial, 0, 0), &BTreeSet::new());
    }

    let expected = BadIssuance::DuplicateSerial { serial: Serial([7; 20]), sequence: 3, former: 1 };
    assert_eq!(restore(&log).unwrap_err(), expected);
}

#[test]
fn distant_records_share_their_holder_and_identity() {
    let mut log = IssuanceLog::default();
    for number in 0..120 {
        log.append(0, Timestamp(0), &issuance(number, number % 41, number % 40), &BTreeSet::new());
    }

    for log in [restore(&log).unwrap(), log] {
        let holders: BTreeSet<_> = log.after(0).map(|record| Arc::as_ptr(&record.issuance.holder)).collect();
        let identities: BTreeSet<_> = log.after(0).map(|record| Arc::as_ptr(&record.issuance.identity)).collect();
        assert_eq!((holders.len(), identities.len()), (40, 41));
    }
}

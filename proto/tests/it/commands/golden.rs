//! Files of golden bytes: one line for each value, in a folder for its feature level. The files of a released level
//! never change, so `UPDATE_EXPECT=1` writes only those of the newest level.

use std::{collections::BTreeMap, fmt::Debug, fs, path::PathBuf};

use carrack_authority::{id::FeatureLevel, state::StateRecord};
use carrack_proto::stored::{Kind, Schema, decode, encode};
use serde::{Serialize, de::DeserializeOwned};

/// Variants that were renamed after their release. The golden files never change, so they keep the serde name.
const SERDE_NAMES: [(&str, &str); 8] = [
    ("AnnounceProgress", "AnnounceStanding"),
    ("RotationProgress", "Standing"),
    ("CrossSignRoot", "BridgeRoot"),
    ("ExternalProvider", "OutsideProvider"),
    ("PendingActivation", "HeardActivation"),
    ("PutExternalProvider", "PutOutsideProvider"),
    ("ReplicateFromPrimary", "FollowPrimary"),
    ("ReplicationProgress", "Followed"),
];

/// Compares values with the file of the feature level that introduced each.
pub(crate) fn check_levels<T>(file: &str, kind: Kind, values: Vec<T>, level: fn(&T) -> FeatureLevel)
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let mut by_level: BTreeMap<FeatureLevel, Vec<T>> = BTreeMap::new();
    for value in values {
        by_level.entry(level(&value)).or_default().push(value);
    }

    by_level.iter().for_each(|(level, values)| check_level(*level, file, kind, values));
}

/// Compares records with their files. A released record does not know its exact level, so any released file can have it.
pub(crate) fn check_records(file: &str, records: Vec<StateRecord>) {
    let (released, new): (Vec<_>, Vec<_>) =
        records.into_iter().partition(|record| record.level() == FeatureLevel::OLDEST);
    check_levels(file, Kind::SnapshotRecords, new, StateRecord::level);

    let paths = (1..=FeatureLevel::OLDEST.0).map(|level| path(FeatureLevel(level), file));
    let golden: String = paths.filter(|path| path.exists()).map(|path| fs::read_to_string(path).unwrap()).collect();
    let mut expected: Vec<_> = golden.split_inclusive('\n').collect();
    expected.sort_unstable();

    let mut actual: Vec<_> = released.iter().map(|record| line(Kind::SnapshotRecords, record)).collect();
    actual.sort_unstable();
    assert_eq!(actual, expected, "the released files {file}.txt must not change");
}

/// Compares values of the first level with their file.
pub(crate) fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(file: &str, kind: Kind, values: &[T]) {
    check_level(FeatureLevel(1), file, kind, values);
}

fn check_level<T>(level: FeatureLevel, file: &str, kind: Kind, values: &[T])
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let actual: String = values.iter().map(|value| line(kind, value)).collect();
    let path = path(level, file);

    if level > FeatureLevel::OLDEST {
        expect_test::expect_file![path].assert_eq(&actual);
    } else {
        assert_eq!(actual, fs::read_to_string(&path).unwrap(), "the released file {} must not change", path.display());
    }
}

fn path(level: FeatureLevel, file: &str) -> PathBuf {
    format!("{}/tests/golden/v{level}/{file}.txt", env!("CARGO_MANIFEST_DIR")).into()
}

/// Returns the variant's name and its envelope in hex, after checking that the envelope decodes to the same value.
fn line<T: Serialize + DeserializeOwned + PartialEq + Debug>(kind: Kind, value: &T) -> String {
    let bytes = encode(kind, Schema::FIRST, value).unwrap();
    assert_eq!(decode::<T>(kind, &bytes).unwrap(), *value);

    let name: String = format!("{value:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect();
    let name = SERDE_NAMES.iter().find(|(renamed, _)| *renamed == name).map_or(&*name, |(_, released)| released);
    format!("{name} {}\n", hex::encode(bytes))
}

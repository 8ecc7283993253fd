//! Files of golden bytes: one line for each value, in a folder for its feature level.

use std::{collections::BTreeMap, fmt::Debug};

use carrack_authority::id::FeatureLevel;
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

/// Compares values of the first level with their file.
pub(crate) fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(file: &str, kind: Kind, values: &[T]) {
    check_level(FeatureLevel(1), file, kind, values);
}

/// Checks encoding and decoding against a file with one line per value: the variant's name and its envelope in hex.
fn check_level<T>(level: FeatureLevel, file: &str, kind: Kind, values: &[T])
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let lines: Vec<String> = values.iter().map(|value| format!("{}\n", line(kind, value))).collect();
    let path = format!("{}/tests/golden/v{level}/{file}.txt", env!("CARGO_MANIFEST_DIR"));
    expect_test::expect_file![path.as_str()].assert_eq(&lines.concat());

    let golden = std::fs::read_to_string(&path).unwrap();
    for (line, value) in golden.lines().zip(values) {
        let (_, digits) = line.split_once(' ').unwrap();
        assert_eq!(decode::<T>(kind, &hex::decode(digits).unwrap()).unwrap(), *value);
    }
}

fn line<T: Serialize + Debug>(kind: Kind, value: &T) -> String {
    let hex = hex::encode(encode(kind, Schema::FIRST, value).unwrap());
    let name: String = format!("{value:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect();
    let name = SERDE_NAMES.iter().find(|(renamed, _)| *renamed == name).map_or(&*name, |(_, released)| released);
    format!("{name} {hex}")
}

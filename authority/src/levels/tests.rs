//! Tests of finding the feature level that a value needs, and of the error for a level that is too low.

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;

use super::{nested::level_among, *};
use crate::{Rejection, State};

#[derive(Serialize)]
enum Shape {
    Old,
    New,
    NewWith(u8),
    NewOf { side: u8 },
    Both(u8, Vec<Shape>),
}

#[derive(Serialize)]
struct Container {
    list: Vec<Option<Arc<Shape>>>,
    map: BTreeMap<u8, Shape>,
    pair: (u8, Shape),
}

const VARIANT_LEVELS: &[(&str, &str, FeatureLevel)] = &[
    ("Shape", "New", FeatureLevel(2)),
    ("Shape", "NewWith", FeatureLevel(3)),
    ("Shape", "NewOf", FeatureLevel(4)),
    ("Shape", "Both", FeatureLevel(5)),
    ("Other", "Old", FeatureLevel(9)),
];

fn required_level(list: Shape, map: Shape, pair: Shape) -> Option<u32> {
    let container =
        Container { list: vec![None, Some(Arc::new(list))], map: BTreeMap::from([(1, map)]), pair: (0, pair) };
    level_among(&[VARIANT_LEVELS], &container).map(|level| level.0)
}

#[test]
fn newest_variant_at_any_depth_determines_the_level() {
    let old = || Shape::Old;
    assert_eq!(required_level(old(), old(), old()), None);
    assert_eq!(required_level(Shape::New, old(), old()), Some(2));
    assert_eq!(required_level(old(), Shape::NewWith(0), Shape::New), Some(3));
    assert_eq!(required_level(old(), Shape::New, Shape::NewOf { side: 0 }), Some(4));
    assert_eq!(required_level(old(), Shape::Both(0, vec![Shape::New]), old()), Some(5));
}

#[test]
fn level_too_low_error_explains_how_to_upgrade() {
    let state = State::default();
    assert_eq!(state.cluster().require(FeatureLevel(1)), Ok(()));

    let error = state.cluster().require(FeatureLevel(7)).unwrap_err();
    assert_eq!(
        error.to_string(),
        "this operation needs feature level 7, but the datacenter uses level 1: run `carrack upgrade finish`, then try again"
    );

    let name = |text: &str| crate::spiffe::Name::parse("name", text).unwrap();
    let needs = FeatureLevel(7);
    let level = FeatureLevel(1);
    let older = vec![name("b"), name("c")];
    assert!(
        Rejection::LevelTooLow { needs, level, older }
            .to_string()
            .ends_with("uses level 1: install a newer carrack on b, c, run `carrack upgrade finish`, then try again")
    );
}

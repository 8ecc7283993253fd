//! What stands above a level is found wherever it is, and refused with what to do.

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;

use super::{nested::level_among, *};
use crate::State;

#[derive(Serialize)]
enum Shape {
    Old,
    New,
    NewWith(u8),
    NewOf { side: u8 },
    Both(u8, Vec<Shape>),
}

#[derive(Serialize)]
struct Held {
    list: Vec<Option<Arc<Shape>>>,
    map: BTreeMap<u8, Shape>,
    pair: (u8, Shape),
}

const LATER: &[(&str, &str, FeatureLevel)] = &[
    ("Shape", "New", FeatureLevel(2)),
    ("Shape", "NewWith", FeatureLevel(3)),
    ("Shape", "NewOf", FeatureLevel(4)),
    ("Shape", "Both", FeatureLevel(5)),
    ("Other", "Old", FeatureLevel(9)),
];

fn held(list: Shape, map: Shape, pair: Shape) -> u32 {
    let held = Held { list: vec![None, Some(Arc::new(list))], map: BTreeMap::from([(1, map)]), pair: (0, pair) };
    level_among(LATER, &held).0
}

#[test]
fn the_newest_variant_counts_wherever_it_is() {
    let old = || Shape::Old;
    assert_eq!(held(old(), old(), old()), 1);
    assert_eq!(held(Shape::New, old(), old()), 2);
    assert_eq!(held(old(), Shape::NewWith(0), Shape::New), 3);
    assert_eq!(held(old(), Shape::New, Shape::NewOf { side: 0 }), 4);
    assert_eq!(held(old(), Shape::Both(0, vec![Shape::New]), old()), 5);
}

#[test]
fn a_refusal_says_what_to_do() {
    let state = State::default();
    assert_eq!(state.cluster().require(FIRST), Ok(()));
    let refused = state.cluster().require(FeatureLevel(7)).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "this operation needs feature level 7, but the datacenter uses level 1: run `carrack upgrade finish`, then try again"
    );
    let name = |text: &str| crate::spiffe::Name::parse("name", text).unwrap();
    let (needs, level, older) = (FeatureLevel(7), FIRST, vec![name("b"), name("c")]);
    assert!(
        Rejection::LevelTooLow { needs, level, older }
            .to_string()
            .ends_with("uses level 1: install a newer carrack on b, c, run `carrack upgrade finish`, then try again")
    );
}

//! The record of the feature levels that secondaries report.

use carrack_authority::{State, id::FeatureLevel, levels::readers::Reader};

use crate::{
    federation::{SECONDARY, admit_dc2},
    rotations::done,
    world::*,
};

/// Records a report of dc2. Returns whether that has needed a command.
fn report(primary: &mut State, level: u32) -> bool {
    let reader = Reader::Datacenter(name("dc2"), SECONDARY);
    let Some(command) = primary.cluster().reader_level_update(reader, FeatureLevel(level)) else { return false };

    done(primary, command);
    true
}

#[test]
fn a_secondary_is_too_old_only_after_it_has_reported_a_low_level() {
    // The oldest release sends no level, which arrives as zero.
    for level in 0..FeatureLevel::OLDEST.0 {
        let mut primary = issuing();
        raise(&mut primary);
        admit_dc2(&mut primary);
        assert_eq!(primary.too_old_secondary(&name("dc2")), None);

        assert!(report(&mut primary, level));
        assert!(!report(&mut primary, level), "level {level} was written twice");

        let restored = State::from_records(primary.to_records()).unwrap();
        let refusal = restored.too_old_secondary(&name("dc2")).unwrap().to_string();
        assert!(refusal.contains(&format!("is at feature level {}", level.max(1))), "{refusal}");

        assert!(report(&mut primary, FeatureLevel::OLDEST.0));
        assert!(!report(&mut primary, level), "level {level} has replaced a higher one");
        assert_eq!(primary.too_old_secondary(&name("dc2")), None);
    }
}

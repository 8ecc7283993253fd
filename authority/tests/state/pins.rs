//! Pins the behavior of the released feature levels. `tests/pins/NAME.bin` is a frozen sequence of steps, and
//! `NAME.txt` has one line for each step, with its outcomes, its watch keys and a digest of the resulting state.
//!
//! A difference means that this build would diverge from a released server. Never update a pin: gate the change on a
//! new feature level. When a level is released, add a row to [`SEQUENCES`] and run this test with `RECORD_PINS=1`,
//! which creates only the missing files.

mod encode;
mod record;
mod replay;

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
};

use bincode::Options;
use serde::{Deserialize, Serialize};

use self::{
    record::{rollback_steps, select_steps, succession_steps, switchover_steps},
    replay::{Coverage, Replay},
};
use crate::scenario::Step;

type RecordSteps = fn() -> Vec<PinnedStep>;

/// The name of each sequence, and the function that recorded it.
const SEQUENCES: &[(&str, RecordSteps)] = &[
    ("level_1", || select_steps(1, 1)),
    ("level_2", || select_steps(2, 2)),
    ("level_3", || select_steps(3, 3)),
    ("level_4", || select_steps(4, 4)),
    ("level_5", || select_steps(5, 5)),
    ("level_6", || select_steps(6, 6)),
    ("rollback_6", || rollback_steps(6)),
    ("succession_6", || succession_steps(6)),
    ("switchover_5", || switchover_steps(5)),
    ("upgrade_1_to_4", || select_steps(1, 4)),
    ("upgrade_4_to_5", || select_steps(4, 5)),
    ("upgrade_5_to_6", || select_steps(5, 6)),
];

/// The number of variants of `Command` and of `StateRecord` at the highest pinned level. `ChargedRevocation` is not
/// counted, because that record exists only after 80,000 revocations, which are too many for a fixture.
const COMMAND_VARIANTS: usize = 139;
const RECORD_VARIANTS: usize = 118;

/// The number of variants of `PartyCommand`, `PersonCommand` and `RecoveryCommand`, and of `RecoveryRecord`.
/// `UnlistedLostChanges` is not counted, because that record exists only after 1,000 lost changes.
const SUBCOMMAND_VARIANTS: usize = 24;
const RECOVERY_RECORD_VARIANTS: usize = 12;

#[derive(Debug, Serialize, Deserialize)]
struct PinnedStep {
    step: Step,
    /// Whether the step runs on a copy of the datacenter, which is then discarded. One sequence can therefore pin a
    /// destructive operation, such as a promotion, in many states.
    is_trial: bool,
}

fn path(name: &str, extension: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/pins").join(name).with_extension(extension)
}

fn write_sequence(name: &str, steps: &[PinnedStep]) {
    let mut coverage = Coverage::default();
    let mut replay = Replay::new(&mut coverage);
    let lines: Vec<_> = steps.iter().map(|step| replay.describe(step)).collect();

    fs::write(path(name, "bin"), bincode::options().serialize(steps).unwrap()).unwrap();
    fs::write(path(name, "txt"), lines.join("\n") + "\n").unwrap();
}

fn check_sequence(name: &str, coverage: &mut Coverage) {
    let bytes = fs::read(path(name, "bin")).unwrap();
    let steps: Vec<PinnedStep> = bincode::options().deserialize(&bytes).unwrap();
    let pins = fs::read_to_string(path(name, "txt")).unwrap();
    assert_eq!(pins.lines().count(), steps.len(), "{name}.txt must have one line for each step");

    let mut replay = Replay::new(coverage);
    for (line, (step, pinned)) in (1..).zip(steps.iter().zip(pins.lines())) {
        let actual = replay.describe(step);
        assert!(
            actual == pinned,
            "released behavior changed at {name}.txt:{line}\npinned: {pinned}\nactual: {actual}\n{step:?}"
        );
    }
}

#[test]
fn released_feature_levels_keep_their_outcomes_watch_keys_and_records() {
    let mut coverage = Coverage::default();
    for &(name, record_steps) in SEQUENCES {
        if env::var_os("RECORD_PINS").is_some() && !path(name, "bin").exists() {
            write_sequence(name, &record_steps());
        }
        check_sequence(name, &mut coverage);
    }

    assert_eq!(
        [&coverage.accepted_commands, &coverage.records, &coverage.accepted_subcommands, &coverage.recovery_records]
            .map(BTreeSet::len),
        [COMMAND_VARIANTS, RECORD_VARIANTS, SUBCOMMAND_VARIANTS, RECOVERY_RECORD_VARIANTS],
        "the sequences must cover every command and record: {coverage:?}"
    );
}

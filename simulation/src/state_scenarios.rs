//! Short scenarios that drive one datacenter's replicated state directly, without Raft or networks. They run once for
//! each seed, and cover features whose other side (Consul, a Kubernetes API server) the simulator does not run.

mod datacenter;
mod migration;
mod operator;
mod pods;

use carrack_authority::{Rejection, State, time::Timestamp};
use rand::{RngExt, seq::IndexedRandom};

use self::{datacenter::Datacenter, operator::Operator};
use crate::{random::Seed, world::shared::Violation};

const RESTORE_STEPS: usize = 40;
const START: Timestamp = Timestamp::from_seconds(1_800_000_000);

/// Runs the scenarios for one seed, and returns the first violation of an invariant.
pub fn run(seed: Seed) -> Result<(), Violation> {
    restore(seed)?;
    migration::run(seed)?;
    pods::run(seed)
}

fn ensure(holds: bool, invariant: &str, text: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { invariant: invariant.into(), text: text() }) }
}

/// A rejected command is a violation, because the state scenarios propose only valid commands.
impl From<Rejection> for Violation {
    fn from(rejection: Rejection) -> Self {
        Self { invariant: "valid_command_succeeds".into(), text: rejection.to_string() }
    }
}

/// Changes DNS names and restores random backups, and checks that each restore brings back the backup's names.
fn restore(seed: Seed) -> Result<(), Violation> {
    let random = &mut seed.stream("restores");
    let primary = &mut Datacenter::new(random, START)?;
    let mut backups = vec![primary.state.clone()];
    let names = |state: &State| {
        let named = state.issuance().named_services().all().filter(|record| !record.names.is_empty());
        Vec::from_iter(named.map(|record| (record.service.clone(), record.names.clone())))
    };

    for _ in 0..RESTORE_STEPS {
        match random.random_range(0..4) {
            0 => backups.push(primary.state.clone()),
            1 => {
                let backup = backups.choose(random).expect("there is no backup to restore");
                Operator { primary, random, now: START }.restore(backup)?;

                let found = names(&primary.state);
                let saved = names(backup);
                ensure(found == saved, "restore_is_exact", || {
                    format!("expected the names {saved:?} after the restore, found {found:?}")
                })?;
            }
            _ => Operator { primary, random, now: START }.assign_name()?,
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_invariants_hold_for_the_first_seeds() {
        let failed = Vec::from_iter((1..=50).filter_map(|seed| Some((seed, run(Seed(seed)).err()?))));
        assert!(failed.is_empty(), "{failed:#?}");
    }
}

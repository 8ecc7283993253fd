//! Simulates a migration from Consul: repeated imports, interleaved with rotations, token deletions and snapshots.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    Command, State,
    access::{
        acl::annotations::{AclObject, WrittenForm},
        import::{ImportChange, ImportStep, Migration},
    },
};
use rand::RngExt;
use uuid::Uuid;

use super::{
    START,
    datacenter::{DAY, Datacenter, new_token},
    ensure,
    operator::Operator,
};
use crate::{random::Seed, world::shared::Violation};

const STEPS: u32 = 120;
/// The scenario step at which the operator stops Consul, so that no further imports follow.
const LAST_IMPORT: u32 = 80;

pub(super) fn run(seed: Seed) -> Result<(), Violation> {
    let random = &mut seed.stream("migration");
    let primary = &mut Datacenter::new(random, START)?;
    let root = primary.state.roots().mesh().active().expect("the primary has no active root").material.id;
    let tokens = [(); 4].map(|()| new_token(random));
    let mut deleted = BTreeSet::new();

    // Each step advances cluster time by 30 s, because the state machine treats a longer gap as a clock jump.
    let tick = DAY / 2880;
    let leaf_ttl = tick * random.random_range(1..STEPS - LAST_IMPORT);

    for step in 0..STEPS {
        let now = START.plus(tick * step);
        primary.tick(now);

        match random.random_range(0..8) {
            _ if step == LAST_IMPORT => drop(primary.apply(now, Command::Import(ImportStep::Finish))?),
            choice if step == 0 || (choice == 0 && step < LAST_IMPORT) => {
                let run = Uuid::from_u128(random.random());
                let migration =
                    Migration { run, consul_index: step.into(), roots: [root].into(), leaf_ttl, finished_at: None };
                primary.apply(now, Command::Import(ImportStep::Begin(Arc::new(migration))))?;

                let objects = tokens.clone().map(|token| AclObject::Token(token).annotated(WrittenForm::default()));
                let changes = objects.map(|object| ImportChange::Put(Arc::new(object))).into();
                primary.apply(now, Command::Import(ImportStep::Apply { run, changes }))?;
            }
            1 => {
                let accessor = tokens[random.random_range(0..tokens.len())].accessor;
                primary.apply(now, Command::DeleteToken { accessor })?;
                deleted.insert(accessor);
            }
            2 => primary.state = State::from_records(primary.state.to_records()).expect("the snapshot is invalid"),
            3 | 4 => drop(Operator { primary, random, now }.prune()?),
            _ => Operator { primary, random, now }.rotate()?,
        }

        let is_needed = now <= START.plus(tick * LAST_IMPORT + leaf_ttl);
        let is_trusted = primary.state.roots().mesh().find(&root).is_some();
        ensure(is_trusted || !is_needed, "consul_root_stays_trusted", || {
            format!("Consul's root was pruned at step {step}, before its last leaf expired")
        })?;

        let revived = deleted.iter().find(|accessor| primary.state.access().acl().token(**accessor, now).is_some());
        ensure(revived.is_none(), "import_revives_no_token", || {
            format!("an import restored the deleted token {revived:?}")
        })?;
    }

    Ok(())
}

//! Invariant: a root rotation continues correctly after a failure or leader change between any two steps. Only one
//! rotation runs at a time, and it performs each step once and in order. Its reported result (finished, abandoned or
//! rolled back) matches the state of the roots. As a liveness check, no datacenter may have a rotation in progress at
//! the end of the run.

use carrack_authority::{
    Command, Outcome, State,
    id::KeyId,
    roots::rotation::{LastRotation, Rotation, RotationCause, RotationEnd},
};

use crate::{
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::PRIMARY,
};

const NAME: &str = "rotation_resumes";

pub(crate) struct RotationResumes;

impl Invariant for RotationResumes {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let before = &applied.before;
        let after = &applied.after;

        // The invariant cannot see the intermediate states if one log entry has several rotation commands.
        if accepted(applied) > 1 {
            return;
        }

        let text = match context.datacenter {
            PRIMARY
                if is_repeated_rollback(applied)
                    && before.roots().rotation().map(|rotation| rotation.id)
                        != after.roots().rotation().map(|rotation| rotation.id) =>
            {
                Some("a repeated rollback of an earlier rotation changed the current rotation".to_owned())
            }
            PRIMARY => check(&RotationSnapshot::from_state(before), &RotationSnapshot::from_state(after)).err(),
            _ => after.roots().rotation().map(|rotation| format!("a secondary runs its own rotation {}", rotation.id)),
        };
        if let Some(text) = text {
            context.shared.violate(NAME, format!("entry {}: {text}", applied.index));
        }
    }
}

/// Returns whether the entry requests a rollback of a rotation that is already rolled back and is no longer the current
/// or latest rotation.
fn is_repeated_rollback(applied: &AppliedEntry) -> bool {
    let before = &applied.before;
    let current = before
        .roots()
        .rotation()
        .map(|rotation| rotation.id)
        .or(before.roots().last_rotation().map(|last| last.rotation.id));
    let rolled_back = before
        .roots()
        .last_rolled_back()
        .map(|rolled_back| rolled_back.rotation.id)
        .filter(|rolled_back| current != Some(*rolled_back));

    let is_rollback =
        |command: &Command| matches!(command, Command::RollBack { rotation } if Some(*rotation) == rolled_back);
    applied.commands.proposals.iter().any(|proposal| is_rollback(&proposal.command))
}

/// Returns the number of rotation commands that the entry executed.
fn accepted(applied: &AppliedEntry) -> usize {
    let all = applied.commands.proposals.iter().zip(&*applied.outcomes);
    all.filter(|(proposal, outcome)| {
        !matches!(outcome, Outcome::Rejected(_))
            && match &proposal.command {
                Command::SetCaConfig { rotation, .. } => rotation.is_some(),
                command => is_about_rotations(command),
            }
    })
    .count()
}

const fn is_about_rotations(command: &Command) -> bool {
    matches!(
        command,
        Command::StartRotation(_)
            | Command::PublishRotationRoot { .. }
            | Command::CrossSignRoot { .. }
            | Command::ControlRotation { .. }
            | Command::ActivateRoot { .. }
            | Command::FinishRotation { .. }
            | Command::RollBack { .. }
            | Command::PruneRoot { .. }
            | Command::RevokeRoot { .. }
    )
}

/// The rotation progress and the roots in one version of the replicated state.
#[derive(Clone, Debug, Default)]
struct RotationSnapshot {
    rotation: Option<Rotation>,
    last: Option<LastRotation>,
    active: Option<KeyId>,
    bundle: Vec<KeyId>,
    /// The roots in `bundle` that have a certificate cross-signed by the previous root.
    cross_signed: Vec<KeyId>,
}

impl RotationSnapshot {
    fn from_state(state: &State) -> Self {
        let roots = state.roots().mesh();
        Self {
            rotation: state.roots().rotation().map(|rotation| Rotation::clone(rotation)),
            last: state.roots().last_rotation().map(|last| LastRotation::clone(last)),
            active: roots.active().map(|root| root.material.id),
            bundle: roots.bundle().iter().map(|root| root.material.id).collect(),
            cross_signed: roots
                .bundle()
                .iter()
                .filter(|root| root.cross_cert.is_some())
                .map(|root| root.material.id)
                .collect(),
        }
    }
}

fn check(before: &RotationSnapshot, after: &RotationSnapshot) -> Result<(), String> {
    match (&before.rotation, &after.rotation) {
        (None, None) => Ok(()),
        (None, Some(begun)) => check_start(begun, before),
        (Some(one), Some(same)) if one.id == same.id => check_progress(one, same, after),
        (Some(one), Some(other)) => check_rollback(one, other),
        (Some(ended), None) => check_end(ended, before, after),
    }
}

/// Checks that a new rotation starts from the active root.
fn check_start(rotation: &Rotation, before: &RotationSnapshot) -> Result<(), String> {
    let id = rotation.id;
    match before.active {
        Some(active) if active == rotation.former => Ok(()),
        active => {
            Err(format!("rotation {id} starts from root {}, expected the active root {active:?}", rotation.former))
        }
    }
}

/// Checks that a rotation in progress publishes its root once and activates it once.
fn check_progress(before: &Rotation, after: &Rotation, snapshot: &RotationSnapshot) -> Result<(), String> {
    let id = before.id;
    let is_same = (before.former, before.cause) == (after.former, after.cause);
    let has_its_root = before.root.is_none_or(|root| after.root == Some(root));
    let was_activated = before.activated_at.is_none_or(|at| after.activated_at == Some(at));
    let is_active = after.activated_at.is_none() || after.root == snapshot.active;
    let is_published = after.root.is_none_or(|root| snapshot.bundle.contains(&root));

    let is_new = before.activated_at.is_none() && after.activated_at.is_some();
    let has_cross_cert = || after.root.is_some_and(|root| snapshot.cross_signed.contains(&root));
    if is_new && after.is_cross_signed && !has_cross_cert() {
        return Err(format!("rotation {id} activated root {:?} without its cross-signed certificate", after.root));
    }

    match (is_same && has_its_root, was_activated && is_active, is_published) {
        (true, true, true) => Ok(()),
        (false, _, _) => Err(format!("rotation {id} changed its cause or roots from {before:?} to {after:?}")),
        (_, false, _) => Err(format!(
            "rotation {id} to root {:?} has the activation time {:?} (previously {:?}), and the active root is {:?}; \
             expected one activation of its own root",
            after.root, after.activated_at, before.activated_at, snapshot.active
        )),
        (_, _, false) => Err(format!("root {:?} of rotation {id} is missing from the trust bundle", after.root)),
    }
}

/// Checks that a rotation that replaces an unfinished one is its rollback.
fn check_rollback(one: &Rotation, other: &Rotation) -> Result<(), String> {
    let is_reverse = other.cause == RotationCause::RollBack
        && one.activated_at.is_some()
        && (other.root, Some(other.former)) == (Some(one.former), one.root);
    if is_reverse {
        Ok(())
    } else {
        Err(format!("rotation {} started while rotation {} was in progress", other.id, one.id))
    }
}

fn check_end(rotation: &Rotation, before: &RotationSnapshot, after: &RotationSnapshot) -> Result<(), String> {
    let id = rotation.id;
    let active = after.active;
    let last = after.last.as_ref().filter(|last| last.rotation.id == id);

    match last.map(|last| last.end) {
        Some(RotationEnd::Finished | RotationEnd::RolledBack)
            if rotation.activated_at.is_some() && active == rotation.root =>
        {
            Ok(())
        }
        // An abandoned rotation may leave no record in the state, because carrack keeps the previous rotation's record
        // while that rotation can be rolled back.
        Some(RotationEnd::Abandoned) | None
            if rotation.activated_at.is_none()
                && active == before.active
                // If a rollback is abandoned, the root that it was returning to stays in the trust bundle, because
                // leaves under that root may be in use.
                && rotation.root.is_none_or(|root| {
                    after.bundle.contains(&root) == (rotation.cause == RotationCause::RollBack)
                }) =>
        {
            Ok(())
        }
        end => Err(format!(
            "rotation {id} to root {:?} ended as {end:?}, which contradicts the active root {active:?} or the trust \
             bundle {:?}",
            rotation.root,
            { &after.bundle }
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use carrack_authority::{id::Revision, time::Timestamp};

    use super::*;

    const ONE: KeyId = KeyId([1; 20]);
    const TWO: KeyId = KeyId([2; 20]);

    fn rotation(id: u64, root: Option<KeyId>, activated_at: Option<u64>) -> Rotation {
        Rotation {
            id: Revision(id),
            cause: RotationCause::Operator,
            former: ONE,
            root_to_generate: None,
            root,
            is_cross_signed: true,
            is_paused: false,
            is_forced: false,
            ack_timeout: Duration::from_secs(60),
            started_at: Timestamp(1),
            activated_at: activated_at.map(Timestamp),
            modified: Revision(id),
        }
    }

    fn snapshot(rotation: Option<Rotation>, active: KeyId, bundle: &[KeyId]) -> RotationSnapshot {
        RotationSnapshot {
            rotation,
            last: None,
            active: Some(active),
            bundle: bundle.to_vec(),
            cross_signed: bundle.to_vec(),
        }
    }

    fn ended(mut snapshot: RotationSnapshot, rotation: Rotation, end: RotationEnd) -> RotationSnapshot {
        snapshot.last = Some(LastRotation { rotation, end, ended_at: Timestamp(9) });
        snapshot
    }

    #[test]
    fn allows_all_steps_in_order() {
        let none = snapshot(None, ONE, &[ONE]);
        let begun = snapshot(Some(rotation(5, None, None)), ONE, &[ONE]);
        let published = snapshot(Some(rotation(5, Some(TWO), None)), ONE, &[ONE, TWO]);
        let active = snapshot(Some(rotation(5, Some(TWO), Some(7))), TWO, &[ONE, TWO]);
        let finished = ended(snapshot(None, TWO, &[ONE, TWO]), rotation(5, Some(TWO), Some(7)), RotationEnd::Finished);

        let steps = [&none, &begun, &published, &active, &finished];
        for pair in steps.windows(2) {
            check(pair[0], pair[1]).unwrap();
        }

        check(&published, &none).unwrap();
        let back = Rotation { former: TWO, cause: RotationCause::RollBack, ..rotation(8, Some(ONE), None) };
        check(&active, &snapshot(Some(back), TWO, &[ONE, TWO])).unwrap();
    }

    #[test]
    fn detects_a_concurrent_rotation_a_reverted_step_and_a_wrong_result() {
        let published = snapshot(Some(rotation(5, Some(TWO), None)), ONE, &[ONE, TWO]);
        let active = snapshot(Some(rotation(5, Some(TWO), Some(7))), TWO, &[ONE, TWO]);

        check(&snapshot(None, TWO, &[ONE, TWO]), &published).unwrap_err();
        check(&published, &snapshot(Some(rotation(6, None, None)), ONE, &[ONE, TWO])).unwrap_err();
        check(&active, &published).unwrap_err();
        check(&published, &RotationSnapshot { cross_signed: vec![ONE], ..active.clone() }).unwrap_err();
        check(&published, &snapshot(Some(rotation(5, Some(TWO), None)), ONE, &[ONE])).unwrap_err();
        check(&published, &snapshot(Some(rotation(5, Some(TWO), Some(7))), ONE, &[ONE, TWO])).unwrap_err();
        check(&published, &snapshot(None, ONE, &[ONE, TWO])).unwrap_err();

        let ended_as = |end| ended(snapshot(None, ONE, &[ONE, TWO]), rotation(5, Some(TWO), Some(7)), end);
        check(&active, &ended_as(RotationEnd::Finished)).unwrap_err();
        check(&active, &ended_as(RotationEnd::Abandoned)).unwrap_err();
        check(&active, &snapshot(None, TWO, &[ONE, TWO])).unwrap_err();
    }
}

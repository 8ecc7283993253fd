//! Builds the audit records of a committed command from the states before and after it.

use carrack_authority::{
    Command, State,
    audit::{Actor, Origin, Transition},
    id::Digest,
    issuance::issuer::Issuer,
    roots::rotation::RotationControl,
    spiffe::DEFAULT_NAMESPACE,
    state::{RecordChange, StateRecord},
};
use carrack_raft::ports::CommittedChange;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::record::{ChangeEntry, LogName, Record, UNCHANGED};

/// Maximum size of one old or new value as JSON. A larger value is replaced by its beginning and its digest.
const VALUE_BYTES_MAX: usize = 16 << 10;
const EXCERPT_BYTES: usize = 4 << 10;
/// Maximum size of the changes in one record. Further changes are only counted.
const CHANGES_BYTES_MAX: usize = 64 << 10;
/// Maximum number of destroyed hosts that one record names.
const CUT_OFF_MAX: usize = 64;

/// An object as the audit log shows it.
pub struct Description {
    /// The kind and name, such as `policy/readers`.
    pub target: String,
    /// The object's fields, without secrets.
    pub value: Value,
}

/// Describes a record of `state`, or returns `None` for a record that the audit log does not show.
pub type Describe = fn(&StateRecord, &State) -> Option<Description>;

/// Returns the records of a change: one if a request caused it, and otherwise one for each log that it concerns.
pub(super) fn records(change: &CommittedChange, describe: Describe) -> Vec<Record> {
    let CommittedChange { proposal, origin, transition } = change;
    let Transition { position, before, after } = transition;
    let proposer = [after, before]
        .into_iter()
        .find_map(|state| state.cluster().member(proposal.proposer))
        .map(|member| &member.name);

    let cut_off = cut_off_hosts(transition);
    let complete = |record: Record, differences: &[RecordChange]| {
        let (changes, changes_omitted) = describe_changes(differences, transition, describe);
        let target = main_target(&changes, &record.action, &proposal.command, after).unwrap_or(record.target);
        let cut_off = if record.log == LogName::Changes { cut_off.clone() } else { Vec::new() };

        let index = Some(after.index());
        Record { target, index, position: Some(*position), cut_off, changes, changes_omitted, ..record }
    };

    let differences = before.differences(after);
    if let Some(origin) = origin {
        let handled_by = proposer.map(ToString::to_string);
        let outcome = if differences.is_empty() && !has_unlisted_effect(&proposal.command, transition) {
            UNCHANGED
        } else {
            "success"
        };
        let forced = before.entries_show_force() && is_forced(&proposal.command, origin);
        let record = Record { handled_by, forced, ..Record::for_request(origin, outcome, after.now()) };
        return vec![complete(record, &differences)];
    }

    // In a replayed entry that cannot have an origin, a command from a request looks like one from a background task.
    let is_own = before.entries_have_origins() || !proposal.command.is_forwardable();
    let actor = proposer.filter(|_| is_own).map_or(Actor::Unknown, |name| Actor::Server(name.clone()));

    let (logins, others): (Vec<_>, Vec<_>) = differences.into_iter().partition(is_login_or_logout);
    let records = [(LogName::Changes, others), (LogName::Logins, logins)].map(|(log, differences)| {
        let action = proposal.command.audit_action().unwrap_or_default().into();
        let time = after.now();
        let outcome = "success".into();
        let actor = (&actor).into();
        let is_delegated =
            log == LogName::Changes && differences.iter().all(|difference| may_be_delegated(difference, transition));
        complete(Record { time, log, action, outcome, actor, is_delegated, ..Record::default() }, &differences)
    });
    records.into_iter().filter(|record| !record.changes.is_empty() || !record.cut_off.is_empty()).collect()
}

/// Returns whether the operator has passed `--force` or `--force-activate`.
fn is_forced(command: &Command, origin: &Origin) -> bool {
    match command {
        // The response to a compromised server also forces the revocation of its issuers, under another action.
        Command::RevokeIssuer { is_forced, .. } => *is_forced && command.audit_action() == Some(&origin.action),
        Command::RevokeRoot { is_forced, .. } => *is_forced,
        Command::ForceIssuerWithdrawal(_) | Command::ControlRotation { control: RotationControl::Force, .. } => true,
        _ => false,
    }
}

/// Names the destroyed hosts whose last certificates a change has invalidated, by removing their root or issuer.
fn cut_off_hosts(Transition { before, after, .. }: &Transition) -> Vec<String> {
    let is_removed = |issuer: &Issuer| {
        let is_newly_rejected =
            after.revocation().rejects_issuer(&issuer.id) && !before.revocation().rejects_issuer(&issuer.id);
        is_newly_rejected || after.roots().mesh().find(&issuer.root).is_none()
    };

    before.issuance().gone_holders(is_removed).into_iter().take(CUT_OFF_MAX).map(ToString::to_string).collect()
}

/// Returns whether a command has changed something that [`State::differences`] does not compare.
fn has_unlisted_effect(command: &Command, Transition { before, after, .. }: &Transition) -> bool {
    match command {
        Command::SetTimeBack { .. } => true,
        Command::ControlRotation { .. } => before.roots().partner_polling() != after.roots().partner_polling(),
        Command::PutAnnotated { object, .. } => {
            before.access().acl().annotations(&object.object.id())
                != after.access().acl().annotations(&object.object.id())
        }
        _ => false,
    }
}

/// Returns whether a party other than an operator can cause a change that has no origin. A secondary replicates such
/// changes, and the leader extends login tokens.
fn may_be_delegated((old, new): &RecordChange, states: &Transition) -> bool {
    let state = if new.is_some() { &states.after } else { &states.before };
    match new.as_ref().or(old.as_ref()) {
        Some(StateRecord::Intention(_)) => true,
        Some(StateRecord::Token(token)) => {
            token.auth_method.is_some() || !state.access().namespace_of(token).is_default()
        }
        Some(StateRecord::Policy(policy)) => policy.namespace() != DEFAULT_NAMESPACE,
        Some(StateRecord::Role(role)) => role.of_namespace.is_none() && role.namespace() != DEFAULT_NAMESPACE,
        _ => false,
    }
}

fn is_login_or_logout(change: &RecordChange) -> bool {
    matches!(
        change,
        (None, Some(StateRecord::Token(token))) | (Some(StateRecord::Token(token)), None) if token.auth_method.is_some()
    )
}

/// Returns the changes that fit into a record, and the number of the others.
fn describe_changes(
    differences: &[RecordChange],
    states: &Transition,
    describe: Describe,
) -> (Vec<ChangeEntry>, Option<usize>) {
    let mut changes = Vec::new();
    let mut bytes = 0;

    for (count, (old, new)) in differences.iter().enumerate() {
        let old = old.as_ref().and_then(|old| describe(old, &states.before));
        let new = new.as_ref().and_then(|new| describe(new, &states.after));
        let Some(target) = new.as_ref().or(old.as_ref()).map(|description| description.target.clone()) else {
            continue;
        };
        let [old, new] = [old, new].map(|side| side.map(|description| bounded(description.value)));
        if old == new {
            continue;
        }

        bytes += target.len() + [&old, &new].into_iter().flatten().map(|value| value.to_string().len()).sum::<usize>();
        if bytes > CHANGES_BYTES_MAX {
            return (changes, Some(differences.len() - count));
        }
        changes.push(ChangeEntry { target, old, new });
    }
    (changes, None)
}

fn bounded(value: Value) -> Value {
    let text = value.to_string();
    if text.len() <= VALUE_BYTES_MAX {
        return value;
    }

    let digest = Digest(Sha256::digest(&text).into()).to_string();
    json!({ "Truncated": text[..text.floor_char_boundary(EXCERPT_BYTES)], "Bytes": text.len(), "SHA256": digest })
}

/// Selects the object that a command is about, among the objects that it changed.
fn main_target(changes: &[ChangeEntry], action: &str, command: &Command, after: &State) -> Option<String> {
    let root = match command {
        Command::ActivateRoot { root, .. } | Command::RevokeRoot { root, .. } => Some(*root),
        Command::ReplaceServerRoot { root, .. } => Some(root.id),
        Command::CommitRestore { .. } => return Some("backup".into()),
        Command::Import(_) => return Some("import".into()),
        Command::FollowActivation { .. } => after.roots().mesh().active().map(|root| root.material.id),
        _ => None,
    };

    let root = root.map(|root| format!("root/{root}"));
    let kind = action.split('.').next();
    let targets = || changes.iter().map(|change| &change.target);
    let named = targets().find(|target| Some(*target) == root.as_ref());
    named.or_else(|| targets().find(|target| target.split('/').next() == kind)).or_else(|| targets().next()).cloned()
}

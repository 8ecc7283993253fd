//! One entry for all roots that must leave the trust bundle.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    State,
    id::KeyId,
    issuance::HolderId,
    plan::{
        rotate::blocking_waits,
        waits::{Renewal, Waits},
    },
    roots::root::{Root, RootPhase},
    spiffe::Name,
    text::error_text::counted,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_client::status::{Cause, Priority};

use super::Group;
use crate::{
    context::ServerContext,
    service::parties::disconnected_holders,
    status::{
        alerts,
        lagging_parties::{Effect, LaggingParties},
        lingering_leaves,
    },
};

pub(super) const CODES: [Code; 2] = [Code::RootCompromised, Code::RevokedIssuerTrusted];
const REVOKE_ALL: &str = "carrack ca revoke --compromised-roots";

pub(super) fn group(
    context: &ServerContext,
    state: &State,
    lagging: &[(Name, LaggingParties)],
    problems: Vec<Problem>,
) -> Option<Group> {
    if problems.is_empty() {
        return None;
    }

    let roots = exposed_roots(context, state);
    let mut parties = lagging.iter().flat_map(|(_, lagging)| &lagging.parties);
    let is_held_by_hosts = parties.any(|party| party.effects.contains(&Effect::HoldsExposedRoot));
    let (advice, command) = advise(context, state, &roots, is_held_by_hosts);

    let mut risk = "Verifiers accept certificates that a stolen key signs.".to_owned();
    if problems.iter().any(|problem| problem.code == Code::RevokedIssuerTrusted) {
        risk.push_str(" `authorize` denies every request without ClientCert.");
    }

    let cause = Cause {
        priority: Priority::Security,
        summary: summarize(state, &roots),
        risk,
        advice: Some(advice),
        command,
        ..Cause::default()
    };
    Some(Group::new(cause, problems))
}

/// A secondary learns from the primary's report that a root is compromised before the taint arrives.
fn exposed_roots(context: &ServerContext, state: &State) -> Vec<Arc<Root>> {
    let mut ids: BTreeSet<KeyId> = state.exposed_roots().iter().map(|root| root.material.id).collect();
    ids.extend(alerts::compromised_roots(context, state).iter().map(|alert| alert.id));

    let mut roots = state.roots().mesh().bundle();
    roots.retain(|root| ids.contains(&root.material.id));
    roots
}

fn summarize(state: &State, roots: &[Arc<Root>]) -> String {
    let is_active = roots.iter().any(|root| root.phase == RootPhase::Active);
    let is_cross_signer = |root: &Root| state.roots().revoked_root_behind(state.cluster(), &root.material.id).is_some();

    match roots {
        [only] if is_cross_signer(only) => {
            format!("root {} is in the trust bundle, and has cross-signed a revoked root", only.material.id)
        }
        [only] if is_active => format!("the compromised root {} is still active", only.material.id),
        [only] => format!("the compromised root {} is still in the trust bundle", only.material.id),
        _ if is_active => format!("{} compromised roots are in the trust bundle, and one is still active", roots.len()),
        _ => format!("{} compromised roots are still in the trust bundle", roots.len()),
    }
}

/// Returns the advice, and the command that its last sentence introduces.
fn advise(
    context: &ServerContext,
    state: &State,
    roots: &[Arc<Root>],
    is_held_by_hosts: bool,
) -> (String, Option<String>) {
    let mut advice = Vec::new();

    if let Some(unretired) = roots.iter().find(|root| root.phase != RootPhase::Retired) {
        if let Some(primary) = state.cluster().primary() {
            let advice = "The primary replaces the root, and shows the next step:";
            return (advice.into(), Some(format!("carrack status --dc {primary}")));
        }

        if unretired.phase != RootPhase::Active || !alerts::is_replacement_unattended(context, state) {
            return advise_on_replacement(context, state, unretired);
        }
        advice.push("A rotation is replacing the active root.".to_owned());
    }

    if is_held_by_hosts {
        advice.push("The hosts above must first return, or be dismissed as gone.".into());
    }
    advice.extend(describe_unattended(context, state, roots));
    advice.extend(roots.iter().filter_map(|root| lingering_leaves::long_lived_under(state, root.material.id)));

    let subject = if advice.is_empty() { "This command" } else { "This command then" };
    advice.push(format!("{subject} waits for the renewals, and removes every compromised root:"));
    (advice.join(" "), Some(REVOKE_ALL.into()))
}

/// The removal would fail before the operator has had the root replaced, so it is not the next command.
fn advise_on_replacement(context: &ServerContext, state: &State, root: &Root) -> (String, Option<String>) {
    let waits = blocking_waits(state, context.now(), &context.wait_presence());

    if let Some(name) = waits.iter().find_map(|wait| alerts::unreachable_datacenter(wait, context.now())) {
        let advice = format!(
            "The rotation waits for datacenter {name}, so restore it, and then run `{REVOKE_ALL}`. Only if it is \
             permanently lost, run:"
        );
        return (advice, Some(format!("carrack federation remove {name}")));
    }

    let step = alerts::replacement_advice(state, root);
    if step == alerts::ROTATE_ADVICE {
        return (
            "Rotate the root, and then remove it:".into(),
            Some(format!("carrack ca rotate --watch && {REVOKE_ALL}")),
        );
    }
    (format!("{step}. Afterwards, run `{REVOKE_ALL}`."), None)
}

/// Counts the certificates that keep a retired root in use, and that are not explained by an absent host.
fn describe_unattended(context: &ServerContext, state: &State, roots: &[Arc<Root>]) -> Option<String> {
    let presence = context.wait_presence();
    let waits = Waits::new(state, context.now(), &presence);

    let disconnected = disconnected_holders(state);

    let retired = roots.iter().filter(|root| root.phase == RootPhase::Retired);
    let renewals = retired.flat_map(|root| waits.renewals(root.material.id));
    let unattended = renewals.filter(|(leaf, renewal)| match renewal {
        Renewal::Manual | Renewal::Abandoned => !disconnected.contains_key(&leaf.serial),
        Renewal::HolderRemoved => !matches!(leaf.holder.id, HolderId::Agent(_)),
        Renewal::Awaited(_) | Renewal::Disconnected(_) | Renewal::Pod => false,
    });

    let count = unattended.count() as u64;
    (count > 0).then(|| {
        format!("Replace or revoke {} that no agent renews (see `carrack ca status`).", counted(count, "certificate"))
    })
}

//! Forbids and allows the promotion of secondaries, and warns about the consequences of a promotion.

pub mod certificate;
pub mod losses;

use carrack_authority::{
    Command, State,
    recovery::promotion::PromotionLimit,
    roots::{
        root::{BUILTIN, NewRoot},
        rotation::RotationCause,
    },
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_client::{
    federation::PromotionPolicy,
    warning::{Warning, WarningCode, Warnings},
};

use super::{ServiceError, Session};

/// Forbids or allows the promotion of a known datacenter. Runs in the primary, and is idempotent.
pub async fn set_policy(
    session: &dyn Session,
    name: Name,
    is_forbidden: bool,
) -> Result<PromotionPolicy, ServiceError> {
    let view = session.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("the promotion policy")?;

    // A misspelled name must not look like a successful restriction.
    let is_member = state.federation().datacenter(&name).is_some() || name == session.server().identity.datacenter;
    if !is_member && !state.federation().forbidden_promotions().contains(&name) {
        let name = Redacted::new(name.as_str());
        return Err(ServiceError::NotFound(format!("there is no datacenter `{name}`: see `carrack federation list`")));
    }

    commit_policy(session, &name, is_forbidden).await
}

/// Like [`set_policy`], for a datacenter that need not have joined yet.
pub async fn commit_policy(
    session: &dyn Session,
    name: &Name,
    is_forbidden: bool,
) -> Result<PromotionPolicy, ServiceError> {
    let limit = if is_forbidden { PromotionLimit::Forbid(name.clone()) } else { PromotionLimit::Allow(name.clone()) };
    let proposed = session.propose(Command::LimitPromotion(limit)).await?;

    Ok(policy(&session.latest_state_after(proposed.index).await.state, name))
}

/// Describes whether the datacenter `name` can be promoted.
pub fn policy(state: &State, name: &Name) -> PromotionPolicy {
    PromotionPolicy {
        no_promotion: state.federation().forbidden_promotions().contains(name),
        warnings: Vec::from_iter(no_candidate_warning(state, name)).into(),
    }
}

/// Warns if there are secondaries, but none can be promoted. `subject` counts as one even before it has joined.
fn no_candidate_warning(state: &State, subject: &Name) -> Option<Warning> {
    let own = &state.cluster().identity()?.datacenter;
    let primary = state.cluster().primary().unwrap_or(own);

    let others = state.federation().datacenters().map(|other| &other.name);
    let secondaries: Vec<_> = others.chain([own, subject]).filter(|name| *name != primary).collect();
    if secondaries.is_empty()
        || secondaries.iter().any(|name| !state.federation().forbidden_promotions().contains(name))
    {
        return None;
    }

    let message = "No secondary can be promoted, so only a backup can safely replace a lost primary. Keep current \
                   backups, or run `carrack federation allow-promotion NAME` for a trusted secondary.";
    Some(Warning::new(WarningCode::NoPromotableSecondary, message))
}

/// Adds the warnings that follow from the limits on promotions to those about the promotion of the datacenter `own`.
pub fn with_limit_warnings(state: &State, own: &Name, former_primary: &Name, warnings: Warnings) -> Warnings {
    let mut all = warnings.details;

    if let Some(refusal) = state.claim_refusal(own) {
        let message = format!(
            "{former_primary} will refuse the claim of {own} to be the primary, because {refusal}. Nothing is fenced, \
             so keep the servers of {former_primary} stopped until you reattach that datacenter."
        );
        all.push(Warning::new(WarningCode::UnfencedPromotion, message));
    }
    if state.cluster().primary().is_none() {
        all.extend(no_candidate_warning(state, own));
    }

    all.into()
}

/// Returns the warnings about a planned promotion that has neither the key of `root` nor a pause.
pub fn plan_warnings(former_primary: &Name, root: &NewRoot) -> Warnings {
    // Only a self-signed built-in root is replaced automatically.
    if root.provider != BUILTIN || !root.chain.is_empty() {
        return Warnings::default();
    }

    let advice = "promote with `--pause-before activate`, and run `carrack ca resume` once they have the new root";
    outage_warning(former_primary, advice)
}

/// Returns the warnings about a committed promotion.
pub fn warnings(state: &State, former_primary: &Name) -> Warnings {
    let rotation = state.roots().rotation().filter(|rotation| rotation.cause == RotationCause::LostKey);
    let advice = match rotation {
        Some(rotation) if rotation.activated_at.is_some() => "give them the new trust bundle",
        Some(rotation) if !rotation.is_paused => {
            "run `carrack ca pause` now, which has the same effect as promoting with `--pause-before activate`"
        }
        _ => return Warnings::default(),
    };

    outage_warning(former_primary, advice)
}

fn outage_warning(former_primary: &Name, advice: &str) -> Warnings {
    let message = format!(
        "The workloads of {former_primary} will reject new certificates once the new root is active, because that \
         root is not cross-signed and their agents cannot receive it. If they are still running, {advice}."
    );
    vec![Warning::new(WarningCode::FormerPrimaryWorkloads, message)].into()
}

//! Warns that a promotion without the root key cuts off the workloads of the old primary.

use carrack_authority::{
    State,
    levels::PAUSED_PROMOTION,
    root::{BUILTIN, NewRoot},
    rotation::RotationCause,
    spiffe::Name,
};
use carrack_client::warning::{Warning, WarningCode, Warnings};

/// Returns the warnings about a planned promotion that has neither the key of `root` nor a pause.
pub fn plan_warnings(state: &State, former_primary: &Name, root: &NewRoot) -> Warnings {
    // Only a self-signed built-in root is replaced automatically.
    if root.provider != BUILTIN || !root.chain.is_empty() {
        return Warnings::default();
    }

    let advice = if state.cluster().supports(PAUSED_PROMOTION) {
        "promote with `--pause-before activate`, and run `carrack ca resume` once they have the new root"
    } else {
        "run `carrack ca pause` right after the promotion; `--pause-before activate` needs feature level 5"
    };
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

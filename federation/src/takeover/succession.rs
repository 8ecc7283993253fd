//! Decides whether a secondary switches to another primary without a token.
//!
//! A member's claim alone never suffices, because the primary supplies the roots and tokens that a secondary trusts.
//! The successor must be named by the current primary, or certified with that primary's succession key.

use carrack_authority::{
    State,
    federation::Datacenter,
    recovery::{command::RecoveryCommand, promotion::RoleReport, switchover::SwitchoverPhase},
    time::Timestamp,
};
use futures::future::join_all;

use super::promotion::{RolePort, query_role};

/// Returns the command that follows the successor of `primary`, whose role is `report`. That is `None` if the primary
/// is unreachable.
pub async fn find_successor(
    port: &dyn RolePort,
    state: &State,
    (primary, report): (&Datacenter, Option<&RoleReport>),
    now: Timestamp,
) -> Option<RecoveryCommand> {
    match report {
        Some(report) if report.primary.is_some() => named_successor(state, primary, report),
        Some(report) if report.is_claim() => None,
        _ => certified_successor(port, state, primary, now).await,
    }
}

/// Returns whether the datacenter that has sent `report` has returned to a state that this secondary has left behind.
/// The successor that it names may long since have been replaced.
pub fn is_outdated(state: &State, report: &RoleReport) -> bool {
    state.recovery().history().extends(&report.history)
}

fn named_successor(state: &State, primary: &Datacenter, report: &RoleReport) -> Option<RecoveryCommand> {
    let successor = report.primary.as_ref()?;
    let is_own = state.cluster().is_own_datacenter(&successor.name);

    // A switchover has its own command.
    let has_switched_over = report.switchover.as_ref().is_some_and(|switchover| {
        switchover.phase == SwitchoverPhase::Reattached && switchover.id.from == primary.name
    });

    if is_own || has_switched_over || !report.history.ends_with(successor.cluster) || is_outdated(state, report) {
        return None;
    }
    Some(follow(primary, successor, report, true))
}

async fn certified_successor(
    port: &dyn RolePort,
    state: &State,
    primary: &Datacenter,
    now: Timestamp,
) -> Option<RecoveryCommand> {
    state.recovery().primary_succession_key()?;

    let candidates = state.federation().datacenters().filter(|member| member.cluster != primary.cluster);
    let queries = candidates.filter(|member| state.claim_refusal(&member.name).is_none()).map(|member| async move {
        let report = query_role(port, member).await?.report?;
        is_certified(state, member, &report, now).then(|| follow(primary, member, &report, false))
    });
    let mut commands = Vec::from_iter(join_all(queries).await.into_iter().flatten());

    // Only an operator can choose between two promotions.
    commands.pop().filter(|_| commands.is_empty())
}

fn is_certified(state: &State, member: &Datacenter, report: &RoleReport, now: Timestamp) -> bool {
    let recovery = state.recovery();
    let (Some(certificate), Some(key), Some(latest)) =
        (&report.certificate, recovery.primary_succession_key(), recovery.history().latest())
    else {
        return false;
    };

    let is_claim = report.is_claim() && report.history.ends_with(member.cluster);
    let is_for_member = certificate.cluster == member.cluster;

    // A later epoch of the old primary shows that an operator has overruled this promotion.
    let is_current = certificate.previous == latest.id && report.history.extends(recovery.history());
    is_claim && is_for_member && is_current && certificate.is_valid(key, now)
}

fn follow(former: &Datacenter, successor: &Datacenter, report: &RoleReport, is_former_member: bool) -> RecoveryCommand {
    RecoveryCommand::Follow {
        former: former.cluster,
        primary: Datacenter { is_primary: true, ..successor.clone() },
        history: report.history.clone(),
        is_former_member,
    }
}

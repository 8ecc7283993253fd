//! Decides what a primary concludes from the role of a member that does not replicate from it.

use carrack_authority::{
    State,
    federation::Datacenter,
    recovery::{
        history::PrimaryHistory,
        promotion::{ClaimRefusal, ClaimVerdict, RoleReport},
    },
    spiffe::Name,
};

use super::promotion::{Role, RolePort, query_role};

/// A member's reaction to a query for its role.
pub enum RoleResponse {
    Role(Box<Role>),
    /// The member has removed this primary from its federation.
    Rejected,
    Missing,
}

/// The evidence that this datacenter is not the only primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rival {
    /// The member has replaced this primary, which must fence itself.
    Successor,
    /// The member claims to be the primary, and this primary refuses that.
    Refused(ClaimRefusal),
    /// The member is a former primary that has returned to an older state. It must be fenced.
    Outdated,
    /// The member acts as a primary, and only an operator can choose between the two.
    Conflicting,
    /// The member is a secondary of this other primary, which this primary has not succeeded.
    Follows(Name),
    /// The member no longer knows this primary.
    Estranged,
}

/// Queries the role of a member.
pub async fn query_member(port: &dyn RolePort, state: &State, member: &Datacenter) -> RoleResponse {
    if let Some(role) = query_role(port, member).await {
        return RoleResponse::Role(Box::new(role));
    }

    // A promotion removes the former primary everywhere, so after a rollback it cannot learn of its successor.
    let was_rolled_back = state.recovery().rollback().is_some_and(|rollback| rollback.position.is_some());
    if was_rolled_back && state.recovery().awaits_handback(&member.name) && port.is_unknown_to(member).await {
        return RoleResponse::Rejected;
    }
    RoleResponse::Missing
}

/// Interprets a member's response. `state` must have been read after that response.
pub fn assess(state: &State, member: &Datacenter, response: &RoleResponse) -> Option<Rival> {
    let role = match response {
        RoleResponse::Role(role) => role,
        RoleResponse::Rejected => return Some(Rival::Estranged),
        RoleResponse::Missing => return None,
    };

    let verdict = match &role.report {
        Some(report) if report.is_claim() => state.judge_claim(member, &report.history, false),
        Some(report) => return other_primary(state, report).map(Rival::Follows),
        None if role.is_primary => state.judge_claim(member, &PrimaryHistory::default(), false),
        None => return None,
    };

    Some(match verdict {
        ClaimVerdict::Accepted => Rival::Successor,
        ClaimVerdict::Refused(refusal) => Rival::Refused(refusal),
        ClaimVerdict::Outdated => Rival::Outdated,
        ClaimVerdict::Conflicting => Rival::Conflicting,
    })
}

/// Returns the primary that a secondary names, if its epoch is later than this primary's or diverges from it. Such a
/// report never fences, because no limit on promotions applies to the datacenter that makes it.
fn other_primary(state: &State, report: &RoleReport) -> Option<Name> {
    let primary = report.primary.as_ref()?;
    let own = state.cluster().identity()?;

    let is_other = primary.cluster != own.id && report.history.ends_with(primary.cluster);
    (is_other && !state.recovery().history().outranks(&report.history)).then(|| primary.name.clone())
}

//! Reports what a recovery or a promotion still needs.

use carrack_authority::{
    State,
    plan::waits::{Presence, WaitKind, Waits},
    recovery::{
        history::EpochCause,
        switchover::SwitchoverPhase,
        takeover::{LostServers, NO_MANAGEMENT_TOKEN, Takeover},
    },
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_federation::takeover::rivals::Rival;

use super::federation::about_datacenter;
use crate::context::ServerContext;

/// Returns the problems that remain after a recovery or a promotion.
pub(super) fn problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let takeover = state.recovery().takeover();
    let lost_servers =
        takeover.filter(|takeover| !takeover.is_dismissed).and_then(|takeover| lost_servers_problem(state, takeover));

    let was_promoted = takeover.is_some_and(|takeover| matches!(takeover.lost, LostServers::Primary(..)));
    let awaited = state.recovery().awaited_handbacks().map(|name| {
        let advice = if was_promoted && can_reattach_without_token(state) {
            "The datacenter reattaches by itself once the switchover is complete, if it can reach both the old and \
             the new primary"
                .to_owned()
        } else if was_promoted && state.recovery().promotion_certificate().is_some() {
            format!(
                "The datacenter reattaches by itself within seconds if it can reach this one. \
                 Otherwise run `carrack federation token --datacenter {name}` here, and restart one server of `{name}` \
                 with `--join-primary TOKEN`"
            )
        } else if was_promoted {
            format!(
                "Run `carrack federation token --datacenter {name}` here, and restart one server of `{name}` with \
                 `--join-primary TOKEN`"
            )
        } else {
            format!(
                "If this datacenter has new addresses, restart the servers of `{name}` with `--server-address`. If \
                 `{name}` runs and still does not connect, reattach it (docs/runbooks/reattach.md)"
            )
        };
        let message = format!(
            "datacenter `{name}` has not connected since a recovery or a change of primary, so revocations and token \
             deletions that only `{name}` has are not in effect here. {advice}; if `{name}` is lost, run `carrack \
             federation remove {name}`"
        );
        Code::HandbackPending.with(message).about([about_datacenter(context, name)])
    });

    let keyless = state.roots().mesh().active().filter(|root| root.material.is_key_lost());
    // During a switchover, the old primary keeps the key until this datacenter has stored it.
    let switchover = state.recovery().switchover_in(SwitchoverPhase::Promoted);
    let keyless = keyless.filter(|_| switchover.is_none_or(|id| !state.recovery().awaits_handback(&id.from)));
    let keyless =
        keyless.filter(|_| state.cluster().primary().is_none() && state.roots().rotation().is_none()).map(|root| {
            format!(
                "the key of the active root {} is lost, so no server can get a new issuer. If a backup or a CA \
             provider has the key, run `carrack ca restore-key` or configure that provider. Otherwise run `carrack ca \
             rotate --without-cross-signing`, or configure a CA provider or import a root without cross-signing",
                root.material.id
            )
        });

    let problems = Code::LostServersTrusted.each(lost_servers).chain(awaited);
    let no_management = state.has_lost_management().then(|| NO_MANAGEMENT_TOKEN.to_owned());
    problems.chain(Code::RootKeyLost.each(keyless)).chain(Code::NoManagementToken.each(no_management)).collect()
}

/// Returns the problem that this server, as the leader, has found by querying the members' roles.
pub(super) fn second_primary_problem(context: &ServerContext) -> Option<String> {
    let state = &context.replica.state().state;
    if !state.cluster().acts_as_primary() || !context.replica.status().leadership.is_ready_leader() {
        return None;
    }

    let rivals = context.status.reports.rivals.lock();
    let evidence = rivals.iter().find_map(|(member, rival)| {
        // A reattachment or a removal has ended the conflict.
        let name = &member.name;
        state.federation().datacenter(name).filter(|current| current.created == member.created)?;

        match rival {
            Rival::Refused(_) => None,
            Rival::Successor | Rival::Conflicting => Some(format!("datacenter `{name}` acts as the primary too")),
            Rival::Outdated => Some(format!("the former primary `{name}` acts as the primary again")),
            Rival::Follows(other) => Some(format!("datacenter `{name}` has another primary, `{other}`")),
            Rival::Estranged => {
                Some(format!("datacenter `{name}` no longer knows this one, and so has another primary"))
            }
        }
    })?;

    Some(format!(
        "a query found that {evidence}, so neither primary receives the other's revocations and token deletions. Keep \
         one primary, and reattach the other to it (docs/runbooks/reattach.md)"
    ))
}

fn can_reattach_without_token(state: &State) -> bool {
    state.recovery().switchover().is_some_and(|switchover| state.federation().datacenter(&switchover.id.from).is_some())
}

/// Returns a problem if a rotation away from a lost key waits for agents.
pub(super) fn missing_agents_problem(state: &State, now: Timestamp) -> Option<String> {
    let reports = state.cluster().members().map(|member| state.lagging_agents(member.node));
    let missing = reports.max_by_key(|report| report.count).filter(|report| report.count > 0)?;
    let more = missing.count.saturating_sub(missing.named.len() as u64);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };

    let waits = Waits::new(state, now, &Presence::default()).of_rotation();
    let in_outage = waits.iter().find(|wait| wait.kind == WaitKind::RootReceiptInOutage);
    let deadline_note = in_outage.and_then(|wait| wait.deadline).map(|deadline| {
        format!(". No server can issue certificates, so the rotation continues without these agents at {deadline}")
    });

    Some(format!(
        "the next root is not cross-signed, and waits for these agents, which do not have it yet: {}{more}. Start them, \
         or run `carrack ca dismiss --party agent/NAME --gone` for each destroyed host. To activate the root anyway, \
         run `carrack ca rotate --force-activate` in the primary; their workloads then \
         reject new certificates until they reconnect{}",
        Vec::from_iter(missing.named.iter().map(Name::as_str)).join(", "),
        deadline_note.unwrap_or_default()
    ))
}

fn lost_servers_problem(state: &State, takeover: &Takeover) -> Option<String> {
    let roots =
        Vec::from_iter(state.recovery().roots_of_lost_servers(state.roots()).map(|root| root.material.id.to_string()));
    let servers = match &takeover.lost {
        LostServers::Own(_) => "a server from before this datacenter's recovery".to_owned(),
        LostServers::Primary(name, _) => format!("a server of the former primary `{name}`"),
    };

    (!roots.is_empty()).then(|| {
        format!(
            "{servers} can still sign certificates under the roots {} if it returns where this datacenter cannot reach \
             it. In the primary, run `carrack ca rotate` if one of these roots is active, and then `carrack ca revoke \
             --root` for each. If the lost servers' disks are destroyed, or every server has reattached, run \
             `carrack ca dismiss-lost-servers` instead. Before you revoke a root, renew the certificates that no agent \
             manages (docs/runbooks/retire-lost-servers.md){}",
            roots.join(", "),
            earlier_losses(state, takeover).unwrap_or_default()
        )
    })
}

/// Names the primaries that other datacenters replaced, because their takeovers were lost with those datacenters.
fn earlier_losses(state: &State, takeover: &Takeover) -> Option<String> {
    let LostServers::Primary(_, latest) = takeover.lost else { return None };
    let own = state.cluster().identity()?.id;
    let is_lost = |cluster| {
        cluster != latest && cluster != own && state.federation().datacenters().all(|other| other.cluster != cluster)
    };

    let handovers = state.recovery().history().epochs.windows(2);
    let promotions = handovers.filter(|pair| pair[1].cause == EpochCause::Promotion && pair[1].cluster != own);
    let replaced = promotions.map(|pair| &pair[0]).filter(|epoch| is_lost(epoch.cluster));

    let names = Vec::from_iter(replaced.map(|epoch| format!("`{}`", epoch.primary)));
    if names.is_empty() {
        return None;
    }
    Some(format!(". Unless you have retired them, the same applies to the servers of {}", names.join(", ")))
}

//! One entry for each host that is behind, with everything that it endangers and the command that ends it.

use std::collections::BTreeSet;

use carrack_authority::{
    State, access::acl::AccessorId, roots::party::PartyId, spiffe::Name, time::format_short_duration,
};
use carrack_base::telemetry::problems::Problem;
use carrack_client::status::{Cause, Priority};

use super::Group;
use crate::{
    context::ServerContext,
    status::lagging_parties::{Connection, Effect, LaggingParties, LaggingParty},
};

/// The effects on procedures of the primary, which the primary shows even if they raise no problem there.
const SHARED_EFFECTS: [Effect; 4] =
    [Effect::HoldsExposedRoot, Effect::DelaysIssuer, Effect::DelaysWithdrawal, Effect::DelaysRotation];

/// A host that has just reconnected is behind for a few seconds.
const MAY_BE_RELOADING: &str = "It may still be reloading. If this lasts";

pub(super) fn groups(
    context: &ServerContext,
    state: &State,
    lagging: &[(Name, LaggingParties)],
    problems: &[Problem],
    root_problems: &[Problem],
) -> Vec<Group> {
    let is_primary = state.cluster().primary().is_none();
    let is_relevant = |lagging: &&LaggingParty| {
        lagging.party.datacenter == context.identity.datacenter
            || problems.iter().any(|problem| problem.subjects.contains(&lagging.party))
            || lagging.effects.contains(&Effect::HoldsExposedRoot)
            || (is_primary && SHARED_EFFECTS.iter().any(|effect| lagging.effects.contains(effect)))
    };

    let mut groups = Vec::new();
    for (datacenter, LaggingParties { parties, has_more }) in lagging {
        let hosts = by_host(parties.iter().filter(is_relevant));
        groups.extend(hosts.iter().map(|host| describe_host(state, host, root_problems)));

        if *has_more && !hosts.is_empty() {
            groups.push(describe_unlisted(datacenter));
        }
    }
    groups
}

/// Combines the absent parties of one host. Connected ones stay apart, because each has its own fault.
fn by_host<'a>(parties: impl Iterator<Item = &'a LaggingParty>) -> Vec<Vec<&'a LaggingParty>> {
    let absent_host = |lagging: &LaggingParty| {
        (lagging.connection != Connection::Connected).then(|| host_name(&lagging.party.id)).flatten()
    };

    let mut hosts: Vec<Vec<&LaggingParty>> = Vec::new();
    for party in parties {
        let name = absent_host(party);

        match hosts.iter_mut().find(|host| name.is_some() && absent_host(host[0]) == name) {
            Some(host) => host.push(party),
            None => hosts.push(vec![party]),
        }
    }
    hosts
}

/// `carrack leaf get --renew` reports as `service/NAMESPACE/SERVICE/HOST/PROGRAM`. An agent's name defaults to its
/// host's.
fn host_name(id: &PartyId) -> Option<String> {
    match id {
        PartyId::Agent(name) => Some(name.to_string()),
        PartyId::Program(id) => match Vec::from_iter(id.0.splitn(5, '/'))[..] {
            [_, _, _, host, _] => Some(host.into()),
            _ => None,
        },
        PartyId::Server(_) | PartyId::Datacenter(_) => None,
    }
}

fn describe_host(state: &State, host: &[&LaggingParty], root_problems: &[Problem]) -> Group {
    let effects: BTreeSet<Effect> = host.iter().flat_map(|party| party.effects.iter().copied()).collect();
    let ids: Vec<String> = host.iter().map(|lagging| lagging.party.id.to_string()).collect();
    let (advice, command) = advise(state, host, &ids, &effects);

    let cause = Cause {
        priority: effects.first().map_or(Priority::Waiting, |effect| priority(*effect)),
        summary: summarize(host[0], &ids),
        risk: describe_risk(&effects),
        advice: Some(advice),
        command,
        parties: ids,
        problems: Vec::new(),
    };

    let held_roots = if effects.contains(&Effect::HoldsExposedRoot) { root_problems.to_vec() } else { Vec::new() };
    Group { explains: host.iter().map(|lagging| lagging.party.clone()).collect(), ..Group::new(cause, held_roots) }
}

fn summarize(first: &LaggingParty, ids: &[String]) -> String {
    let subject = format!("{} in {}", ids.join(", "), first.party.datacenter);
    let verb = if ids.len() == 1 { "has" } else { "have" };

    match first.connection {
        Connection::Connected => format!("{subject} has not loaded the latest changes"),
        Connection::DisconnectedFor(duration) => {
            format!("{subject} {verb} been disconnected for {}", format_short_duration(duration))
        }
        Connection::Removed => format!("{subject} {verb} been removed, but may still use certificates"),
    }
}

const fn priority(effect: Effect) -> Priority {
    match effect {
        Effect::HoldsExposedRoot | Effect::AcceptsRevoked => Priority::Security,
        Effect::FailsHandshakes | Effect::StopsRenewing | Effect::DelaysIssuer => Priority::Outage,
        Effect::DelaysWithdrawal | Effect::DelaysRotation | Effect::LacksBundle => Priority::Waiting,
    }
}

fn describe_risk(effects: &BTreeSet<Effect>) -> String {
    // Every other effect already implies an outdated trust bundle.
    let distinct = effects.iter().filter(|effect| effects.len() == 1 || **effect != Effect::LacksBundle);

    let phrases = distinct.map(|effect| match effect {
        Effect::HoldsExposedRoot => "keeps a compromised root trusted",
        Effect::AcceptsRevoked => "may accept revoked certificates",
        Effect::FailsHandshakes => "fails handshakes with up-to-date peers",
        Effect::StopsRenewing => "lets its workloads' certificates expire",
        Effect::DelaysIssuer => "keeps a new issuer from signing",
        Effect::DelaysWithdrawal => "delays the withdrawal of an issuer",
        Effect::DelaysRotation => "delays the rotation",
        Effect::LacksBundle => "lacks the latest trust bundle",
    });

    match &Vec::from_iter(phrases)[..] {
        [others @ .., last] if !others.is_empty() => format!("It {} and {last}.", others.join(", ")),
        single => format!("It {}.", single.concat()),
    }
}

/// Returns the advice, and the command that its last sentence introduces.
fn advise(
    state: &State,
    host: &[&LaggingParty],
    ids: &[String],
    effects: &BTreeSet<Effect>,
) -> (String, Option<String>) {
    let datacenter = &host[0].party.datacenter;
    let flags: Vec<String> = ids.iter().map(|id| format!("--party {id}")).collect();
    let dismiss = format!("carrack ca dismiss {}", flags.join(" "));

    // Any token with `service:write` can send a false report that raises a problem.
    let is_harmed = effects.contains(&Effect::AcceptsRevoked) || effects.contains(&Effect::FailsHandshakes);
    let reporter = host.iter().find_map(|lagging| lagging.reporter).filter(|_| is_harmed);

    let restore = match (host[0].connection, reporter) {
        (Connection::Connected, Some(accessor)) => return advise_on_report(state, accessor, &dismiss, datacenter),
        (Connection::Connected, None) => {
            return (format!("{MAY_BE_RELOADING}, check that its process responds, and read its log."), None);
        }
        (Connection::Removed, _) => "Join it again.".to_owned(),
        (Connection::DisconnectedFor(_), None) => "Start or reconnect it.".to_owned(),
        (Connection::DisconnectedFor(_), Some(accessor)) => {
            format!("Start or reconnect it. The token {accessor} sent its last report.")
        }
    };

    // An ordinary dismissal ends every wait except those for the host's certificates.
    let holds_certificates = effects.contains(&Effect::HoldsExposedRoot) || effects.contains(&Effect::DelaysWithdrawal);
    let alternative = if holds_certificates { "" } else { " (omit --gone if it is only switched off)" };

    (
        format!("{restore} Only if its host is destroyed, run{alternative}:"),
        Some(format!("{dismiss} --gone --dc {datacenter}")),
    )
}

/// Advises on a connected program, whose next report would undo a dismissal.
fn advise_on_report(state: &State, reporter: AccessorId, dismiss: &str, datacenter: &Name) -> (String, Option<String>) {
    let advice =
        format!("{MAY_BE_RELOADING}, check its reload hook and its log. The token {reporter} sent its report.");

    // Deleting an operator's token could lock the operator out.
    let token = state.access().acl().token(reporter, state.now());
    if token.is_some_and(|token| state.is_operator(token)) {
        return (advice, None);
    }

    let command = format!("carrack acl token delete {reporter} --dc {datacenter} && {dismiss} --dc {datacenter}");
    (format!("{advice} Only if that report is false, lock out all users of the token:"), Some(command))
}

fn describe_unlisted(datacenter: &Name) -> Group {
    let cause = Cause {
        priority: Priority::Outage,
        summary: format!("more agents or programs in {datacenter} are behind than this list shows"),
        risk: "So many probably share a cause in the network or the servers.".into(),
        advice: Some("This command counts them for each wait:".into()),
        command: Some(format!("carrack ca status --wide --dc {datacenter}")),
        ..Cause::default()
    };
    Group::new(cause, Vec::new())
}

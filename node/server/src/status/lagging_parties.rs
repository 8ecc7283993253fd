//! Collects everything that each agent or program holds back or endangers, so that one host is reported once.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use carrack_authority::{
    State,
    access::acl::AccessorId,
    id::KeyId,
    issuance::HolderId,
    plan::waits::{Presence, Renewal, Wait, WaitKind, WaitState, Waits, waits},
    roots::{
        party::{LocatedParty, PartyId},
        root::RootPhase,
    },
    spiffe::Name,
};
use carrack_proto::{
    convert::wan::{uuid_from_wire, uuid_to_wire},
    server::{self, DatacenterReport},
};

use super::problems::overdue_agents;
use crate::{context::ServerContext, service::parties::leaves_of_disconnected};

/// Maximum number of parties that are listed for one datacenter.
pub(super) const LISTED_MAX: usize = 16;
/// A party that delays a step for less than this is normal. Reload hooks run at most every 10 s.
pub(super) const DELAY_TOLERANCE: Duration = Duration::from_secs(10);

/// A consequence of a party's delay, most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    HoldsExposedRoot,
    AcceptsRevoked,
    FailsHandshakes,
    StopsRenewing,
    DelaysIssuer,
    DelaysWithdrawal,
    DelaysRotation,
    LacksBundle,
}

impl Effect {
    const ALL: [Self; 8] = [
        Self::HoldsExposedRoot,
        Self::AcceptsRevoked,
        Self::FailsHandshakes,
        Self::StopsRenewing,
        Self::DelaysIssuer,
        Self::DelaysWithdrawal,
        Self::DelaysRotation,
        Self::LacksBundle,
    ];

    /// Returns the name in a datacenter's report. It never changes.
    const fn as_str(self) -> &'static str {
        match self {
            Self::HoldsExposedRoot => "holds_exposed_root",
            Self::AcceptsRevoked => "accepts_revoked",
            Self::FailsHandshakes => "fails_handshakes",
            Self::StopsRenewing => "stops_renewing",
            Self::DelaysIssuer => "delays_issuer",
            Self::DelaysWithdrawal => "delays_withdrawal",
            Self::DelaysRotation => "delays_rotation",
            Self::LacksBundle => "lacks_bundle",
        }
    }

    /// Returns the effect of a wait on its parties, or `None` if it needs no operator's attention.
    fn from_wait(wait: &Wait, is_overdue: bool) -> Option<Self> {
        if wait.state == WaitState::Harmful {
            return Some(match wait.kind {
                WaitKind::RevokedRoot | WaitKind::MissedRevocation | WaitKind::CrlLate => Self::AcceptsRevoked,
                _ => Self::FailsHandshakes,
            });
        }
        if !wait.is_blocking() || !is_overdue {
            return None;
        }

        match wait.kind {
            WaitKind::NewIssuerCrl | WaitKind::RenewedIssuerCrl => Some(Self::DelaysIssuer),
            WaitKind::IssuerRenewal | WaitKind::IssuerLoad => Some(Self::DelaysWithdrawal),
            // Renewals are paced, so a holder that has not renewed yet is not late.
            WaitKind::Renewal => None,
            _ => Some(Self::DelaysRotation),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connection {
    Connected,
    DisconnectedFor(Duration),
    /// An operator has removed the agent, which does not end the use of its certificates.
    Removed,
}

#[derive(Clone, Debug)]
pub(super) struct LaggingParty {
    pub(super) party: LocatedParty,
    pub(super) connection: Connection,
    pub(super) effects: BTreeSet<Effect>,
    /// The token that sent the report of a program without an agent.
    pub(super) reporter: Option<AccessorId>,
}

/// The lagging parties of one datacenter, with the most serious effects first.
#[derive(Default)]
pub(super) struct LaggingParties {
    pub(super) parties: Vec<LaggingParty>,
    pub(super) has_more: bool,
}

/// Returns the lagging agents and programs of this datacenter.
pub(super) fn local(context: &ServerContext, state: &State) -> LaggingParties {
    let now = context.now();
    let own = &context.identity.datacenter;
    let presence = context.wait_presence();

    let mut effects: BTreeMap<PartyId, BTreeSet<Effect>> = BTreeMap::new();
    let mut add = |id: PartyId, effect| effects.entry(id).or_default().insert(effect);
    let mut has_more = false;

    for wait in waits(state, now, &presence) {
        let hosts = wait.parties.owners.iter().filter(|owner| owner.datacenter == *own && owner.id.is_workload_host());

        for host in hosts {
            let is_overdue = now.since(wait.since) >= DELAY_TOLERANCE
                || connection(context, state, &host.id) != Connection::Connected;
            let Some(effect) = Effect::from_wait(&wait, is_overdue) else { continue };

            add(host.id.clone(), effect);
            has_more |= wait.parties.count > wait.parties.named.len() as u64;
        }
    }

    for holder in absent_holders_of_exposed_roots(context, state, &presence) {
        add(holder, Effect::HoldsExposedRoot);
    }
    for agent in overdue_agents(context, state) {
        add(PartyId::Agent(agent.node), Effect::StopsRenewing);
    }
    for agent in state.cluster().members().flat_map(|member| state.lagging_agents(member.node).named) {
        add(PartyId::Agent(agent), Effect::LacksBundle);
    }

    let describe = |(id, effects): (PartyId, BTreeSet<Effect>)| LaggingParty {
        connection: connection(context, state, &id),
        reporter: reporter(state, &id),
        party: id.in_datacenter(own),
        effects,
    };
    let mut parties: Vec<LaggingParty> = effects.into_iter().map(describe).collect();

    parties.sort_by_key(|party| party.effects.first().copied());
    has_more |= parties.len() > LISTED_MAX;
    parties.truncate(LISTED_MAX);
    LaggingParties { parties, has_more }
}

fn connection(context: &ServerContext, state: &State, id: &PartyId) -> Connection {
    match (state.roots().parties().find(id), id) {
        (Some(party), _) => {
            party.disconnected_for(context.now()).map_or(Connection::Connected, Connection::DisconnectedFor)
        }
        (None, PartyId::Agent(name)) if state.cluster().agent(name).is_none() => Connection::Removed,
        // Connections are not recorded for a subscriber that sends no reports.
        (None, _) => Connection::Connected,
    }
}

fn reporter(state: &State, id: &PartyId) -> Option<AccessorId> {
    let PartyId::Program(subscriber) = id else { return None };
    let subscribed_with = || Some(state.revocation().crls().subscribers().token_of(subscriber)?.accessor);

    state.roots().parties().reporter_of(id).or_else(subscribed_with)
}

/// Returns the disconnected and removed parties whose certificates keep an exposed root in the trust bundle, or will
/// keep it there once it is retired. An ordinary dismissal does not change that.
fn absent_holders_of_exposed_roots(context: &ServerContext, state: &State, presence: &Presence) -> BTreeSet<PartyId> {
    let exposed = state.exposed_roots();
    if exposed.is_empty() {
        return BTreeSet::new();
    }

    let is_exposed = |root: &KeyId| exposed.iter().any(|exposed| exposed.material.id == *root);
    let is_under_exposed_root =
        |issuer: &KeyId| state.issuance().issuer(issuer).is_some_and(|issuer| is_exposed(&issuer.root));

    let held = leaves_of_disconnected(state).filter(|(_, record)| is_under_exposed_root(&record.issuance.issuer));
    let mut holders: BTreeSet<PartyId> = held.map(|(id, _)| id.clone()).collect();

    // A removed agent has no record, so only its certificates name it.
    let waits = Waits::new(state, context.now(), presence);
    for root in exposed.iter().filter(|root| root.phase == RootPhase::Retired) {
        for (leaf, renewal) in waits.renewals(root.material.id) {
            if let (Renewal::HolderRemoved | Renewal::Disconnected(_), HolderId::Agent(name)) =
                (renewal, &leaf.holder.id)
            {
                holders.insert(PartyId::Agent(name.clone()));
            }
        }
    }
    holders
}

/// Returns the lagging parties of this datacenter, followed by those in the current reports of the others.
pub(super) fn in_federation(context: &ServerContext, state: &State) -> Vec<(Name, LaggingParties)> {
    let mut all = vec![(context.identity.datacenter.clone(), local(context, state))];

    for other in state.federation().datacenters() {
        if let Some(report) = context.status.reports.current(other, context.now()) {
            all.push((other.name.clone(), from_report(&other.name, &report)));
        }
    }
    all
}

/// Returns whether an absent host of any datacenter keeps an exposed root in use.
pub(crate) fn is_exposed_root_held(context: &ServerContext, state: &State) -> bool {
    let mut parties = in_federation(context, state).into_iter().flat_map(|(_, lagging)| lagging.parties);
    parties.any(|party| party.effects.contains(&Effect::HoldsExposedRoot))
}

pub(super) fn add_to_report(context: &ServerContext, state: &State, report: &mut DatacenterReport) {
    let to_wire = |lagging: LaggingParty| server::LaggingParty {
        id: lagging.party.id.to_string(),
        disconnected_for_ms: match lagging.connection {
            Connection::DisconnectedFor(duration) => Some(duration.as_millis().try_into().unwrap_or(u64::MAX)),
            Connection::Connected | Connection::Removed => None,
        },
        is_removed: lagging.connection == Connection::Removed,
        effects: lagging.effects.iter().map(|effect| effect.as_str().into()).collect(),
        reporter: lagging.reporter.map(|accessor| uuid_to_wire(accessor.0)).unwrap_or_default(),
    };

    let lagging = local(context, state);
    report.lagging_parties = lagging.parties.into_iter().map(to_wire).collect();
    report.has_more_lagging_parties = lagging.has_more;
}

/// Skips an entry with an invalid ID. Operators paste the ID into a command, and a secondary may be compromised.
pub(super) fn from_report(datacenter: &Name, report: &DatacenterReport) -> LaggingParties {
    let from_wire = |reported: &server::LaggingParty| {
        let id = reported.id.parse().ok().filter(PartyId::is_workload_host)?;
        let connection = match reported.disconnected_for_ms {
            Some(milliseconds) => Connection::DisconnectedFor(Duration::from_millis(milliseconds)),
            None if reported.is_removed => Connection::Removed,
            None => Connection::Connected,
        };

        let is_reported = |effect: &Effect| reported.effects.iter().any(|name| name == effect.as_str());
        let effects: BTreeSet<Effect> = Effect::ALL.into_iter().filter(is_reported).collect();
        if effects.is_empty() {
            return None;
        }

        let reporter = uuid_from_wire("accessor ID", &reported.reporter).ok().map(AccessorId);
        Some(LaggingParty { party: id.in_datacenter(datacenter), connection, effects, reporter })
    };

    LaggingParties {
        parties: report.lagging_parties.iter().filter_map(from_wire).collect(),
        has_more: report.has_more_lagging_parties,
    }
}

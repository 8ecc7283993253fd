//! Selects the parties that a wait covers, and summarizes them as a count and a few names.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use super::{Urgency, Waits};
use crate::{
    State,
    access::acl::AccessorId,
    cluster::agent::LAGGING_NAMED_MAX,
    parameters::Parameters,
    revocation::crl::subscriber::{Subscriber, SubscriberList},
    roots::party::{LocatedParty, PartyId, PartyRecord},
    spiffe::Name,
    time::Timestamp,
};

/// The time that a party needs to move to another server. Even an emergency waits that long for it.
const FAILOVER_GRACE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartyKind {
    Agent,
    Program,
    CrlSubscriber,
    Server,
    Datacenter,
    AuthMethod,
    Mesh,
    Partner,
    Provider,
    Operator,
}

impl PartyKind {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Program => "program",
            Self::CrlSubscriber => "crl_subscriber",
            Self::Server => "server",
            Self::Datacenter => "datacenter",
            Self::AuthMethod => "auth_method",
            Self::Mesh => "mesh",
            Self::Partner => "partner",
            Self::Provider => "provider",
            Self::Operator => "operator",
        }
    }
}

impl From<&PartyId> for PartyKind {
    fn from(id: &PartyId) -> Self {
        match id {
            PartyId::Agent(_) => Self::Agent,
            PartyId::Server(_) => Self::Server,
            PartyId::Program(_) => Self::Program,
            PartyId::Datacenter(_) => Self::Datacenter,
        }
    }
}

/// A number of parties of one kind, and the IDs of the first few.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartyList {
    pub kind: PartyKind,
    pub count: u64,
    pub named: Vec<String>,
    /// The party behind each entry of `named`, such as a CRL subscriber's agent. Empty for kinds without a [`PartyId`].
    pub owners: Vec<LocatedParty>,
    /// The tokens that sent the reports of the named programs.
    pub reporters: BTreeSet<AccessorId>,
    /// The expiry of the parties' last certificate, if they are listed only until then.
    pub lease: Option<Timestamp>,
}

impl PartyList {
    pub fn new(kind: PartyKind, ids: impl IntoIterator<Item: fmt::Display>) -> Self {
        let mut ids = ids.into_iter().fuse();
        let named: Vec<_> = ids.by_ref().take(LAGGING_NAMED_MAX).map(|id| id.to_string()).collect();
        let count = (named.len() + ids.count()) as u64;

        Self { kind, count, named, owners: Vec::new(), reporters: BTreeSet::new(), lease: None }
    }

    pub(super) fn from_subscribers(datacenter: &Name, subscribers: &SubscriberList) -> Self {
        let named = || subscribers.named.iter().take(LAGGING_NAMED_MAX);
        let owners = named().map(|id| PartyId::for_subscriber(id).in_datacenter(datacenter)).collect();

        Self { count: subscribers.count, owners, ..Self::new(PartyKind::CrlSubscriber, named()) }
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);

        self.named.extend(other.named);
        self.named.truncate(LAGGING_NAMED_MAX);

        self.owners.extend(other.owners);
        self.owners.truncate(LAGGING_NAMED_MAX);
    }
}

impl fmt::Display for PartyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.named.join(", "))?;

        match self.count.saturating_sub(self.named.len() as u64) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

impl Urgency {
    /// Returns whether a change waits for a party, because it is connected or may be about to reconnect.
    pub(super) fn awaits(self, party: &PartyRecord, now: Timestamp) -> bool {
        let grace = match (&party.id, self) {
            // A server is recorded as disconnected only after it has been absent for a while.
            (PartyId::Server(_) | PartyId::Datacenter(_), _) => Duration::ZERO,
            _ if party.has_left() => FAILOVER_GRACE,
            (PartyId::Program(_), _) | (_, Self::Emergency) => FAILOVER_GRACE,
            (PartyId::Agent(_), Self::Routine) => Parameters::current().disconnected_agent_grace.max(FAILOVER_GRACE),
        };
        !party.is_dismissed && party.disconnected_for(now).is_none_or(|duration| duration < grace)
    }

    /// Returns whether a new CRL waits for a subscriber. One whose connection is unknown counts as connected.
    pub(crate) fn awaits_subscriber(self, state: &State, subscriber: &Subscriber, now: Timestamp) -> bool {
        if self == Self::Routine {
            return true;
        }

        let party = state.roots().parties().find(&PartyId::for_subscriber(&subscriber.id));
        party.is_none_or(|party| self.awaits(party, now))
    }
}

impl<'a> Waits<'a> {
    pub(super) fn own_datacenter(&self) -> &'a Name {
        &self.state.cluster().identity().expect("a datacenter has no parties before its bootstrap").datacenter
    }

    /// Lists parties that this datacenter records.
    pub(super) fn list_parties(&self, kind: PartyKind, ids: impl IntoIterator<Item = PartyId>) -> PartyList {
        let ids = Vec::from_iter(ids);
        let named = || ids.iter().take(LAGGING_NAMED_MAX);

        PartyList {
            owners: named().map(|id| id.clone().in_datacenter(self.own_datacenter())).collect(),
            reporters: named().filter_map(|id| self.state.roots().parties().reporter_of(id)).collect(),
            ..PartyList::new(kind, &ids)
        }
    }

    pub(super) fn list_datacenter(&self, name: &Name) -> PartyList {
        self.list_parties(PartyKind::Datacenter, [PartyId::Datacenter(name.clone())])
    }

    pub(super) fn awaits(&self, party: &PartyRecord) -> bool {
        self.urgency.awaits(party, self.now)
    }

    pub(super) fn is_disconnected(&self, party: &PartyRecord) -> bool {
        !Urgency::Emergency.awaits(party, self.now)
    }

    /// Returns the parties that `is_behind` selects, grouped by their kind and by whether they are connected. Omits the
    /// dismissed parties, and the disconnected ones whose certificates have expired.
    pub(super) fn verifiers_behind(&self, is_behind: impl Fn(&PartyRecord) -> bool) -> Vec<Vec<&'a PartyRecord>> {
        let is_verifier = |party: &PartyRecord| match &party.id {
            PartyId::Agent(_) | PartyId::Program(_) => true,
            // A server reads the roots from its replica.
            PartyId::Server(_) => false,
            // A former primary that has reattached reports its own parties.
            PartyId::Datacenter(name) => self.state.federation().datacenter(name).is_none(),
        };
        let is_leased = |party: &PartyRecord| !self.is_disconnected(party) || self.lease(party) >= self.now;

        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for party in self.state.roots().parties().all() {
            if !party.is_dismissed && is_verifier(party) && is_behind(party) && is_leased(party) {
                let is_connected = party.disconnected_for(self.now).is_none();
                groups.entry((PartyKind::from(&party.id), is_connected)).or_default().push(party);
            }
        }
        groups.into_values().collect()
    }

    /// Summarizes a group from [`Self::verifiers_behind`].
    pub(super) fn summarize(&self, group: &[&PartyRecord]) -> PartyList {
        let disconnected = group.iter().filter(|party| party.disconnected_for(self.now).is_some());
        let lease = disconnected.map(|party| self.lease(party)).max();

        let ids = group.iter().map(|party| party.id.clone());
        PartyList { lease, ..self.list_parties(PartyKind::from(&group[0].id), ids) }
    }

    fn lease(&self, party: &PartyRecord) -> Timestamp {
        match &party.id {
            PartyId::Agent(name) if party.has_left() => self.state.issuance().log().last_expiry_of_agent(name),
            PartyId::Agent(name) => party.expires_at.max(self.state.issuance().log().last_expiry_of_agent(name)),
            _ => party.expires_at,
        }
    }
}

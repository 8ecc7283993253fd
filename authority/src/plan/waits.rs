//! Lists every open wait on a change of trust: roots, issuers, CRLs, JWT-SVID keys and revocations.
//!
//! [`waits`] returns the whole list, for `ca status` and the metrics. A planner calls only the method of [`Waits`] that
//! returns the part for its own step. Four rules apply to every wait:
//!
//! 1. A deadline ends the blocking, not the record. A party stays listed until it catches up, an operator dismisses
//!    it, or its last certificate expires.
//! 2. An acknowledgement means that the programs have loaded the change.
//! 3. A wait never stops issuance. If a change cannot proceed, the outage is announced in advance.
//! 4. [`Urgency`] is decided once, and selects one of the two bounds in the wait's [`Rule`].

mod activation;
mod issuers;
mod jwt_keys;
mod outdated;
mod parties;
mod retirement;
mod rules;
mod urgency;
mod withdrawal;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub use self::{
    activation::RemotePrerequisite,
    issuers::Release,
    jwt_keys::jwt_signing_key,
    parties::{PartyKind, PartyList},
    retirement::Renewal,
    rules::{Bound, Harm, Rule, WaitKind},
    urgency::Urgency,
};
use crate::{
    State,
    id::{KeyId, NodeId},
    revocation::crl::{CrlGap, subscriber::SubscriberList},
    roots::{mesh::OutdatedMesh, rotation::CLOCK_SKEW},
    spiffe::Name,
    state::RootDependency,
    time::Timestamp,
};

/// Returns every open wait of this datacenter.
pub fn waits(state: &State, now: Timestamp, presence: &Presence) -> Vec<Wait> {
    let waits = Waits::new(state, now, presence);

    [
        waits.of_rotation(),
        waits.of_new_issuers(),
        waits.of_withdrawals(),
        waits.of_retired_roots(),
        waits.of_outdated_parties(),
    ]
    .concat()
}

/// One server's knowledge that is not in the replicated state.
#[derive(Clone, Debug, Default)]
pub struct Presence {
    /// The servers that have not responded for a while.
    pub absent_servers: BTreeSet<NodeId>,
    pub leader: Option<NodeId>,
    /// This server's bundle refresh hint, if federated trust domains poll it.
    pub refresh_hint: Option<Duration>,
    /// The CRL subscribers that each other datacenter has recently reported as not up to date.
    pub remote_subscribers: BTreeMap<Name, SubscriberList>,
}

/// The parties that have not caught up with one change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    pub kind: WaitKind,
    /// The root, issuer or JWT-SVID key that changes.
    pub key: Option<KeyId>,
    pub parties: PartyList,
    pub since: Timestamp,
    /// The time at which the change proceeds without the parties, or an operator must decide.
    pub deadline: Option<Timestamp>,
    pub state: WaitState,
    pub detail: Detail,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitState {
    Blocking,
    /// The change stays blocked past its deadline, until the parties catch up or an operator decides.
    NeedsDecision,
    NotBlocking,
    /// The change has proceeded, or is about to, and `status` reports the harm to the parties.
    Harmful,
}

/// The facts that only some kinds of wait have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Detail {
    None,
    /// The servers that lack an issuer, or whose agents lack the root.
    Servers(Vec<Name>),
    Datacenter {
        name: Name,
        last_report: Option<Timestamp>,
        missing: RemotePrerequisite,
        /// Whether the datacenter's agents have the active root. The cross-signed certificate reaches back only one
        /// root, so it does not help agents with an older one.
        has_active: bool,
    },
    Mesh(OutdatedMesh),
    CrlGap(CrlGap),
    Dependency(RootDependency),
}

impl Wait {
    pub const fn is_blocking(&self) -> bool {
        matches!(self.state, WaitState::Blocking | WaitState::NeedsDecision)
    }

    fn with_detail(self, detail: Detail) -> Self {
        Self { detail, ..self }
    }

    fn harmful_if(self, is_harmful: bool) -> Self {
        if is_harmful { Self { state: WaitState::Harmful, ..self } } else { self }
    }
}

/// Returns the time until the next deadline of `waits`, and at most `limit`.
pub fn time_to_next_deadline(waits: &[Wait], now: Timestamp, limit: Duration) -> Duration {
    let deadlines = waits.iter().filter_map(|wait| wait.deadline).filter(|deadline| *deadline > now);
    deadlines.map(|deadline| deadline.since(now)).fold(limit, Duration::min)
}

/// Derives the waits from one version of the state.
#[derive(Clone, Copy)]
pub struct Waits<'a> {
    state: &'a State,
    now: Timestamp,
    presence: &'a Presence,
    urgency: Urgency,
}

impl<'a> Waits<'a> {
    pub fn new(state: &'a State, now: Timestamp, presence: &'a Presence) -> Self {
        Self { state, now, presence, urgency: Urgency::new(state, now) }
    }

    const fn with_urgency(self, urgency: Urgency) -> Self {
        Self { urgency, ..self }
    }

    /// Returns whether a time was recorded before an operator set cluster time back.
    fn predates_set_back(&self, time: Timestamp) -> bool {
        time.since(self.now) > CLOCK_SKEW
    }

    /// Creates a wait that began at `since`, with the deadline that its rule declares.
    fn open(&self, kind: WaitKind, key: Option<KeyId>, parties: PartyList, since: Timestamp) -> Wait {
        let rotation = self.state.roots().rotation();
        let bound = kind.rule().bound(self.urgency);

        let deadline = match bound {
            // The wait for a reload must not grow by the size of the clock's error.
            Bound::Proceed(duration) if duration <= rules::RELOAD_WAIT && self.predates_set_back(since) => {
                Some(self.now)
            }
            Bound::Proceed(duration) => Some(since.plus(duration)),
            Bound::ProceedAtAckTimeout => rotation.map(|rotation| since.plus(rotation.ack_timeout)),
            Bound::AskAtAckTimeout => rotation.map(|rotation| rotation.started_at.plus(rotation.ack_timeout)),
            Bound::NotAwaited | Bound::Until(_) => None,
        };
        let has_passed = deadline.is_some_and(|deadline| deadline <= self.now);

        let state = match bound {
            Bound::NotAwaited => WaitState::NotBlocking,
            Bound::AskAtAckTimeout if has_passed => WaitState::NeedsDecision,
            _ if has_passed => WaitState::NotBlocking,
            _ => WaitState::Blocking,
        };
        Wait { kind, key, parties, since, deadline, state, detail: Detail::None }
    }
}

//! The parties that load the trust bundle and hold certificates. A party stays recorded while it is disconnected,
//! because its programs keep using the roots that they loaded last.

mod id;
mod program;
mod table;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

pub(crate) use self::program::ProgramCounts;
pub use self::{
    id::{InvalidPartyId, LocatedParty, PartyId},
    program::{
        PROGRAMS_MAX, PROGRAMS_PER_NAMESPACE_MAX, PROGRAMS_PER_SERVICE_MAX, PROGRAMS_PER_TOKEN_MAX, ProgramToken,
    },
    table::Parties,
};
use crate::{
    access::acl::AccessorId,
    id::{KeyId, NodeId, Revision, Serial},
    revocation::crl::subscriber::SubscriberId,
    roots::root::ROOTS_MAX,
    time::Timestamp,
};

/// Interval at which a party repeats an unchanged report. Only a changed report becomes a Raft log entry.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A party that has not reported for this long is disconnected.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of parties in one command.
pub const PARTIES_PER_COMMAND_MAX: usize = 256;
/// Maximum size of each set in a [`LoadedTrust`]. The programs of one agent can have different trust bundles.
pub const REPORTED_ROOTS_MAX: usize = 3 * ROOTS_MAX;
/// Maximum number of issuers in a party's report.
pub const REPORTED_ISSUERS_MAX: usize = 64;
/// Maximum number of leaves in a [`GoneParty`].
pub const GONE_PROGRAM_LEAVES_MAX: usize = 16;

/// The roots that a party and its programs use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedTrust {
    /// The roots that every program has loaded.
    pub trusted_by_all: BTreeSet<KeyId>,
    /// The roots that the party has received, or that some program still trusts.
    pub trusted_by_any: BTreeSet<KeyId>,
    /// The roots of the leaves that the programs may present.
    pub presented: BTreeSet<KeyId>,
    /// The roots of the leaves that the party still renews, or `None` if it has not reported them.
    pub renewed: Option<BTreeSet<KeyId>>,
    /// Whether the party authorizes connections, and therefore enforces the revocation of leaves.
    pub authorizes: bool,
}

impl LoadedTrust {
    /// Returns the trust of a party that is only known to have received these roots.
    pub fn from_roots(roots: BTreeSet<KeyId>) -> Self {
        Self { trusted_by_all: roots.clone(), trusted_by_any: roots, ..Self::default() }
    }

    /// Returns whether every program verifies a chain that leads to each of `anchors`.
    pub fn verifies(&self, anchors: &[KeyId]) -> bool {
        anchors.iter().any(|anchor| self.trusted_by_all.contains(anchor))
    }

    pub(crate) fn largest_set(&self) -> usize {
        let sets = [&self.trusted_by_all, &self.trusted_by_any, &self.presented].into_iter().chain(&self.renewed);
        sets.map(BTreeSet::len).max().unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartyConnection {
    /// The party reports to this server.
    Connected(NodeId),
    /// The party's disconnection was recorded at this time.
    Disconnected(Timestamp),
    /// The agent left at this time, but other pods still use certificates that it served.
    Left(Timestamp),
}

/// The last known state of a party.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartyRecord {
    pub id: PartyId,
    pub trust: Arc<LoadedTrust>,
    pub connection: PartyConnection,
    /// The party was connected at this revision, so it has received all earlier revocations.
    pub last_contact: Revision,
    /// The expiry of the party's last certificate. For an agent, the issuance log can show a later one.
    pub expires_at: Timestamp,
    /// Whether an operator has dismissed the party since its last change. A secondary also records its former primary
    /// as dismissed, until it is promoted itself.
    pub is_dismissed: bool,
    /// `None` unless the party is a program without an agent.
    pub token: Option<ProgramToken>,
}

impl PartyRecord {
    pub const fn has_left(&self) -> bool {
        matches!(self.connection, PartyConnection::Left(_))
    }

    /// Returns the time since the party's disconnection, or `None` while it is connected.
    pub const fn disconnected_for(&self, now: Timestamp) -> Option<Duration> {
        match self.connection {
            PartyConnection::Connected(_) => None,
            PartyConnection::Disconnected(since) | PartyConnection::Left(since) => Some(now.since(since)),
        }
    }
}

/// The facts about a party that were added after the format of [`PartyRecord`] was released.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartyDetails {
    /// Whether an operator has declared the party's host destroyed since its last report.
    pub is_gone: bool,
    /// The issuers of the leaves that the party's file-based programs may present.
    pub presented_issuers: BTreeSet<KeyId>,
    /// The token that sent a program's last report, unless that is the token in its [`PartyRecord`].
    pub reporter: Option<AccessorId>,
}

/// A party whose host is destroyed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoneParty {
    pub id: PartyId,
    /// The leaves of a program without an agent. The issuance log itself names the leaves of an agent.
    pub leaves: Vec<Serial>,
}

/// The report of a connected party.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartyReport {
    pub id: PartyId,
    pub trust: Arc<LoadedTrust>,
    /// The expiry of the certificate of a program without an agent. Zero for other parties.
    pub expires_at: Timestamp,
    /// `None` unless the party is a program without an agent.
    pub token: Option<ProgramToken>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartyDisconnection {
    pub id: PartyId,
    /// The server that has lost the party. The command has no effect if the party has moved to another one.
    pub server: NodeId,
    /// See [`PartyRecord::last_contact`].
    pub last_contact: Revision,
}

/// A change to up to [`PARTIES_PER_COMMAND_MAX`] parties.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartyCommand {
    /// Records the reports that the proposing server has received.
    Report(Vec<PartyReport>),
    Disconnect(Vec<PartyDisconnection>),
    /// Stops awaiting and reporting the parties until they reconnect, and removes their CRL subscribers.
    Dismiss(Vec<PartyId>),
    /// Like `Dismiss`, and stops counting the parties' leaves as in use. Fails if one of the parties is connected.
    DismissGone(Vec<GoneParty>),
    /// Records the [`PartyDetails::presented_issuers`] that the proposing server has received.
    ReportIssuers(Vec<(PartyId, BTreeSet<KeyId>)>),
    /// Moves a program's party and CRL subscriber to another ID of the same service, unless that ID is in use.
    RenameProgram {
        from: SubscriberId,
        to: SubscriberId,
    },
}

/// A kind of trust of which only the latest removal is recorded. A party that has received it has the earlier ones too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RemovedTrust {
    /// A revoked or withdrawn issuer.
    Issuer,
    /// The deleted bundle of a federated trust domain.
    Partner,
}

/// The point at which a key left this datacenter's trust bundle, or was revoked afterwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyRemoval {
    pub revision: Revision,
    pub at: Timestamp,
}

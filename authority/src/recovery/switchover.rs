//! The records and commands of a switchover, in which a running primary transfers its role to a secondary, the target.
//! docs/internals/switchover.md describes the protocol.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    federation::{Cursor, Datacenter, Table},
    id::{KeyId, Revision},
    roots::root::SealedKey,
    spiffe::Name,
    time::Timestamp,
};

/// A primary that is not fenced within this time lifts its freeze, which also blocks revocations.
pub const FREEZE_MAX: Duration = Duration::from_secs(15 * 60);
/// A target that is not promoted within this time after the fencing declines, so that the old primary can resume.
pub const FENCE_MAX: Duration = Duration::from_secs(60);

/// Identifies one attempt to move the primary role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchoverId {
    pub from: Name,
    pub to: Name,
    /// The revision of the freeze, in the log of `from`.
    pub revision: Revision,
}

/// A datacenter's record of its latest switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    pub id: SwitchoverId,
    pub phase: SwitchoverPhase,
    /// The start of the phase.
    pub since: Timestamp,
}

/// The last step that a datacenter has committed, in the order of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SwitchoverPhase {
    /// The old primary rejects writes to global data.
    Frozen,
    /// The target has signed with the root key from a backup, without storing that key.
    Verified,
    /// The old primary has given up its role.
    Fenced,
    /// The target is the primary.
    Promoted,
    /// The target has signed with the root key that it has stored.
    Confirmed,
    /// The old primary, or another secondary, is a secondary of the target.
    Reattached,
}

impl SwitchoverPhase {
    pub const ALL: [Self; 6] =
        [Self::Frozen, Self::Verified, Self::Fenced, Self::Promoted, Self::Confirmed, Self::Reattached];

    /// Returns the phase's name in the API, the audit log and messages between datacenters.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Frozen => "frozen",
            Self::Verified => "verified",
            Self::Fenced => "fenced",
            Self::Promoted => "promoted",
            Self::Confirmed => "confirmed",
            Self::Reattached => "reattached",
        }
    }
}

impl Switchover {
    /// Returns the time at which the primary abandons the switchover, if it still can.
    pub fn freeze_deadline(&self) -> Option<Timestamp> {
        (self.phase == SwitchoverPhase::Frozen).then(|| self.since.plus(FREEZE_MAX))
    }
}

/// One step of a switchover. Its proposer has read the previous step from the datacenter that committed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchoverCommand {
    Freeze {
        to: Name,
    },
    /// Lifts the freeze, unless the primary is fenced.
    Abandon,
    Verify(SwitchoverId),
    /// Fences the primary if the target's `cursors` include all its writes.
    Fence {
        id: SwitchoverId,
        cursors: BTreeMap<Table, Cursor>,
    },
    /// `root_key` is `None` if an external provider holds the active root.
    Promote {
        id: SwitchoverId,
        root_key: Option<(KeyId, SealedKey)>,
    },
    Confirm(SwitchoverId),
    Reattach {
        id: SwitchoverId,
        primary: Datacenter,
    },
}

/// The part of a datacenter's committed state that the other parties of a switchover read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwitchoverReport {
    pub switchover: Option<Switchover>,
    /// The datacenter's primary, or `None` if it has none.
    pub primary: Option<Datacenter>,
    pub active_root: Option<KeyId>,
    /// The datacenter's positions in the tables of its primary.
    pub cursors: BTreeMap<Table, Cursor>,
}

impl SwitchoverReport {
    /// Returns the switchover if the datacenter is in this phase.
    pub fn in_phase(&self, phase: SwitchoverPhase) -> Option<&SwitchoverId> {
        self.switchover.as_ref().filter(|switchover| switchover.phase == phase).map(|switchover| &switchover.id)
    }
}

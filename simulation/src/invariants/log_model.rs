//! Reconstructs each server's Raft log from its disk journal: the written entries, the entries that the server has
//! acknowledged, and its votes. The model is updated incrementally, and a whole disk is read only after a crash.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_proto::stored::{
    self, Kind,
    v1::{HighWater, LogEntry, LogId, Membership, Payload, SnapshotHead, StoreIdentity, Vote},
};
use carrack_raft::engine::Slot;

use crate::disk::{Disk, DiskEvent, DiskFault, DiskView};

/// A Raft term and its leader. openraft orders leaders by term and then by node ID, so a term may have two leaders, and
/// the one with the higher ID wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderTerm {
    /// The Raft term.
    pub term: u64,
    /// The leader's node ID.
    pub leader: u64,
}

impl From<LogId> for LeaderTerm {
    fn from(id: LogId) -> Self {
        Self { term: id.term, leader: id.leader }
    }
}

/// The voter sets of a Raft membership: one set, or two during joint consensus.
pub type Voters = Arc<Vec<BTreeSet<u64>>>;

/// A summary of one entry in a server's Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedEntry {
    /// The term and leader that created the entry.
    pub leader_term: LeaderTerm,
    /// The checksum of the encoded entry.
    pub checksum: u32,
    /// The new voter sets, if this is a membership entry.
    pub voters: Option<Voters>,
}

impl LoggedEntry {
    /// Decodes an entry. Returns `None` if the bytes are corrupt or belong to a different index.
    pub fn read(index: u64, bytes: &[u8]) -> Option<Self> {
        let entry: LogEntry =
            stored::decode(Kind::LogEntry, bytes).ok().filter(|entry: &LogEntry| entry.id.index == index)?;
        let voters = match entry.payload {
            Payload::Membership(membership) => Some(voters_of(membership)),
            Payload::Blank | Payload::Commands(_) => None,
        };
        Some(Self { leader_term: entry.id.into(), checksum: crc32c::crc32c(bytes), voters })
    }
}

fn voters_of(membership: Membership) -> Voters {
    Arc::new(membership.voters)
}

/// The entries and vote that a server has acknowledged to other servers and therefore must not lose.
#[derive(Clone, Debug, Default)]
pub struct AcknowledgedState {
    /// The term and leader of each synced entry, by log index.
    pub entries: BTreeMap<u64, LeaderTerm>,
    /// The highest log index that is in a snapshot or was purged from the log.
    pub through: Option<u64>,
    /// The server's last durable vote.
    pub vote: Option<Vote>,
}

impl AcknowledgedState {
    /// Returns whether the server has durably stored this entry, or a snapshot that covers its index.
    pub fn holds(&self, index: u64, leader_term: LeaderTerm) -> bool {
        self.through >= Some(index) || self.entries.get(&index) == Some(&leader_term)
    }
}

/// A change to the Raft log that has not been synced yet.
#[derive(Clone, Debug)]
enum UnsyncedChange {
    Entry(u64, LeaderTerm),
    After(Option<u64>),
    Purge(u64),
}

/// A model of the Raft log on one disk.
#[derive(Clone, Debug, Default)]
pub struct LogModel {
    /// The node ID of the server that owns the log.
    pub node: Option<u64>,
    /// The written entries, whether synced or not, by log index.
    pub entries: BTreeMap<u64, LoggedEntry>,
    /// The last entry that was purged from the start of the log.
    pub purged: Option<(u64, LeaderTerm)>,
    /// The last entry of the newest snapshot, with the voters at that point.
    pub snapshot: Option<(u64, Voters)>,
    /// Whether an injected fault has corrupted the disk. Most invariants skip a damaged log.
    pub is_damaged: bool,
    pending: Vec<UnsyncedChange>,
    /// Whether the model was reloaded from the disk. If so, the next fsync marks all its entries as acknowledged.
    syncs_all: bool,
}

impl LogModel {
    /// Returns the term and leader of the entry at `index`, if the log has it.
    pub fn leader_term(&self, index: u64) -> Option<LeaderTerm> {
        let purged = self.purged.filter(|(purged, _)| *purged == index).map(|(_, leader_term)| leader_term);
        self.entries.get(&index).map(|entry| entry.leader_term).or(purged)
    }

    /// Returns the highest index that is written, purged or covered by a snapshot.
    pub fn last(&self) -> Option<u64> {
        let last = self.entries.keys().next_back().copied();
        last.max(self.purged.map(|(index, _)| index)).max(self.snapshot.as_ref().map(|(index, _)| *index))
    }

    /// Returns the memberships in the log, newest first, followed by the snapshot's membership.
    pub fn memberships(&self) -> impl Iterator<Item = &Voters> {
        let logged = self.entries.values().rev().filter_map(|entry| entry.voters.as_ref());
        logged.chain(self.snapshot.iter().map(|(_, voters)| voters))
    }

    fn change(&mut self, change: UnsyncedChange) {
        match change {
            UnsyncedChange::After(last) => drop(self.entries.split_off(&last.map_or(0, |last| last + 1))),
            UnsyncedChange::Purge(last) => self.entries = self.entries.split_off(&(last + 1)),
            UnsyncedChange::Entry(..) => {}
        }
        self.pending.push(change);
    }

    fn read(&mut self, view: &DiskView) {
        let entries = view.written.log.iter();
        self.entries = entries.filter_map(|(index, bytes)| Some((*index, LoggedEntry::read(*index, bytes)?))).collect();
        self.purged = view.written.slots.get(&Slot::Purged).and_then(|bytes| read_purged(bytes));
        if let Some((last, _)) = self.purged {
            self.entries = self.entries.split_off(&(last + 1));
        }

        self.pending.clear();
        self.syncs_all = true;
    }
}

/// The models of all Raft logs, and the acknowledged state of every current or former server.
#[derive(Clone, Debug, Default)]
pub struct LogModels {
    by_host: BTreeMap<String, LogModel>,
    acknowledged: BTreeMap<u64, AcknowledgedState>,
}

impl LogModels {
    /// Returns the model of the log on a host's disk.
    pub fn for_host(&self, host: &str) -> Option<&LogModel> {
        self.by_host.get(host)
    }

    /// Returns every host with the model of its log.
    pub fn all(&self) -> impl Iterator<Item = (&String, &LogModel)> {
        self.by_host.iter()
    }

    /// Returns the entries and vote that a server has acknowledged, even if it no longer runs.
    pub fn acknowledged(&self, node: u64) -> Option<&AcknowledgedState> {
        self.acknowledged.get(&node)
    }

    /// Updates the model with a disk event. Reloads it from `disk` if the event does not describe the new contents.
    pub fn follow(&mut self, host: &str, event: &DiskEvent, disk: Option<&Disk>) {
        let store = self.by_host.entry(host.to_owned()).or_default();
        match event {
            DiskEvent::Appended { index, bytes } => {
                if let Some(entry) = LoggedEntry::read(*index, bytes) {
                    store.pending.push(UnsyncedChange::Entry(*index, entry.leader_term));
                    store.entries.insert(*index, entry);
                }
            }
            DiskEvent::TruncatedAfter { last } => store.change(UnsyncedChange::After(*last)),
            DiskEvent::Purged { last } => store.change(UnsyncedChange::Purge(*last)),
            DiskEvent::Put { slot: Slot::Identity, bytes } => {
                store.node =
                    stored::decode(Kind::StoreIdentity, bytes).ok().map(|identity: StoreIdentity| identity.node);
            }
            DiskEvent::Put { slot: Slot::Purged, bytes } => store.purged = read_purged(bytes),
            DiskEvent::Synced => self.sync(host),
            // A disk write that returned an error to the server does not count as acknowledged.
            DiskEvent::FileReplaced { area, name, bytes, reported_success: true } if area == "snapshots" => {
                self.replace(host, name, bytes);
            }
            DiskEvent::FaultInjected { what } if is_damage(*what) => store.is_damaged = true,
            DiskEvent::Restored | DiskEvent::Wiped { .. } => *store = LogModel::default(),
            DiskEvent::Crashed { .. } | DiskEvent::Forgotten { .. } => {
                if let Some(disk) = disk {
                    store.read(&disk.view());
                }
            }
            _ => {}
        }
    }

    fn sync(&mut self, host: &str) {
        let Some(store) = self.by_host.get_mut(host) else { return };
        let pending = std::mem::take(&mut store.pending);
        let Some(node) = store.node else { return };
        let acknowledged = self.acknowledged.entry(node).or_default();

        if std::mem::take(&mut store.syncs_all) && !store.is_damaged {
            acknowledged.entries = store.entries.iter().map(|(index, entry)| (*index, entry.leader_term)).collect();
            acknowledged.through = acknowledged.through.max(store.purged.map(|(index, _)| index));
        }

        for change in pending {
            match change {
                UnsyncedChange::Entry(index, leader_term) => drop(acknowledged.entries.insert(index, leader_term)),
                UnsyncedChange::After(last) => drop(acknowledged.entries.split_off(&last.map_or(0, |last| last + 1))),
                UnsyncedChange::Purge(last) => {
                    acknowledged.entries = acknowledged.entries.split_off(&(last + 1));
                    acknowledged.through = acknowledged.through.max(Some(last));
                }
            }
        }
    }

    fn replace(&mut self, host: &str, name: &str, bytes: &[u8]) {
        let Some(store) = self.by_host.get_mut(host) else { return };
        let acknowledged = store.node.map(|node| self.acknowledged.entry(node).or_default());

        if name == "high-water" {
            let file: Option<HighWater> = stored::decode(Kind::HighWater, bytes).ok();
            if let (Some(acknowledged), Some(file)) = (acknowledged, file) {
                acknowledged.vote = file.vote;
            }
        } else if let Some((index, voters)) = read_snapshot(bytes) {
            store.snapshot = Some((index, voters)).max(store.snapshot.take());
            if let Some(acknowledged) = acknowledged {
                acknowledged.through = acknowledged.through.max(Some(index));
            }
        }
    }
}

fn read_purged(bytes: &[u8]) -> Option<(u64, LeaderTerm)> {
    let id: LogId = stored::decode(Kind::Purged, bytes).ok()?;
    Some((id.index, id.into()))
}

fn read_snapshot(bytes: &[u8]) -> Option<(u64, Voters)> {
    let head = bytes.get(..stored::length(bytes).ok()?)?;
    let head: SnapshotHead = stored::decode(Kind::SnapshotHead, head).ok()?;
    Some((head.last?.index, voters_of(head.membership)))
}

/// Returns whether the fault corrupts stored data, as opposed to changing the result of an operation.
pub fn is_damage(fault: DiskFault) -> bool {
    match fault {
        DiskFault::SyncError
        | DiskFault::WriteError
        | DiskFault::ReadError
        | DiskFault::FileWriteError
        | DiskFault::FileReadError
        | DiskFault::StorageFull
        | DiskFault::SlowSyncs(_)
        | DiskFault::LyingSync => false,
        DiskFault::FlipBit
        | DiskFault::FlipBitInSlot(_)
        | DiskFault::FlipBitInSnapshot
        | DiskFault::FlipBitInHighWater
        | DiskFault::MisdirectedWrite
        | DiskFault::LostWrite
        | DiskFault::CutTail(_)
        | DiskFault::RestoreOldSnapshotFile
        | DiskFault::RemoveHighWater => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{append, identity};

    #[test]
    fn an_entry_is_acknowledged_from_its_sync_until_its_truncation_is_synced() {
        let mut stores = LogModels::default();
        let leader_term = LeaderTerm { term: 2, leader: 1 };
        for event in [identity(1), append(0, leader_term, 0), append(1, leader_term, 1)] {
            stores.follow("a", &event, None);
        }
        assert!(stores.acknowledged(1).is_none());

        stores.follow("a", &DiskEvent::Synced, None);
        assert!(stores.acknowledged(1).unwrap().holds(1, leader_term));
        assert!(!stores.acknowledged(1).unwrap().holds(1, LeaderTerm { term: 3, leader: 1 }));

        stores.follow("a", &DiskEvent::TruncatedAfter { last: Some(0) }, None);
        assert!(stores.acknowledged(1).unwrap().holds(1, leader_term));

        stores.follow("a", &DiskEvent::Synced, None);
        assert!(!stores.acknowledged(1).unwrap().holds(1, leader_term));
        assert_eq!(stores.for_host("a").unwrap().last(), Some(0));
    }

    #[test]
    fn acknowledgements_survive_a_disk_wipe() {
        let mut stores = LogModels::default();
        let leader_term = LeaderTerm { term: 2, leader: 1 };
        for event in [identity(1), append(0, leader_term, 0), DiskEvent::Synced, DiskEvent::Wiped { part: None }] {
            stores.follow("a", &event, None);
        }

        assert!(stores.acknowledged(1).unwrap().holds(0, leader_term));
        assert_eq!(stores.for_host("a").unwrap().node, None);
    }
}

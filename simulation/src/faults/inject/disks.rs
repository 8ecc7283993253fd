//! Injects disk faults: I/O errors while a server is running, and damage that a killed server finds when it restarts.

use std::{collections::BTreeSet, time::Duration};

use carrack_proto::stored::v1::StoredIncarnations;

use super::{FaultInjector, FaultRecovery, Sim};
use crate::{
    disk::{DiskFault, DiskFaults, DiskImage, Rate},
    faults::{DiskDamageKind, DiskErrorKind, FaultTarget},
    trace::Kind,
    world::server::{Phase, Server},
};

impl FaultInjector {
    pub(super) fn inject_disk_error(
        &self,
        datacenter: usize,
        target: FaultTarget,
        kind: DiskErrorKind,
    ) -> Option<(String, Option<FaultRecovery>)> {
        let host = self.host(datacenter, target)?;
        let disk = &self.shared.servers[&host].disk;
        match kind {
            DiskErrorKind::Sync => drop(disk.once(DiskFault::SyncError)),
            DiskErrorKind::Write => drop(disk.once(DiskFault::WriteError)),
            DiskErrorKind::Read => drop(disk.once(DiskFault::ReadError)),
            DiskErrorKind::File => drop(disk.once(DiskFault::FileWriteError)),
            DiskErrorKind::Full => disk.set_faults(DiskFaults { capacity_bytes: Some(0), ..healthy() }),
        }

        Some((format!("disk of {host}: {kind:?} fails"), Some(FaultRecovery::HealDisk(host))))
    }

    /// Kills a server and damages its disk, but only while all servers of the datacenter are undamaged. Damaging
    /// several at once could lose committed data.
    pub(super) fn damage(
        &mut self,
        sim: &mut Sim,
        datacenter: usize,
        target: FaultTarget,
        damage: DiskDamageKind,
    ) -> Option<(String, Option<FaultRecovery>)> {
        let host = self.host(datacenter, target)?;
        if !self.may_lose_one(datacenter) {
            return None;
        }

        let server = self.shared.servers[&host].clone();
        self.kill(sim, &host);
        let is_damaged = apply_damage(&server, damage);
        if is_damaged {
            server.set_damaged(true);
        }

        Some((
            format!("disk of {host}: {damage:?}{}", if is_damaged { "" } else { " (nothing to damage)" }),
            Some(FaultRecovery::StartServers(vec![host])),
        ))
    }

    /// Whether the datacenter can survive the loss of one server: all servers are undamaged voters, and no membership
    /// change is pending.
    fn may_lose_one(&self, datacenter: usize) -> bool {
        let members = self.members(datacenter);
        let is_undamaged = |host: &String| {
            let server = &self.shared.servers[host];
            server.has_identity() && !server.is_damaged() && !matches!(server.phase(), Phase::Refused(_))
        };

        let nodes: Option<BTreeSet<_>> = members.iter().map(|member| self.shared.servers[member].node()).collect();
        let is_settled = nodes.is_some() && self.shared.settled_voters(datacenter) == nodes;

        members.len() >= 3 && members.iter().all(is_undamaged) && self.shared.open_jobs() == 0 && is_settled
    }

    /// Kills a server and copies its disk.
    pub(super) fn copy_disk(&mut self, sim: &mut Sim, host: &str) -> Option<DiskImage> {
        let server = self.shared.servers[host].clone();
        if !server.has_identity() || server.is_damaged() {
            return None;
        }

        self.kill(sim, host);
        Some(server.disk.copy())
    }

    /// Replaces a server's disk with a stale copy, but only if every peer has recorded the server's newer incarnation.
    /// Otherwise the peers could not detect the copy.
    pub(super) fn restore_stale_copy(&mut self, sim: &mut Sim, host: &str, image: &DiskImage) {
        let server = self.shared.servers[host].clone();
        let (Some(node), Some(own)) = (server.node(), starts(&server)) else { return };

        let others = self.members(server.datacenter).into_iter().filter(|other| other != host);
        let is_known = |other: String| {
            let known = starts(&self.shared.servers[&other]).and_then(|starts| starts.others.get(&node.0).copied());
            known.is_some_and(|known| known.start == own.own)
        };
        let is_older = image.starts().is_some_and(|copied| copied.own.number < own.own.number && copied.is_announced);
        if !is_older || !self.may_lose_one(server.datacenter) || !others.into_iter().all(is_known) {
            return;
        }

        self.kill(sim, host);
        server.disk.restore(image);
        server.set_damaged(true);
        server.set_copy(image.last_entry());

        self.shared.note(host, Kind::Fault, "has its disk replaced by a stale copy");
        self.release_and_restart(sim, host);
    }
}

/// Returns the incarnations (numbered process starts) that a server has stored on its disk.
fn starts(server: &Server) -> Option<StoredIncarnations> {
    server.disk.copy().starts()
}

/// Returns the settings of a disk with realistic sync latency and no faults.
pub(in crate::faults) fn healthy() -> DiskFaults {
    DiskFaults {
        sync_time_min: Duration::from_micros(200),
        sync_time_max: Duration::from_millis(4),
        sync_error: Rate::NEVER,
        ..DiskFaults::default()
    }
}

fn apply_damage(server: &Server, damage: DiskDamageKind) -> bool {
    let disk = &server.disk;
    match damage {
        DiskDamageKind::FlippedBit => disk.once(DiskFault::FlipBit),
        DiskDamageKind::MisdirectedWrite => disk.once(DiskFault::MisdirectedWrite),
        DiskDamageKind::LostWrite => disk.once(DiskFault::LostWrite),
        DiskDamageKind::CutTail(entries) => {
            // The high-water file, which records the end of the log, can be a second old. A server cannot be required
            // to detect the loss of newer entries, so wipe the whole disk if only those were cut.
            let is_cut = disk.once(DiskFault::CutTail(entries));
            if !server.log_is_behind_high_water() {
                disk.wipe();
            }
            server.set_lost_durable_state();
            is_cut
        }
        DiskDamageKind::HighWater => damage_high_water(server, DiskFault::RemoveHighWater),
        DiskDamageKind::HighWaterBit => damage_high_water(server, DiskFault::FlipBitInHighWater),
        DiskDamageKind::OldSnapshot => disk.once(DiskFault::RestoreOldSnapshotFile),
        DiskDamageKind::SnapshotBit => disk.once(DiskFault::FlipBitInSnapshot),
        DiskDamageKind::All => {
            disk.wipe();
            true
        }
    }
}

/// Damages or deletes the high-water file, and records that the server has lost durable state.
fn damage_high_water(server: &Server, fault: DiskFault) -> bool {
    let is_damaged = server.disk.once(fault);
    if is_damaged {
        server.set_lost_durable_state();
    }
    is_damaged
}

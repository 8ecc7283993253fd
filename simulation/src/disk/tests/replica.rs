//! Tests of a complete Raft replica on a simulated disk. The replica must recover from every crash, and must refuse to
//! start on a disk that has lost durable data.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    id::{FeatureLevel, NodeId, StoreId},
    time::Timestamp,
};
use carrack_ports::{BoxedStream, Entropy, WallClock, Workers};
use carrack_raft::{
    HighWaterError, Leadership, LogError, OpenError, Replica, ReplicaOptions, ReplicaPorts, Tuning,
    engine::EngineError,
    ports::{Dialer, PeerDirectory, PeerRejection},
};
use futures::future::BoxFuture;
use tokio::runtime::{Builder, Runtime};
use uuid::Uuid;

use super::*;

struct SingleNodePorts;

impl Dialer for SingleNodePorts {
    fn dial(&self, _node: NodeId, _address: &str) -> BoxFuture<'static, std::io::Result<BoxedStream>> {
        Box::pin(async { Err(ErrorKind::ConnectionRefused.into()) })
    }
}

impl PeerDirectory for SingleNodePorts {
    fn check(&self, node: NodeId, _store: StoreId, _cluster: Uuid) -> Result<(), PeerRejection> {
        Err(PeerRejection::NotMember { node, reason: "there is one server".to_owned() })
    }

    fn address(&self, _node: NodeId) -> Option<String> {
        None
    }
}

impl WallClock for SingleNodePorts {
    fn now(&self) -> Timestamp {
        Timestamp(1_800_000_000_000)
    }
}

impl Entropy for SingleNodePorts {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

impl Workers for SingleNodePorts {
    fn run(&self, _name: &str, work: BoxFuture<'static, ()>) -> std::io::Result<()> {
        drop(tokio::spawn(work));
        Ok(())
    }
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

async fn open(disk: &Disk, may_create: bool) -> Result<Replica, OpenError> {
    let tuning = Tuning::default();
    let node = NodeId(1);
    let store = StoreId([1; 16]);
    let cluster = Uuid::from_u128(1);
    let supports = FeatureLevel::SUPPORTED;
    let options = ReplicaOptions { node, store, cluster, may_create, is_restored: false, supports, tuning };

    let ports = ReplicaPorts {
        audit: None,
        engine: disk.engine(),
        files: disk.files("snapshots"),
        workers: Arc::new(SingleNodePorts),
        dialer: Arc::new(SingleNodePorts),
        directory: Arc::new(SingleNodePorts),
        wall_clock: Arc::new(SingleNodePorts),
        entropy: Arc::new(SingleNodePorts),
        fatal: Arc::new(|reason| panic!("{reason}")),
        observer: None,
        survivor: None,
    };

    Replica::open(options, ports).await
}

async fn lead(replica: &Replica) {
    let mut leadership = replica.subscribe();
    let leads = leadership.wait_for(Leadership::is_ready_leader);
    drop(
        tokio::time::timeout(Duration::from_secs(60), leads)
            .await
            .expect("the only server did not become leader within 60 s")
            .unwrap(),
    );
}

/// Returns the disk of a replica that has become leader four times and crashed each time.
fn disk_after_crashes(seed: u64) -> Disk {
    let disk = disk(seed);
    let sync_time_min = Duration::from_millis(1);
    let sync_time_max = Duration::from_millis(30);
    disk.set_faults(DiskFaults { sync_time_min, sync_time_max, ..DiskFaults::default() });

    for round in 0..4 {
        let process = runtime();
        process.block_on(async {
            let replica = open(&disk, round == 0).await.unwrap();
            if !replica.is_initialized().await.unwrap() {
                replica.initialize("a:1").await.unwrap();
            }
            lead(&replica).await;
        });

        disk.crash();
        drop(process);
    }

    disk
}

fn open_error(disk: &Disk) -> LogError {
    match runtime().block_on(open(disk, false)).err() {
        Some(OpenError::Log(error)) => error,
        other => panic!("expected OpenError::Log, got {other:?}"),
    }
}

#[test]
fn a_replica_recovers_from_every_crash() {
    for seed in 0..10 {
        let disk = disk_after_crashes(seed);
        let last = *disk.view().durable.log.keys().next_back().unwrap();
        assert!(last >= 4, "expected an entry for each of 4 terms, but the last index is {last}");
    }
}

#[test]
fn a_replica_refuses_a_disk_with_damaged_or_lost_data() {
    let disk = disk_after_crashes(1);
    let image = disk.copy();

    disk.once(DiskFault::FlipBit);
    let Some(OpenError::DataLost { lost, .. }) = runtime().block_on(open(&disk, false)).err() else {
        panic!("expected opening a corrupt log to fail with OpenError::DataLost")
    };
    assert!(matches!(lost.downcast_ref::<LogError>(), Some(LogError::Engine(EngineError::Damaged { .. }))));

    disk.restore(&image);
    disk.once(DiskFault::CutTail(image.log.entries.len() as u64 - 1));
    assert!(matches!(open_error(&disk), LogError::HighWater(HighWaterError::LogTruncated { .. })));

    disk.restore(&image);
    disk.once(DiskFault::RemoveHighWater);
    assert!(matches!(open_error(&disk), LogError::HighWater(HighWaterError::FileLost { .. })));

    disk.restore(&image);
    disk.once(DiskFault::FlipBitInHighWater);
    assert!(matches!(open_error(&disk), LogError::HighWater(HighWaterError::Damaged { .. })));

    disk.wipe_part("log");
    assert!(matches!(open_error(&disk), LogError::HighWater(_)));

    disk.wipe();
    assert!(matches!(open_error(&disk), LogError::HighWater(HighWaterError::LogLost { .. })));

    disk.restore(&image);
    assert!(runtime().block_on(open(&disk, false)).is_ok());
}

#[test]
fn opening_a_replica_syncs_the_entries_of_a_killed_process() {
    for seed in 0..40 {
        let disk = disk_after_crashes(seed);
        let process = runtime();
        let time = Duration::from_secs(3600);
        process.block_on(async {
            let replica = open(&disk, false).await.unwrap();
            // From now on, no sync completes before the process is killed.
            disk.set_faults(DiskFaults { sync_time_min: time, sync_time_max: time, ..DiskFaults::default() });
            let leads = lead(&replica);
            drop(tokio::time::timeout(Duration::from_secs(30), leads).await);
        });
        disk.kill();
        drop(process);

        disk.set_faults(DiskFaults::default());
        let process = runtime();
        process.block_on(async {
            let _replica = open(&disk, false).await.unwrap();
            let view = disk.view();
            assert_eq!(view.written.log.len(), view.durable.log.len(), "seed {seed}");
        });
    }
}

#[test]
fn opening_a_replica_syncs_an_unsynced_vote() {
    let high_water = |files: &BTreeMap<String, BTreeMap<String, Arc<[u8]>>>| files["snapshots"]["high-water"].clone();
    let mut differed = 0;
    for seed in 0..10 {
        let disk = disk_after_crashes(seed);

        // Simulate a failed directory sync: processes see the file's new contents, but those are not durable.
        disk.set_faults(DiskFaults { lies_about_files: true, ..DiskFaults::default() });
        let process = runtime();
        process.block_on(async { lead(&open(&disk, false).await.unwrap()).await });
        disk.kill();
        drop(process);

        disk.set_faults(DiskFaults::default());
        let left = disk.view();
        differed += usize::from(high_water(&left.written.files) != high_water(&left.durable.files));

        let process = runtime();
        process.block_on(async {
            let _replica = open(&disk, false).await.unwrap();
            let view = disk.view();
            assert_eq!(high_water(&view.written.files), high_water(&view.durable.files), "seed {seed}");
        });
    }

    assert!(differed > 0, "no seed left an unsynced high-water file");
}

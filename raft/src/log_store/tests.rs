//! The log: openraft's own suite, group commit, crashes, and stores that must not start.

use std::path::Path;

use carrack_ports::{Directory, NamedThreads, Workers};
use futures::future::BoxFuture;
use openraft::{EntryPayload, storage::RaftLogStorageExt};
use tokio::time::{Duration, sleep};

use super::*;
use crate::{
    engine::{SledEngine, memory::MemoryDisk},
    high_water::HighWaterError,
    state_machine::StateMachine,
    type_config::{Commands, LeaderId},
};

const OWNER: LogOwner = LogOwner { node: NodeId(1), store: StoreId([5; 16]), may_create: true };

fn log_id(index: u64) -> LogId {
    LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
}

fn entry(index: u64) -> Entry {
    Entry { log_id: log_id(index), payload: EntryPayload::Normal(Commands(vec![7; 3000].into())) }
}

fn ports(directory: &Path, engine: OpenEngine) -> LogPorts {
    let fatal: FatalHook = Arc::new(|reason| panic!("{reason}"));
    LogPorts { engine, files: Arc::new(Directory::open(directory).unwrap()), workers: Arc::new(NamedThreads), fatal }
}

fn on_sled(directory: &Path) -> OpenEngine {
    let path = directory.join("log");
    Box::new(move || Ok(Box::new(SledEngine::open(&path)?)))
}

fn on_memory(disk: &MemoryDisk) -> OpenEngine {
    let engine = disk.engine();
    Box::new(move || Ok(engine))
}

async fn on_disk(directory: &Path, disk: &MemoryDisk, owner: LogOwner) -> Result<LogStore, LogError> {
    LogStore::open(owner, ports(directory, on_memory(disk))).await
}

async fn indexes(log: &mut LogStore) -> Vec<u64> {
    log.try_get_log_entries(..).await.unwrap().iter().map(|entry| entry.log_id.index).collect()
}

struct Builder {
    on_sled: bool,
    /// The suite drops its guards before it is done with the stores.
    directories: Mutex<Vec<tempfile::TempDir>>,
}

fn builder(on_sled: bool) -> Builder {
    Builder { on_sled, directories: Mutex::default() }
}

impl openraft::testing::log::StoreBuilder<TypeConfig, LogStore, StateMachine> for Builder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), openraft::StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let engine = if self.on_sled { on_sled(directory.path()) } else { on_memory(&MemoryDisk::default()) };
        let ports = ports(directory.path(), engine);
        let files = ports.files.clone();
        let workers = ports.workers.clone();
        let fatal = ports.fatal.clone();

        let log = LogStore::open(OWNER, ports).await.unwrap();
        let (snapshots, loaded) = crate::snapshot::Snapshots::open(files, workers).await.unwrap();
        self.directories.lock().push(directory);

        let supports = carrack_authority::id::FeatureLevel::SUPPORTED;
        let digests = Arc::new(crate::state_digests::StateDigests::new(OWNER.node, std::time::Duration::from_secs(60)));
        Ok(((), log, StateMachine::new(loaded, supports, snapshots, digests, None, fatal)))
    }
}

/// The suite is one large future, which overflows the 2 MiB stack of a test thread in an unoptimized build.
fn run_storage_suite(on_sled: bool) {
    use openraft::type_config::TypeConfigExt;
    let suite = move || TypeConfig::run(openraft::testing::log::Suite::test_all(builder(on_sled))).unwrap();
    std::thread::Builder::new().stack_size(16 << 20).spawn(suite).unwrap().join().unwrap();
}

#[test]
fn openraft_storage_suite_passes_on_sled() {
    run_storage_suite(true);
}

#[test]
fn openraft_storage_suite_passes_in_memory() {
    run_storage_suite(false);
}

#[tokio::test]
async fn reopened_store_has_its_entries_vote_and_commit_index() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(OWNER, ports(directory.path(), on_sled(directory.path()))).await.unwrap();

    let vote = Vote { leader_id: LeaderId { term: 4, node_id: 2 }, committed: false };
    log.save_vote(&vote).await.unwrap();
    log.blocking_append((0..=400).map(entry)).await.unwrap();
    log.truncate_after(Some(log_id(390))).await.unwrap();
    log.save_committed(Some(log_id(380))).await.unwrap();
    log.purge(log_id(200)).await.unwrap();
    log.stop().await;

    let mut log = LogStore::open(OWNER, ports(directory.path(), on_sled(directory.path()))).await.unwrap();
    assert_eq!(indexes(&mut log).await, (201..=390).collect::<Vec<_>>());
    assert_eq!(log.read_vote().await.unwrap(), Some(vote));
    assert_eq!(log.read_committed().await.unwrap(), Some(log_id(380)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(log_id(200)), Some(log_id(390))));
}

#[tokio::test]
async fn appends_that_wait_together_share_one_sync() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let mut log = on_disk(directory.path(), &disk, OWNER).await.unwrap();
    let before = disk.syncs();

    disk.syncs_allowed.forget_permits(usize::MAX);
    let mut waiting = Vec::new();
    for index in 1..=50 {
        let (sender, receiver) = <TypeConfig as openraft::type_config::TypeConfigExt>::oneshot();
        log.append([entry(index)], IOFlushed::signal(sender)).await.unwrap();
        waiting.push(receiver);
    }

    assert_eq!(indexes(&mut log).await.len(), 50, "entries can be read before they are durable");
    assert!(futures::poll!(&mut waiting[0]).is_pending(), "nothing is acknowledged before its sync");

    disk.syncs_allowed.add_permits(1000);
    for receiver in waiting {
        receiver.await.unwrap().unwrap();
    }
    assert!(disk.syncs() - before <= 2, "{} syncs for 50 appends", disk.syncs() - before);
}

#[tokio::test]
async fn acknowledged_entries_survive_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let mut log = on_disk(directory.path(), &disk, OWNER).await.unwrap();
    log.blocking_append((0..=10).map(entry)).await.unwrap();

    disk.syncs_allowed.forget_permits(usize::MAX);
    let (sender, _receiver) = <TypeConfig as openraft::type_config::TypeConfigExt>::oneshot();
    log.append([entry(11)], IOFlushed::signal(sender)).await.unwrap();

    disk.crash();
    disk.syncs_allowed.add_permits(1000);
    drop(log);
    disk.crash();

    let mut log = on_disk(directory.path(), &disk, OWNER).await.unwrap();
    assert!(indexes(&mut log).await.starts_with(&(0..=10).collect::<Vec<_>>()));
}

#[tokio::test]
async fn a_failed_sync_is_fatal_and_never_tried_again() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let (reason_sender, mut reasons) = tokio::sync::mpsc::channel(4);
    let fatal: FatalHook = Arc::new(move |reason| reason_sender.try_send(reason.to_owned()).unwrap());
    let mut log = LogStore::open(OWNER, LogPorts { fatal, ..ports(directory.path(), on_memory(&disk)) }).await.unwrap();
    let before = disk.syncs();

    disk.fail();
    assert!(log.blocking_append([entry(1)]).await.is_err());
    assert!(reasons.recv().await.unwrap().contains("no space"));

    assert!(log.save_vote(&Vote::new(1, 1)).await.is_err());
    assert!(reasons.recv().await.is_none());
    assert_eq!(disk.syncs(), before);
}

#[tokio::test]
async fn store_with_a_lost_tail_fails_to_open_with_rejoin_instructions() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let mut log = on_disk(directory.path(), &disk, OWNER).await.unwrap();
    log.blocking_append((0..=10).map(entry)).await.unwrap();
    log.stop().await;

    disk.cut(10);
    let error = on_disk(directory.path(), &disk, OWNER).await.err().unwrap();
    assert!(
        matches!(error, LogError::HighWater(HighWaterError::LogTruncated { expected: 10, found: 9, .. })),
        "{error}"
    );

    let text = error.to_string();
    for advice in ["members remove 1", "token join", "empty the data directory", "server --join"] {
        assert!(text.contains(advice), "{text}");
    }
}

#[tokio::test]
async fn store_reopens_after_a_truncation_and_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let mut log = on_disk(directory.path(), &disk, OWNER).await.unwrap();
    log.blocking_append((0..=10).map(entry)).await.unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();

    log.truncate_after(Some(log_id(4))).await.unwrap();
    disk.crash();
    drop(log);

    let mut log = on_disk(directory.path(), &disk, OWNER).await.unwrap();
    assert_eq!(indexes(&mut log).await, [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn a_vote_is_durable_when_it_is_saved_and_carries_the_last_index() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let mut log = on_disk(directory.path(), &disk, OWNER).await.unwrap();
    log.blocking_append((0..=3).map(entry)).await.unwrap();
    let vote = Vote { leader_id: LeaderId { term: 9, node_id: 3 }, committed: true };
    log.save_vote(&vote).await.unwrap();

    disk.cut(3);
    let error = on_disk(directory.path(), &disk, OWNER).await.err().unwrap();
    assert!(
        matches!(error, LogError::HighWater(HighWaterError::LogTruncated { expected: 3, found: 2, .. })),
        "{error}"
    );
}

/// Runs the log's writer on the test's runtime. On a separate thread, it would not see the paused clock.
struct OnTestRuntime;

impl Workers for OnTestRuntime {
    fn run(&self, _name: &str, work: BoxFuture<'static, ()>) -> std::io::Result<()> {
        tokio::spawn(work);
        Ok(())
    }
}

/// Appends two entries, runs `steps`, and then loses the second entry in a crash. Returns whether a restart detects
/// the loss.
///
/// The steps must not save a vote or stop the log, because both write the high-water file regardless of its age.
async fn is_loss_detected_after(steps: impl AsyncFnOnce(&mut LogStore)) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let ports = LogPorts { workers: Arc::new(OnTestRuntime), ..ports(directory.path(), on_memory(&disk)) };
    let mut log = LogStore::open(OWNER, ports).await.unwrap();

    log.blocking_append([entry(0), entry(1)]).await.unwrap();
    steps(&mut log).await;
    // The paused clock advances only after the writer has finished its jobs.
    sleep(Duration::from_millis(1)).await;

    disk.cut(1);
    match on_disk(directory.path(), &disk, OWNER).await {
        Ok(_) => false,
        Err(LogError::HighWater(_)) => true,
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test(start_paused = true)]
async fn the_duration_of_a_hanging_write_is_reported_until_it_finishes() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let ports = LogPorts { workers: Arc::new(OnTestRuntime), ..ports(directory.path(), on_memory(&disk)) };
    let mut log = LogStore::open(OWNER, ports).await.unwrap();

    disk.syncs_allowed.forget_permits(usize::MAX);
    log.append([entry(0)], IOFlushed::noop()).await.unwrap();
    sleep(Duration::from_secs(30)).await;
    assert_eq!(log.pending_write_duration(), Duration::from_secs(30));

    disk.syncs_allowed.add_permits(1000);
    sleep(Duration::from_secs(30)).await;
    assert_eq!(log.pending_write_duration(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn the_high_water_file_is_at_most_a_second_old() {
    let early_tick = async |log: &mut LogStore| log.tick();
    let late_tick = async |log: &mut LogStore| {
        sleep(Duration::from_secs(1)).await;
        log.tick();
    };
    let late_append = async |log: &mut LogStore| {
        sleep(Duration::from_secs(1)).await;
        log.blocking_append([entry(2)]).await.unwrap();
    };

    assert!(!is_loss_detected_after(early_tick).await, "the file was written before it was due");
    assert!(is_loss_detected_after(late_tick).await, "an idle log did not write the file");
    assert!(is_loss_detected_after(late_append).await, "a busy log did not write the file");
}

#[tokio::test]
async fn open_rejects_a_wrong_store_id_a_wrong_node_id_and_missing_files() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let mut log = on_disk(directory.path(), &disk, OWNER).await.unwrap();
    log.blocking_append([entry(0)]).await.unwrap();
    log.stop().await;

    let refused =
        async |directory: &Path, disk: &MemoryDisk, owner: LogOwner| match on_disk(directory, disk, owner).await {
            Err(LogError::HighWater(error)) => error,
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("the store opened unexpectedly"),
        };

    let other_store = LogOwner { store: StoreId([6; 16]), ..OWNER };
    let other_node = LogOwner { node: NodeId(2), ..OWNER };
    assert!(matches!(refused(directory.path(), &disk, other_store).await, HighWaterError::StoreMismatch { .. }));
    assert!(matches!(refused(directory.path(), &disk, other_node).await, HighWaterError::NodeMismatch { .. }));
    assert!(matches!(refused(directory.path(), &MemoryDisk::default(), OWNER).await, HighWaterError::LogLost { .. }));

    let empty = tempfile::tempdir().unwrap();
    assert!(matches!(refused(empty.path(), &disk, OWNER).await, HighWaterError::FileLost { .. }));
    let known = LogOwner { may_create: false, ..OWNER };
    assert!(matches!(refused(empty.path(), &MemoryDisk::default(), known).await, HighWaterError::LogLost { .. }));
}

#[tokio::test]
async fn corrupt_high_water_file_is_reported_as_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    on_disk(directory.path(), &disk, OWNER).await.unwrap().stop().await;
    let path = directory.path().join("high-water");
    let good = std::fs::read(&path).unwrap();

    for offset in 0..good.len() {
        let mut bad = good.clone();
        bad[offset] ^= 4;
        std::fs::write(&path, &bad).unwrap();
        let error = on_disk(directory.path(), &disk, OWNER).await.err().unwrap();
        assert!(matches!(error, LogError::HighWater(HighWaterError::Damaged { .. })), "{error}");
    }
}

#[tokio::test]
async fn corrupt_or_truncated_database_never_loses_entries_silently() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(OWNER, ports(directory.path(), on_sled(directory.path()))).await.unwrap();
    log.blocking_append((0..=200).map(entry)).await.unwrap();
    log.stop().await;

    let path = directory.path().join("log").join("db");
    let good = std::fs::read(&path).unwrap();
    let used = good.iter().rposition(|byte| *byte != 0).unwrap();

    for step in 1..12 {
        let offset = used * step / 12;
        let mut flipped = good.clone();
        flipped[offset..offset + 64].fill(0x5a);
        for bad in [&good[..offset], &flipped] {
            std::fs::write(&path, bad).unwrap();
            let opened = LogStore::open(OWNER, ports(directory.path(), on_sled(directory.path()))).await;
            if let Ok(mut log) = opened {
                // The damage may have hit unused space. In that case, every entry must be present.
                assert_eq!(indexes(&mut log).await, (0..=200).collect::<Vec<_>>(), "damage at {offset}");
                log.stop().await;
            }
        }
    }
}

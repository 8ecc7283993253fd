//! Tests of the encrypted key store on a real directory, with a crash at each write of each migration.

use std::{
    fs,
    sync::atomic::{AtomicI32, Ordering},
};

use carrack_authority::{
    id::{KeyId, NodeId, StoreId},
    spiffe::Name,
};
use carrack_base::data_directory::{DirectoryState, LocalDirectory, NodeIdentity, StorageBackend};
use carrack_proto::stored::{self, Kind, Schema};
use tempfile::TempDir;
use zeroize::Zeroizing;

use super::*;

const SECRET: &[u8] = b"the private key";
const SLOTS: [KeySlot; 3] = [KeySlot::Server, KeySlot::Issuer(KeyId([7; 20])), KeySlot::Sealing];

/// A key store that fails one write, either before or after the write has taken effect.
struct FailingStore {
    inner: Arc<dyn KeyStore>,
    /// Each write has two failure points. The write fails at the point at which this counter is zero.
    countdown: AtomicI32,
}

impl FailingStore {
    fn change(&self, change: impl FnOnce() -> Result<(), KeyStoreError>) -> Result<(), KeyStoreError> {
        let point = || match self.countdown.fetch_sub(1, Ordering::Relaxed) {
            0 => Err(KeyStoreError::Io { what: "write", path: "key".into(), source: ErrorKind::Other.into() }),
            _ => Ok(()),
        };
        point().and_then(|()| change()).and_then(|()| point())
    }
}

impl KeyStore for FailingStore {
    fn read(&self, slot: KeySlot) -> Result<Option<Zeroizing<Vec<u8>>>, KeyStoreError> {
        self.inner.read(slot)
    }

    fn write(&self, slot: KeySlot, bytes: &[u8]) -> Result<(), KeyStoreError> {
        self.change(|| self.inner.write(slot, bytes))
    }

    fn rename(&self, from: KeySlot, to: KeySlot) -> Result<(), KeyStoreError> {
        self.change(|| self.inner.rename(from, to))
    }

    fn delete(&self, slot: KeySlot) -> Result<(), KeyStoreError> {
        self.change(|| self.inner.delete(slot))
    }

    fn list(&self) -> Result<Vec<KeySlot>, KeyStoreError> {
        self.inner.list()
    }
}

/// A data directory, and the wrapping keys `a` and `b`.
struct Host {
    directory: TempDir,
    data: Arc<DataDirectory>,
    files: Arc<FailingStore>,
}

impl Host {
    fn empty() -> Self {
        let directory = TempDir::new().unwrap();
        for name in ["a", "b"] {
            fs::write(directory.path().join(name), name.repeat(32)).unwrap();
        }

        let root = directory.path().join("data");
        let storage = Arc::new(LocalDirectory::open(&root).unwrap());
        let data = Arc::new(DataDirectory::new(&root, storage.clone()));
        let files = Arc::new(FailingStore { inner: storage.keys().unwrap(), countdown: (-1).into() });
        Self { directory, data, files }
    }

    /// Creates an existing server whose keys are encrypted with `key`.
    async fn with_keys(key: Option<&str>) -> Self {
        let host = Self::empty();
        SLOTS.iter().for_each(|slot| host.files.write(*slot, SECRET).unwrap());

        let identity = NodeIdentity {
            cluster: uuid::Uuid::nil(),
            datacenter: Name::parse("datacenter", "dc1").unwrap(),
            trust_domain: "example.org".parse().unwrap(),
            node: NodeId(1),
            name: Name::parse("server", "a").unwrap(),
            store: StoreId([1; 16]),
        };
        host.data.write_identity(&identity).unwrap();

        host.start(key, None).await.unwrap();
        host
    }

    async fn open(&self, key: Option<&str>, previous: Option<&str>) -> Result<OpenedKeys, KeyEncryptionError> {
        let locate = |name| format!("file:{}", self.directory.path().join(name).display()).parse().unwrap();
        let settings =
            KeyEncryptionSettings { wrapping_key: key.map(locate), previous_wrapping_key: previous.map(locate) };
        let opener = KeyStoreOpener::new(&settings, &(Arc::new(SystemEntropy) as _), &(Arc::new(NamedThreads) as _))?;
        opener.open(&self.data, &(self.files.clone() as _)).await
    }

    /// Opens and encrypts the keys, as a server does that has caught up.
    async fn start(&self, key: Option<&str>, previous: Option<&str>) -> Result<Arc<dyn KeyStore>, KeyEncryptionError> {
        let (store, encryption) = self.open(key, previous).await?;
        encryption.map(|encryption| encryption.store.encrypt()).transpose()?;
        Ok(store)
    }

    async fn expect_refusal(&self, key: Option<&str>, phrase: &str) {
        let contents = || self.files.list().unwrap().into_iter().map(|slot| (slot, self.files.read(slot).unwrap()));
        let before = Vec::from_iter(contents());

        let error = self.start(key, None).await.err().unwrap();
        assert!(!error.is_transient() && format_chain(&error).contains(phrase), "{}", format_chain(&error));
        assert!(contents().eq(before), "a refused start changed the key files");
    }
}

#[tokio::test]
async fn every_migration_survives_a_crash_at_any_write_and_can_then_be_finished_or_reversed() {
    let a = Some("a");
    let b = Some("b");
    for (from, to, failure_points) in [(None, a, 8), (a, b, 2), (a, None, 8)] {
        for (point, is_reversed) in (0..=failure_points).flat_map(|point| [(point, false), (point, true)]) {
            let host = Host::with_keys(from).await;
            host.files.countdown.store(point, Ordering::Relaxed);
            assert_eq!(host.start(to, from).await.is_ok(), point == failure_points, "{from:?} to {to:?} at {point}");
            host.files.countdown.store(-1, Ordering::Relaxed);

            let (key, previous) = if is_reversed { (from, to) } else { (to, from) };
            host.start(key, previous).await.unwrap();
            let store = host.start(key, None).await.unwrap();
            assert_eq!(store.list().unwrap(), SLOTS);
            assert!(SLOTS.iter().all(|slot| store.read(*slot).unwrap().unwrap().as_slice() == SECRET));
            let expected = if key.is_some() { &[KeySlot::Encrypted][..] } else { &SLOTS };
            assert_eq!(host.files.list().unwrap(), expected);
            assert_eq!(host.data.are_keys_encrypted().unwrap(), Some(key.is_some()));
        }
    }
}

#[tokio::test]
async fn a_running_server_finishes_a_failed_migration_before_it_changes_a_key() {
    for point in 0..8 {
        let host = Host::with_keys(None).await;
        let (store, encryption) = host.open(Some("a"), None).await.unwrap();
        let encryption = encryption.unwrap();
        store.rename(KeySlot::Server, KeySlot::ServerPending).unwrap();
        assert!(encryption.plaintext_problem().is_some() && host.files.read(KeySlot::Encrypted).unwrap().is_none());

        host.files.countdown.store(point, Ordering::Relaxed);
        encryption.store.encrypt().unwrap_err();
        store.write(KeySlot::Sealing, b"new").unwrap();
        store.rename(KeySlot::ServerPending, KeySlot::Server).unwrap();
        store.delete(SLOTS[1]).unwrap();

        let restarted = host.start(Some("a"), None).await.unwrap();
        assert_eq!(restarted.list().unwrap(), [KeySlot::Server, KeySlot::Sealing]);
        assert_eq!(restarted.read(KeySlot::Sealing).unwrap().unwrap().as_slice(), b"new");
    }
}

#[tokio::test]
async fn a_new_directory_stays_empty_until_its_first_key_which_is_encrypted() {
    let host = Host::empty();
    let (store, _) = host.open(Some("a"), None).await.unwrap();
    store.delete(KeySlot::FederationToken).unwrap();
    assert_eq!(host.data.contents().unwrap(), DirectoryState::Empty);

    store.write(KeySlot::Sealing, SECRET).unwrap();
    assert_eq!(host.files.list().unwrap(), [KeySlot::Encrypted]);
    let file = host.files.read(KeySlot::Encrypted).unwrap().unwrap();
    assert!(!file.windows(SECRET.len()).any(|window| window == SECRET));
}

#[tokio::test]
async fn a_wrong_key_a_modified_file_and_plaintext_are_refused_without_a_change() {
    let host = Host::with_keys(Some("a")).await;
    host.expect_refusal(Some("b"), "contains a different key").await;
    host.expect_refusal(Some("missing"), "cannot read the wrapping key").await;
    host.expect_refusal(None, "no wrapping key of the type `file`").await;

    for slot in [KeySlot::Sealing, KeySlot::IssuerPending] {
        host.files.write(slot, b"another key").unwrap();
        host.expect_refusal(Some("a"), &format!("keys/{slot} is a plaintext file")).await;
        host.files.delete(slot).unwrap();
    }

    let mut file = store::read_file(&*host.files).unwrap().unwrap();
    file.ciphertext[20] ^= 1;
    let modified = stored::encode(Kind::EncryptedKeys, Schema::newest(), &file).unwrap();
    for (bytes, phrase) in [(&modified[..], "fails authentication"), (&modified[..30], "truncated"), (SECRET, "magic")]
    {
        host.files.write(KeySlot::Encrypted, bytes).unwrap();
        host.expect_refusal(Some("a"), phrase).await;
    }

    host.files.delete(KeySlot::Encrypted).unwrap();
    SLOTS.iter().for_each(|slot| host.files.write(*slot, SECRET).unwrap());
    for key in [Some("a"), None] {
        host.expect_refusal(key, "keys.enc is missing").await;
    }
}

#[tokio::test]
async fn a_new_wrapping_key_gets_a_new_data_key() {
    let host = Host::with_keys(Some("a")).await;
    let old = host.open(Some("a"), None).await.unwrap().1.unwrap();
    host.start(Some("b"), Some("a")).await.unwrap();
    host.expect_refusal(Some("a"), "contains a different key").await;

    // A thief has an old copy of the file with its wrapping key, and a new copy without one.
    let mut file = store::read_file(&*host.files).unwrap().unwrap();
    file.data_key = old.store.data_key.wrapped.clone();
    assert!(old.store.data_key.decrypt(&file).is_err());
}

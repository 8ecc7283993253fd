//! Records every private key in a simulation run and its owner. The `private_keys_confined` invariant uses this
//! registry to search packets, files and log lines for leaked keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use carrack_authority::{id::KeyId, key::Signer};

pub use super::search::SecretEncoding;
use super::search::{SearchTarget, SecretIndex};

/// The maximum number of secrets in a run. The one-year scenario generates about 10,000 keys. At this limit, the search
/// index takes about 100 MB.
const SECRETS_MAX: usize = 100_000;

/// The owner of a secret, which determines where the secret is allowed to appear.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretOwner {
    /// The secret may appear only in this host's memory and key files.
    Host(Arc<str>),
    /// A key from the shared RSA pool. Any host may store it, but it must not appear in a packet or a log line.
    Pool,
    /// A token secret, which a client sends to servers and receives from them.
    Client,
}

impl SecretOwner {
    /// Returns whether `host` may store the secret.
    pub fn is_allowed_on(&self, host: &str) -> bool {
        match self {
            Self::Host(owner) => &**owner == host,
            Self::Pool => true,
            Self::Client => false,
        }
    }
}

impl fmt::Display for SecretOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => f.write_str(host),
            Self::Pool => f.write_str("the pool of RSA keys"),
            Self::Client => f.write_str("a client"),
        }
    }
}

/// A labeled secret to add to the registry.
pub struct Secret {
    what: &'static str,
    target: SearchTarget,
}

impl Secret {
    /// Creates a secret from its raw bytes and a label, such as `scalar` or `seed`.
    pub fn new(what: &'static str, bytes: &[u8]) -> Self {
        Self { what, target: SearchTarget { bytes: bytes.to_vec(), text: None } }
    }

    /// Adds the secret's text encoding, which is searched for in both upper and lower case.
    pub fn with_text(self, text: &str) -> Self {
        let target = SearchTarget { text: Some(text.to_owned()), ..self.target };
        Self { target, ..self }
    }
}

/// A secret in the registry, with its owner.
#[derive(Clone, PartialEq, Eq)]
pub struct RegisteredSecret {
    /// The secret's owner.
    pub owner: SecretOwner,
    /// The raw secret.
    pub bytes: Vec<u8>,
    /// A description of the secret, such as `scalar of ec-p256`.
    pub what: Arc<str>,
}

impl fmt::Debug for RegisteredSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegisteredSecret({} of {}, ...)", self.what, self.owner)
    }
}

/// An occurrence of a registered secret in the searched bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretOccurrence {
    /// The secret's owner.
    pub owner: SecretOwner,
    /// A description of the secret, such as `scalar of ec-p256`.
    pub what: Arc<str>,
    /// The encoding in which the secret was found.
    pub form: SecretEncoding,
    /// The byte offset of the match in the searched data.
    pub offset: usize,
}

impl fmt::Display for SecretOccurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} of {}, as {:?} at byte {}", self.what, self.owner, self.form, self.offset)
    }
}

/// The registry of all private keys in a simulation run, shared by the key factories and the invariants.
#[derive(Clone, Default)]
pub struct KeyRegistry(Arc<Mutex<RegistryState>>);

#[derive(Default)]
struct RegistryState {
    index: SecretIndex,
    labels: Vec<(SecretOwner, Arc<str>)>,
    known: BTreeSet<Vec<u8>>,
    signers: BTreeMap<KeyId, Arc<dyn Signer>>,
}

impl KeyRegistry {
    /// Registers the secret components of a key. A secret that is already registered, such as a pool key, keeps its
    /// owner.
    pub fn note(&self, owner: &SecretOwner, key: impl fmt::Display, secrets: impl IntoIterator<Item = Secret>) {
        let mut state = self.lock();
        for secret in secrets {
            if state.known.insert(secret.target.bytes.clone()) {
                assert!(state.labels.len() < SECRETS_MAX, "the run registered more than {SECRETS_MAX} secrets");
                state.labels.push((owner.clone(), format!("{} of {key}", secret.what).into()));
                state.index.insert(secret.target);
            }
        }
    }

    /// Keeps a signer, so that the simulated attacker can steal its key.
    pub fn keep_signer(&self, signer: Arc<dyn Signer>) {
        self.lock().signers.insert(signer.public_key().id, signer);
    }

    /// Returns a signer for a key that some host has used.
    pub fn signer(&self, key: &KeyId) -> Option<Arc<dyn Signer>> {
        self.lock().signers.get(key).cloned()
    }

    /// Returns the number of registered secrets.
    pub fn count(&self) -> usize {
        self.lock().index.len()
    }

    /// Returns all registered secrets.
    pub fn secrets(&self) -> Vec<RegisteredSecret> {
        let state = self.lock();
        let labels = state.labels.iter().enumerate();
        labels
            .map(|(secret, (owner, what))| RegisteredSecret {
                owner: owner.clone(),
                bytes: state.index.bytes(secret).to_vec(),
                what: what.clone(),
            })
            .collect()
    }

    /// Returns the registered secrets that occur in `haystack`. Each is reported once, and the number of results is
    /// limited. Packets, snapshots and log lines must have no matches.
    pub fn search(&self, haystack: &[u8]) -> Vec<SecretOccurrence> {
        let state = self.lock();
        let hits = state.index.search(haystack).into_iter();
        hits.map(|hit| {
            let (owner, what) = state.labels[hit.secret].clone();
            SecretOccurrence { owner, what, form: hit.form, offset: hit.offset }
        })
        .collect()
    }

    /// Returns whether `haystack` contains an indexed fragment of a secret, and therefore needs a full search.
    pub(super) fn has_anchor(&self, haystack: &[u8]) -> bool {
        self.lock().index.has_anchor(haystack)
    }

    /// Returns the secrets in `haystack` that `host` must not store. The files of `host` must have no matches.
    pub fn search_foreign(&self, haystack: &[u8], host: &str) -> Vec<SecretOccurrence> {
        let mut found = self.search(haystack);
        found.retain(|finding| !finding.owner.is_allowed_on(host));
        found
    }

    fn lock(&self) -> MutexGuard<'_, RegistryState> {
        // Ignore poisoning, so that the search for leaks still works after a simulated server panics.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for KeyRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyRegistry({} secrets, ...)", self.count())
    }
}

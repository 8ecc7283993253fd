//! Records every private key in a simulation run and its owner. The `keys_stay_home` invariant uses this registry to
//! search packets, files and log lines for leaked keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use carrack_authority::{id::KeyId, key::Signer};

pub use super::search::SecretEncoding;
use super::search::{SearchTarget, SecretIndex};

/// The most secrets of one run: the virtual year's fifteen servers and its leaves make some ten thousand keys, and 100
/// MB of index are affordable.
const SECRETS_MAX: usize = 100_000;

/// The owner of a secret, which determines where the secret is allowed to appear.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretOwner {
    /// With one host: in its memory, and in those of its files that are for keys.
    Host(Arc<str>),
    /// With every host that has drawn it from the pool of RSA keys; still in no packet and no log line.
    Pool,
    /// A token secret, which a client sends to servers and receives from them.
    Client,
}

impl SecretOwner {
    /// Whether the secret may be with `host`.
    pub fn admits(&self, host: &str) -> bool {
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
    searched: SearchTarget,
}

impl Secret {
    /// A secret number or seed, named by what it is.
    pub fn new(what: &'static str, bytes: &[u8]) -> Self {
        Self { what, searched: SearchTarget { bytes: bytes.to_vec(), text: None } }
    }

    /// Adds the secret's own text form, which is searched in upper and in lower case.
    pub fn with_text(self, text: &str) -> Self {
        let searched = SearchTarget { text: Some(text.to_owned()), ..self.searched };
        Self { searched, ..self }
    }
}

/// A secret in the registry, with its owner.
#[derive(Clone, PartialEq, Eq)]
pub struct RegisteredSecret {
    /// Whose it is.
    pub owner: SecretOwner,
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// What it is, such as `scalar of ec-p256`.
    pub what: Arc<str>,
}

impl fmt::Debug for RegisteredSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Needle({} of {}, ...)", self.what, self.owner)
    }
}

/// An occurrence of a registered secret in the searched bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretOccurrence {
    /// Whose it is.
    pub owner: SecretOwner,
    /// What it is, such as `scalar of ec-p256`.
    pub what: Arc<str>,
    /// How it is written there.
    pub form: SecretEncoding,
    /// Where, from the beginning of what was searched.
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
    /// Notes the secrets of a key of `owner`. What is known already, as a key of the pool may be, keeps its owner.
    pub fn note(&self, owner: &SecretOwner, key: impl fmt::Display, secrets: impl IntoIterator<Item = Secret>) {
        let mut notes = self.lock();
        for secret in secrets {
            if notes.known.insert(secret.searched.bytes.clone()) {
                assert!(notes.labels.len() < SECRETS_MAX, "one run made more than {SECRETS_MAX} secrets");
                notes.labels.push((owner.clone(), format!("{} of {key}", secret.what).into()));
                notes.index.insert(secret.searched);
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

    /// How many secrets there are.
    pub fn count(&self) -> usize {
        self.lock().index.len()
    }

    /// Every secret.
    pub fn needles(&self) -> Vec<RegisteredSecret> {
        let notes = self.lock();
        let labels = notes.labels.iter().enumerate();
        labels
            .map(|(secret, (owner, what))| RegisteredSecret {
                owner: owner.clone(),
                bytes: notes.index.bytes(secret).to_vec(),
                what: what.clone(),
            })
            .collect()
    }

    /// The secrets in `haystack`, each once, a bounded number: what a packet, a snapshot or a log line must not have.
    pub fn search(&self, haystack: &[u8]) -> Vec<SecretOccurrence> {
        let notes = self.lock();
        let hits = notes.index.search(haystack).into_iter();
        hits.map(|hit| {
            let (owner, what) = notes.labels[hit.secret].clone();
            SecretOccurrence { owner, what, form: hit.form, offset: hit.offset }
        })
        .collect()
    }

    /// Whether a secret may begin in `haystack`.
    pub(super) fn has_anchor(&self, haystack: &[u8]) -> bool {
        self.lock().index.has_anchor(haystack)
    }

    /// The secrets in `haystack` that may not be with `host`: what no file of `host` may have.
    pub fn search_strangers(&self, haystack: &[u8], host: &str) -> Vec<SecretOccurrence> {
        let mut found = self.search(haystack);
        found.retain(|finding| !finding.owner.admits(host));
        found
    }

    fn lock(&self) -> MutexGuard<'_, RegistryState> {
        // A server that panics in the simulation must not blind the search for what it has let out.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for KeyRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyRegistry({} secrets, ...)", self.count())
    }
}

//! Revoked leaves (by serial number) and issuers (by key ID). `authorize` rejects them as soon as they are recorded,
//! and until the certificate expires. Revocations apply in every datacenter.
//!
//! The submodules have the other records that `state/revocation` stores.

pub mod compromise;
pub mod crl;
pub mod exposure;
pub mod tombstone;

use std::{ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::{
    id::{KeyId, Revision, Serial},
    time::Timestamp,
};

/// Maximum number of leaves that are revoked at a time. A compromised issuer should be revoked as a whole, not leaf by
/// leaf.
pub const REVOCATIONS_MAX: usize = 100_000;
/// A request that revokes many leaves stops when the table has this many. The rest is the reserve.
pub const BULK_REVOCATIONS_MAX: usize = 80_000;
/// Forwarded and ACME revocations stop when the table has this many. The rest is for operators.
pub const DELEGATED_REVOCATIONS_MAX: usize = 90_000;
/// A request that revokes at most this many leaves of a datacenter may use the reserve.
pub const SMALL_REVOCATION_MAX: usize = 100;
/// Maximum number of leaves that one command revokes. The batch fits in a request between datacenters.
pub const REVOCATIONS_PER_BATCH_MAX: usize = 512;
/// Maximum number of issuers that are revoked at a time. A compromised server has only a few issuers, and a root should
/// be replaced instead of revoking all its issuers.
pub const REVOKED_ISSUERS_MAX: usize = 256;
/// Maximum number of unexpired issuers that are withdrawn.
pub const WITHDRAWN_ISSUERS_MAX: usize = 256;
pub const REASON_BYTES_MAX: usize = 256;

/// A fixed-size key for a revocation, used in change histories and replication cursors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RevocationKey(pub Uuid);

impl RevocationKey {
    /// Computes the key for a serial number: the first 128 bits of the SHA-256 of a domain separation tag and the
    /// serial number.
    pub fn new(serial: &Serial) -> Self {
        let digest: [u8; 32] =
            Sha256::new().chain_update(b"carrack revocation v1\0").chain_update(serial.0).finalize().into();

        let mut half = [0; 16];
        half.copy_from_slice(&digest[..16]);
        Self(Uuid::from_bytes(half))
    }
}

/// A revoked leaf.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    pub serial: Serial,
    /// The leaf's expiry time, after which the revocation is deleted.
    pub until: Timestamp,
    /// A human-readable reason.
    pub reason: String,
    /// The time at which the leaf was revoked. Set by the state machine.
    pub revoked_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}

impl Revocation {
    /// Creates a revocation to propose. The state machine sets its time and revisions.
    pub fn new(serial: Serial, until: Timestamp, reason: &str) -> Self {
        Self {
            serial,
            until,
            reason: reason.to_owned(),
            revoked_at: Timestamp::EPOCH,
            created: Revision::default(),
            modified: Revision::default(),
        }
    }

    pub fn key(&self) -> RevocationKey {
        RevocationKey::new(&self.serial)
    }
}

/// A revoked issuer. Its leaves are rejected wherever the full certificate is available for checking.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedIssuer {
    /// The issuer's subject key identifier, which is the authority key identifier in its leaves.
    pub issuer: KeyId,
    /// The root that signed the issuer.
    pub root: KeyId,
    /// The issuer's expiry time, after which the revocation is deleted.
    pub until: Timestamp,
    /// A human-readable reason.
    pub reason: String,
    /// The time at which the issuer was revoked. Set by the state machine.
    pub revoked_at: Timestamp,
}

/// The revoked issuers. Cloning is cheap: the map is persistent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevokedIssuers(pub(crate) OrdMap<KeyId, Arc<RevokedIssuer>>);

impl RevokedIssuers {
    pub(crate) fn put(&mut self, revoked: Arc<RevokedIssuer>) -> Option<Arc<RevokedIssuer>> {
        self.0.insert(revoked.issuer, revoked)
    }

    /// Removes the revocations that match a predicate. Returns whether any were removed.
    pub(crate) fn remove_where(&mut self, predicate: impl Fn(&RevokedIssuer) -> bool) -> bool {
        let removed: Vec<KeyId> =
            self.0.values().filter(|revoked| predicate(revoked)).map(|revoked| revoked.issuer).collect();
        for issuer in &removed {
            self.0.remove(issuer);
        }
        !removed.is_empty()
    }

    pub fn find(&self, issuer: &KeyId) -> Option<&Arc<RevokedIssuer>> {
        self.0.get(issuer)
    }

    /// Returns all revoked issuers, ordered by key ID.
    pub fn all(&self) -> impl Iterator<Item = &Arc<RevokedIssuer>> {
        self.0.values()
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }
}

impl FromIterator<RevokedIssuer> for RevokedIssuers {
    fn from_iter<T: IntoIterator<Item = RevokedIssuer>>(issuers: T) -> Self {
        Self(issuers.into_iter().map(|revoked| (revoked.issuer, Arc::new(revoked))).collect())
    }
}

/// The revoked leaves. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    by_key: OrdMap<RevocationKey, Arc<Revocation>>,
    pub(crate) by_serial: OrdMap<Serial, Arc<Revocation>>,
    by_expiry: OrdSet<(Timestamp, RevocationKey)>,
}

impl Revocations {
    pub(crate) fn put(&mut self, revocation: Arc<Revocation>) {
        let key = revocation.key();
        self.delete(key);

        self.by_expiry.insert((revocation.until, key));
        self.by_serial.insert(revocation.serial, revocation.clone());
        self.by_key.insert(key, revocation);
    }

    pub(crate) fn delete(&mut self, key: RevocationKey) -> Option<Arc<Revocation>> {
        let removed = self.by_key.remove(&key)?;
        self.by_serial.remove(&removed.serial);
        self.by_expiry.remove(&(removed.until, key));
        Some(removed)
    }

    /// Removes the revocations that expired before `now`, and returns their serial numbers.
    pub(crate) fn expire(&mut self, now: Timestamp) -> Vec<Serial> {
        let mut expired = Vec::new();
        while let Some((_, key)) = self.by_expiry.get_min().copied().filter(|(until, _)| *until < now) {
            expired.extend(self.delete(key).map(|removed| removed.serial));
        }
        expired
    }

    pub fn find_by_serial(&self, serial: &Serial) -> Option<&Arc<Revocation>> {
        self.by_serial.get(serial)
    }

    pub fn find_by_key(&self, key: RevocationKey) -> Option<&Arc<Revocation>> {
        self.by_key.get(&key)
    }

    /// Returns all revocations, ordered by key.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Revocation>> {
        self.by_key.values()
    }

    /// Returns the revocations whose keys sort after `key`, in order.
    pub fn after(&self, key: Option<RevocationKey>) -> impl Iterator<Item = &Arc<Revocation>> {
        let start = key.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_key.range((start, Bound::Unbounded)).map(|(_, revocation)| revocation)
    }

    pub fn count(&self) -> usize {
        self.by_key.len()
    }
}

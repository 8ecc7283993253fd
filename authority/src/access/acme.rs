//! The replicated records of the ACME server (RFC 8555): credentials, accounts, orders and revocations. They are local
//! to one datacenter.

mod store;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

pub use self::store::Acme;
pub(crate) use self::store::{Owner, Resource};
use crate::{
    access::acl::{AccessorId, Token},
    id::{Digest, Revision, Serial},
    issuance::{Grant, Issuance},
    key::{Der, KeyKind},
    revocation::REVOCATIONS_MAX,
    roots::root::SealedKey,
    spiffe::{Identity, Name, SpiffeId, SpiffePath, service_name},
    time::Timestamp,
    x509::{dns_name::DnsName, leaf_name::LeafName},
};

pub const CREDENTIALS_MAX: usize = 10_000;
pub const ACCOUNTS_PER_CREDENTIAL_MAX: usize = 10_000;
pub const ACCOUNTS_MAX: usize = 100_000;
/// Above this number, a new order replaces the account's oldest one.
pub const ORDERS_PER_ACCOUNT_MAX: usize = 100;
pub const ORDER_BYTES_PER_CREDENTIAL_MAX: usize = 32 << 20;
pub const ORDER_BYTES_MAX: usize = 256 << 20;
pub const ORDER_TTL: Duration = Duration::from_secs(3600);
pub const REVOCATIONS_PER_CREDENTIAL_MAX: usize = 1000;
/// The rest of the revocation table stays available to operators.
pub const ACME_REVOCATIONS_MAX: usize = REVOCATIONS_MAX / 4;
/// How long a compromised key is refused after its certificate has expired.
pub const COMPROMISED_KEY_TTL: Duration = Duration::from_secs(366 * 86_400);
/// The JWK of an RSA-8192 key has 1,400 bytes.
pub const JWK_BYTES_MAX: usize = 1536;
pub const CONTACTS_MAX: usize = 4;
pub const CONTACT_BYTES_MAX: usize = 128;
pub const REPLACES_BYTES_MAX: usize = 128;
/// The revocation reason after which the key is refused.
pub const KEY_COMPROMISE: &str = "keyCompromise";
/// The start of the slot of every ACME leaf.
const SLOT_PREFIX: &str = "acme:";
/// The start of the slot of a leaf from a client's dry run.
const DRY_RUN_SLOT_PREFIX: &str = "acme:00000000";
/// The length of an ACME slot: the prefix and 24 hexadecimal digits.
const SLOT_BYTES: usize = SLOT_PREFIX.len() + 24;
/// The external account binding of an RSA-8192 key has about 2,200 bytes.
pub const BINDING_BYTES_MAX: usize = 3072;

/// An estimate of an order's fixed fields and index entries.
const ORDER_OVERHEAD_BYTES: usize = 320;

/// The secret from which the MAC keys of all credentials are derived. It is sealed to the same recipients as a root key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeKey {
    pub sealed: SealedKey,
    pub modified: Revision,
}

/// An external account binding (EAB) credential. It belongs to a local token, and is deleted with that token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeCredential {
    /// The token's accessor ID, which is also the EAB key ID.
    pub id: AccessorId,
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// The random input of the MAC key's derivation. A removed server cannot derive the keys of later credentials.
    pub salt: [u8; 32],
    /// Whether a server that was reported as compromised could derive the MAC key.
    pub is_exposed: bool,
}

/// An account's public key in the canonical JWK form of RFC 7638.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountKey(pub String);

impl AccountKey {
    pub fn thumbprint(&self) -> Digest {
        Digest(Sha256::digest(&self.0).into())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    pub id: Uuid,
    pub credential: AccessorId,
    pub key: AccountKey,
    pub contacts: Vec<String>,
    pub is_deactivated: bool,
    /// When the account's last order and last leaf expire. It can be evicted afterwards. Set by the state machine.
    pub busy_until: Timestamp,
}

/// An order. Its authorizations are not stored, because they follow from the service's DNS names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeOrder {
    pub id: Uuid,
    pub account: Uuid,
    /// The plain DNS names. [`Acme::names_of`] adds the other identifiers.
    pub names: BTreeSet<DnsName>,
    /// The requested expiry of the leaf.
    pub not_after: Option<Timestamp>,
    /// The client's `replaces` field (RFC 9773 section 5), which is only echoed.
    pub replaces: Option<String>,
    /// Set by the state machine.
    pub expires_at: Timestamp,
    /// The leaf of a finalized order.
    pub leaf: Option<(Serial, Der)>,
}

impl AcmeOrder {
    /// Returns the slot of the order's leaf at feature level 4, which depends only on the account and the DNS names.
    pub fn slot(&self) -> String {
        self.derive_slot(SLOT_PREFIX, self.names.iter().map(DnsName::as_str))
    }

    /// Returns the slot of the order's leaf. A server can deploy one certificate for each key algorithm, and a client
    /// discards the certificate of a dry run, so none of those may supersede another.
    pub fn slot_for(&self, names: &BTreeSet<LeafName>, key: KeyKind, is_dry_run: bool) -> String {
        let prefix = if is_dry_run { DRY_RUN_SLOT_PREFIX } else { SLOT_PREFIX };
        // No name is empty, so the algorithm cannot be confused with one.
        self.derive_slot(prefix, names.iter().map(LeafName::as_str).chain(["", key.consul_type()]))
    }

    fn derive_slot<'a>(&self, prefix: &str, parts: impl Iterator<Item = &'a str>) -> String {
        let hash = Sha256::new().chain_update(self.account.as_bytes());
        let hash = parts.fold(hash, |hash, part| hash.chain_update(part).chain_update([0]));

        let mut slot = format!("{prefix}{}", Digest(hash.finalize().into()));
        slot.truncate(SLOT_BYTES);
        slot
    }

    pub(crate) fn bytes(&self) -> usize {
        let names: usize = self.names.iter().map(|name| name.as_str().len()).sum();
        let leaf = self.leaf.as_ref().map_or(0, |(_, certificate)| certificate.as_bytes().len());
        ORDER_OVERHEAD_BYTES + names + leaf + self.replaces.as_ref().map_or(0, String::len)
    }
}

/// Returns whether a slot has the form that ACME generates. `leaf get` on a host named `acme` uses the same prefix.
pub fn is_acme_slot(slot: &str) -> bool {
    let is_hex = |digits: &str| digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    slot.len() == SLOT_BYTES && slot.strip_prefix(SLOT_PREFIX).is_some_and(is_hex)
}

pub fn is_dry_run_slot(slot: &str) -> bool {
    slot.starts_with(DRY_RUN_SLOT_PREFIX)
}

/// The fields that a released record has no room for. An extension has its record's ID, and is deleted with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcmeExtension {
    /// A credential whose certificates always have the service's common name.
    CommonName,
    /// The external account binding with which an account was registered, as JSON.
    Binding(String),
    Order(OrderExtension),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderExtension {
    /// The order's wildcards, IP addresses and common name.
    pub names: BTreeSet<LeafName>,
    /// The names whose authorizations the client has deactivated.
    pub deactivated: BTreeSet<LeafName>,
}

impl OrderExtension {
    pub(crate) fn bytes(&self) -> usize {
        self.names.iter().chain(&self.deactivated).map(|name| name.as_str().len()).sum()
    }
}

/// A revocation that counts toward a credential's quota, and that may ban the leaf's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeRevocation {
    pub serial: Serial,
    pub credential: AccessorId,
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// SHA-256 of the SubjectPublicKeyInfo, if the reason was [`KEY_COMPROMISE`].
    pub compromised_key: Option<Digest>,
    pub until: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCredential {
    pub token: Token,
    pub credential: AcmeCredential,
    /// A new [`AcmeKey`], which is ignored if the datacenter already has one.
    pub key: Option<SealedKey>,
}

/// A signed leaf for an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finalization {
    pub order: Uuid,
    pub issuance: Issuance,
    pub names: BTreeSet<LeafName>,
    pub certificate: Der,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcmeCommand {
    /// Creates a credential together with its token.
    CreateCredential(Box<NewCredential>),
    /// Replaces the sealed key whose revision is `expected`, after the servers have changed.
    ResealKey {
        expected: Revision,
        sealed: SealedKey,
    },
    CreateAccount(Box<AcmeAccount>),
    /// Replaces an account's key, contacts and status, if `signed_by` is the thumbprint of its current key.
    UpdateAccount {
        account: Box<AcmeAccount>,
        signed_by: Digest,
    },
    CreateOrder(Box<AcmeOrder>),
    /// Appends a leaf to the issuance log and stores it in its order, atomically.
    Finalize(Box<Finalization>),
    /// Revokes a leaf that was issued through ACME. For a compromised key, it also revokes that service's other ACME
    /// leaves with the key.
    Revoke {
        serial: Serial,
        reason: String,
    },
    /// Extends the credential, account or order with this ID. An order's lists are added to its earlier ones.
    Extend(Uuid, AcmeExtension),
}

/// A snapshot record. Each follows the record that it refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcmeRecord {
    Key(Arc<AcmeKey>),
    Credential(Arc<AcmeCredential>),
    Account(Arc<AcmeAccount>),
    Order(Arc<AcmeOrder>),
    Revocation(Arc<AcmeRevocation>),
    /// An exposed credential that was deleted, and the time when its last leaf expires.
    DeletedCredential(Timestamp, Arc<AcmeCredential>),
    Extension(Uuid, Arc<AcmeExtension>),
}

impl Issuance {
    /// Returns the credential and the service of a leaf that was issued through ACME. The credential may be deleted.
    pub fn acme_owner(&self) -> Option<(AccessorId, &Name)> {
        self.token_and_service().filter(|_| is_acme_slot(&self.holder.slot))
    }

    /// Like [`Self::acme_owner`], but checks only the slot's prefix. The state machine needs it to replay old entries.
    pub(crate) fn acme_owner_by_prefix(&self) -> Option<(AccessorId, &Name)> {
        self.token_and_service().filter(|_| self.holder.slot.starts_with(SLOT_PREFIX))
    }

    fn token_and_service(&self) -> Option<(AccessorId, &Name)> {
        match (&*self.grant, &*self.identity) {
            (
                Grant::Token(credential),
                Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }),
            ) => Some((*credential, service)),
            _ => None,
        }
    }
}

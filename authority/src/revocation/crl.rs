//! The replicated CRLs of all roots and issuers, and the verifiers that subscribe to them. A verifier that checks CRLs
//! rejects every certificate whose signer has none, so a signer's CRL is delivered before its first certificate.
//! docs/internals/crls.md describes the protocol.

pub mod subscriber;
pub mod sync;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use self::subscriber::{Subscriber, SubscriberId, SubscriberList, Subscribers};
use crate::{
    id::{KeyId, Revision, Serial},
    key::Der,
    roots::{party::ProgramToken, root::NewRoot},
    spiffe::Name,
    time::Timestamp,
    x509::{
        CertificateFacts,
        crl::{CrlContents, CrlError},
    },
};

/// Maximum number of CRLs in a federation. The versions of all of them fit in one request between datacenters.
pub const CRLS_MAX: usize = 4096;
/// Maximum number of serial numbers in [`CrlReport::withdrawn_serials`].
pub const WITHDRAWN_SERIALS_MAX: usize = 4000;
/// How long a subscriber may take to load a change before it counts as late. Reload hooks run at most every 10 s.
pub const LATE_AFTER: Duration = Duration::from_secs(30);

/// Orders the CRLs of one signer. The time decides only if a restored signer has reused a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CrlVersion {
    pub number: u64,
    /// `thisUpdate` for an issuer. It is zero for a root, whose CRLs with the same number have the same entries.
    pub this_update: Timestamp,
}

/// A CRL in the form that subscribers receive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crl {
    /// The issuer or root that signed the CRL.
    pub signer: KeyId,
    /// The signer's root, or the signer itself if it is a root.
    pub root: KeyId,
    pub number: u64,
    pub this_update: Timestamp,
    /// The expiry of the signer.
    pub not_after: Timestamp,
    pub der: Der,
}

impl Crl {
    pub fn version(&self) -> CrlVersion {
        let this_update = if self.signer == self.root { Timestamp::EPOCH } else { self.this_update };
        CrlVersion { number: self.number, this_update }
    }
}

/// A CRL with the certificate that links it to a root, so that any datacenter can verify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrlRecord {
    pub crl: Crl,
    /// The issuer's certificate, or `None` for the CRL of a root.
    pub issuer: Option<Der>,
    /// Each listed serial number, with the revision since which it is listed. The state machine sets all revisions.
    pub serials: BTreeMap<Serial, Revision>,
    pub created: Revision,
    pub modified: Revision,
}

impl CrlRecord {
    /// Verifies that the CRL was signed by `root`, or by an `issuer` that `root` has signed.
    pub fn verify(root: &NewRoot, issuer: Option<Der>, der: Der) -> Result<Self, CrlError> {
        let mut ca = CertificateFacts::read(root.certificate.as_bytes())?;
        let mut signer = root.id;
        if let Some(issuer) = &issuer {
            let root_key = ca.public_key;
            ca = CertificateFacts::read_signed_by(issuer.as_bytes(), &root_key)?;

            // A cross-signed certificate must not bring back the CRL of a root that has left the trust bundle.
            if !ca.is_ca || ca.path_length != Some(0) || ca.public_key == root_key {
                return Err(CrlError::Unexpected("signer"));
            }
            signer = ca.public_key.id;
        }

        let CrlContents { number, this_update, entries } = CrlContents::read_signed_by(der.as_bytes(), &ca)?;
        let crl = Crl { signer, root: root.id, number, this_update, not_after: ca.not_after, der };
        let serials = entries.into_keys().map(|serial| (serial, Revision::default())).collect();
        Ok(Self { crl, issuer, serials, created: Revision::default(), modified: Revision::default() })
    }
}

/// The signers whose CRLs are published. Verifiers reject the certificates of every other signer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedSigners {
    pub roots: BTreeSet<KeyId>,
    pub revoked_issuers: BTreeSet<KeyId>,
    /// Signers that expired before this time are excluded.
    pub expiry_cutoff: Timestamp,
}

impl TrustedSigners {
    pub fn includes(&self, crl: &Crl) -> bool {
        self.roots.contains(&crl.root)
            && !self.revoked_issuers.contains(&crl.signer)
            && crl.not_after >= self.expiry_cutoff
    }
}

/// The facts about one datacenter's issuers and subscribers that the other datacenters need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrlReport {
    /// The revision since which the datacenter has subscribers, or `None` if it has none.
    pub subscribed_since: Option<Revision>,
    /// The `subscribed_since` of each other datacenter for whose subscribers new issuers wait.
    pub confirmed: BTreeMap<Name, Revision>,
    /// The datacenter's issuers that may sign, or that have unexpired leaves, each with its root.
    pub issuers: BTreeMap<KeyId, KeyId>,
    /// Whether certificates from a Consul cluster that the datacenter has imported may be in use.
    pub has_consul_certificates: bool,
    /// The signers whose CRL every awaited subscriber of the datacenter has loaded. Empty without subscribers.
    pub delivered: BTreeSet<KeyId>,
    /// The prepared roots under which every reachable server has an issuer that may sign.
    pub ready_roots: BTreeSet<KeyId>,
    /// The subscribers that have not loaded a change within [`LATE_AFTER`].
    pub late: SubscriberList,
    /// The newest revoked leaves that need no CRL entry, because the CRL of their issuer is withdrawn. Other
    /// datacenters do not know the issuer of a leaf. Empty unless some datacenter has subscribers.
    pub withdrawn_serials: BTreeSet<Serial>,
}

/// A [`CrlReport`] with its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatacenterCrlReport {
    pub datacenter: Name,
    /// The revision of that datacenter's state from which the report was derived.
    pub revision: Revision,
    pub report: CrlReport,
}

/// The progress of the delivery of CRLs in one datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrlDelivery {
    /// The revision since which the datacenter has subscribers.
    pub subscribed_since: Option<Revision>,
    /// Whether the subscribers may enforce the CRLs, because the set was complete and every datacenter knew of them.
    pub is_started: bool,
    /// The issuers that may not sign until the subscribers have their CRLs, each with the start of its wait.
    pub pending_issuers: BTreeMap<KeyId, Timestamp>,
    /// The last revision of the set of CRLs in each second of the past [`LATE_AFTER`], and one earlier revision.
    pub changes: BTreeMap<Timestamp, Revision>,
}

/// A change to the CRLs or to their delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CrlCommand {
    /// Stores a CRL that the proposer has verified, unless a later version is stored.
    Publish(Arc<CrlRecord>),
    Report(Arc<DatacenterCrlReport>),
    /// Adds a subscriber, or records its progress.
    Subscribe(Subscriber),
    Unsubscribe(SubscriberId),
    /// Lets pending issuers sign.
    ReleaseIssuers(BTreeSet<KeyId>),
    /// Like [`Self::Subscribe`], for a verifier without an agent.
    SubscribeWithToken(Subscriber, ProgramToken),
}

/// The snapshot records of [`Crls`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CrlStateRecord {
    Crl(Arc<CrlRecord>),
    /// A report, and the time at which this datacenter recorded it.
    Report(Arc<DatacenterCrlReport>, Timestamp),
    Subscriber(Subscriber),
    Delivery(Arc<CrlDelivery>),
    /// Follows the subscriber's own record.
    SubscriberToken(SubscriberId, ProgramToken),
}

/// The tables of CRLs, reports and subscribers. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct Crls {
    pub(crate) by_signer: OrdMap<KeyId, Arc<CrlRecord>>,
    /// The latest report of each datacenter, including this one.
    pub(crate) reports: OrdMap<Name, (Arc<DatacenterCrlReport>, Timestamp)>,
    pub(crate) subscribers: Subscribers,
    pub(crate) delivery: Arc<CrlDelivery>,
}

impl Crls {
    pub fn find(&self, signer: &KeyId) -> Option<&Arc<CrlRecord>> {
        self.by_signer.get(signer)
    }

    /// Returns all CRLs, ordered by signer.
    pub fn all(&self) -> impl Iterator<Item = &CrlRecord> {
        self.by_signer.values().map(|record| &**record)
    }

    /// Returns the CRLs that were stored after `revision`, ordered by signer.
    pub fn modified_after(&self, revision: Revision) -> impl Iterator<Item = &Crl> {
        self.by_signer.values().filter(move |record| record.modified > revision).map(|record| &record.crl)
    }

    /// Returns the revision since which a CRL lists `serial`.
    pub fn listed_since(&self, serial: &Serial) -> Option<Revision> {
        self.by_signer.values().filter_map(|record| record.serials.get(serial).copied()).max()
    }

    pub fn report_of(&self, datacenter: &Name) -> Option<&CrlReport> {
        self.reports.get(datacenter).map(|(recorded, _)| &recorded.report)
    }

    /// Returns the subscribers of this datacenter.
    pub const fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    /// See [`CrlDelivery::is_started`].
    pub fn is_started(&self) -> bool {
        self.delivery.is_started
    }

    /// Returns whether an issuer waits for the subscribers to load its CRL.
    pub fn is_pending(&self, issuer: &KeyId) -> bool {
        self.delivery.pending_issuers.contains_key(issuer)
    }

    /// Returns the subscribers that have not loaded a change within [`LATE_AFTER`].
    pub fn late_subscribers(&self, now: Timestamp) -> SubscriberList {
        let cutoff = now.minus(LATE_AFTER);
        let due = self.delivery.changes.range(..=cutoff).next_back().map(|(_, revision)| *revision);
        self.subscribers
            .behind(due.unwrap_or_default())
            .filter(|subscriber| subscriber.subscribed_at <= cutoff)
            .collect()
    }

    pub(crate) fn to_records(&self) -> impl Iterator<Item = CrlStateRecord> + '_ {
        let crls = self.by_signer.values().cloned().map(CrlStateRecord::Crl);
        let reports = self.reports.values().map(|(report, at)| CrlStateRecord::Report(report.clone(), *at));
        let subscribers = self.subscribers.after(None).cloned().map(CrlStateRecord::Subscriber);
        let tokens =
            self.subscribers.tokens.iter().map(|(id, token)| CrlStateRecord::SubscriberToken(id.clone(), *token));
        let delivery = Some(self.delivery.clone()).filter(|delivery| **delivery != CrlDelivery::default());

        crls.chain(reports).chain(subscribers).chain(tokens).chain(delivery.map(CrlStateRecord::Delivery))
    }

    /// Inserts a snapshot record, and returns whether it replaces an earlier one or refers to a missing one.
    pub(crate) fn restore(&mut self, record: CrlStateRecord) -> bool {
        match record {
            CrlStateRecord::Crl(record) => self.by_signer.insert(record.crl.signer, record).is_some(),
            CrlStateRecord::Report(report, at) => {
                self.reports.insert(report.datacenter.clone(), (report, at)).is_some()
            }
            CrlStateRecord::Subscriber(subscriber) => self.subscribers.put(subscriber, None).is_some(),
            CrlStateRecord::SubscriberToken(id, token) => {
                let subscriber = self.subscribers.find(&id).filter(|_| !self.subscribers.tokens.contains_key(&id));
                subscriber.cloned().and_then(|subscriber| self.subscribers.put(subscriber, Some(token))).is_none()
            }
            CrlStateRecord::Delivery(delivery) => std::mem::replace(&mut self.delivery, delivery) != Arc::default(),
        }
    }
}

/// A reason why a verifier that enforces this datacenter's CRLs could reject a valid certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrlGap {
    /// The datacenter has no root, or does not know the other datacenters yet.
    NotInitialized,
    Root(KeyId),
    /// The root's provider does not backdate CRLs, so a verifier with a slow clock would reject this one.
    RootNotValidYet {
        root: KeyId,
        until: Timestamp,
    },
    Issuer {
        issuer: KeyId,
        datacenter: Name,
    },
    /// Certificates from Consul's intermediate CAs may be in use.
    Consul,
    NoReport(Name),
    /// This other datacenter could still use a new issuer without waiting for the local subscribers.
    Unconfirmed(Name),
}

impl fmt::Display for CrlGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotInitialized => f.write_str("this datacenter is not initialized yet"),
            Self::Root(root) => write!(
                f,
                "root {root} has no CRL; the primary's leader logs the reason. A root cannot sign one if it is in AWS \
                 Private CA, if it lacks the key usage cRLSign, if its key is lost, or if the Vault policy omits \
                 sign-revocation-list"
            ),
            Self::RootNotValidYet { root, until } => write!(
                f,
                "the CA provider does not backdate the CRL of root {root}, so carrack allows for clock skew until {until}"
            ),
            Self::Issuer { issuer, datacenter } => write!(
                f,
                "issuer {issuer} of datacenter {datacenter} has no CRL here; its server is unreachable or no longer has \
                 the key. Start that server, wait until the issuer's certificates expire, or run `carrack ca withdraw \
                 --issuer {issuer}`"
            ),
            Self::Consul => f.write_str(
                "certificates that Consul issued may be in use, and have no CRL; run `carrack import finish` and wait \
                 until they expire",
            ),
            Self::NoReport(name) => write!(f, "datacenter {name} has not reported its CRLs; it must be reachable"),
            Self::Unconfirmed(name) => write!(
                f,
                "datacenter {name} has not confirmed that its new issuers wait for this datacenter's subscribers; see \
                 `carrack federation list`"
            ),
        }
    }
}

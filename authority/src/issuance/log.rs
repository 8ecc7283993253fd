//! Stores the head of the hash chain and the records of unexpired leaves, indexed by sequence number, serial number,
//! identity, grant, issuer and holder.

mod release;

use std::{collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, OrdSet};

use super::{
    chain::{ChainLink, EMPTY_HEAD, fingerprint},
    index::{Fingerprints, PageIndex},
    pages::{Pages, page_of},
    record::{Grant, Holder, HolderId, Issuance, IssuanceRecord, RELEASED, ServedPod},
};
use crate::{
    acl::namespace::NamespaceCounts,
    id::{Digest, KeyId, Serial},
    mesh::MeshKind,
    spiffe::{Identity, Name},
    time::Timestamp,
    x509::leaf_name::LeafName,
};

/// The number of expired records after which one log entry stops removing more. It exceeds what one entry can add, so
/// expired records never pile up. It is also small enough that a mass expiry cannot stall the Raft log.
const EXPIRED_PER_ENTRY: usize = 4096;

/// Counts of the remaining leaves of one issuer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IssuerCounts {
    /// The number of unexpired leaves. Pruning a root waits for them to expire.
    pub unexpired: u64,
    /// The number of leaves that no newer leaf has superseded. Draining waits for them to be replaced.
    pub current: u64,
    /// The number of current leaves that are revoked, and so are no longer considered in use.
    pub revoked: u64,
    /// The number of unexpired leaves that are revoked, including superseded ones.
    pub unexpired_revoked: u64,
    /// The latest expiry time among the issuer's recorded leaves.
    pub last_not_after: Timestamp,
}

/// An inconsistency in an issuance record restored from a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadIssuance {
    /// The record's sequence number exceeds the length of the issuance log.
    #[error("issuance record {sequence} is beyond the end of the issuance log, which has length {length}")]
    PastEnd { sequence: u64, length: u64 },
    /// The record's sequence number is not greater than that of the previous record.
    #[error("issuance record {sequence} is out of order: it comes after record {former}")]
    OutOfOrder {
        sequence: u64,
        /// The sequence number of the previous record.
        former: u64,
    },
    /// Two records have the same serial number.
    #[error("issuance records {former} and {sequence} have the same serial number {serial}")]
    DuplicateSerial {
        serial: Serial,
        sequence: u64,
        /// The sequence number of the earlier record.
        former: u64,
    },
    /// The record's hash does not match its content and the previous hash.
    #[error(
        "issuance record {sequence} breaks the hash chain: the stored hash is {found}, but the computed hash is \
         {computed}"
    )]
    BrokenChain { sequence: u64, found: Digest, computed: Digest },
    /// The record is superseded by an impossible sequence number, or another current record has the same holder and
    /// identity.
    #[error("issuance records {sequence} and {other} are inconsistent about which one supersedes the other")]
    BadSuccession { sequence: u64, other: u64 },
}

/// The issuance log. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug)]
pub struct IssuanceLog {
    head: Digest,
    length: u64,
    records: Pages,
    /// Sequence numbers of the records, indexed by the first 64 bits of the leaf's serial number.
    by_serial: Fingerprints,
    by_identity: PageIndex<Arc<Identity>>,
    by_grant: PageIndex<Arc<Grant>>,
    /// The number of unexpired records per grant (the credential that authorized the leaf).
    counts_of_grants: OrdMap<Arc<Grant>, u64>,
    counts_of_namespaces: NamespaceCounts,
    by_issuer: PageIndex<KeyId>,
    /// The pages of records in order of expiry, as pairs of a page's earliest expiry time and its page number.
    by_expiry: OrdSet<(Timestamp, u64)>,
    /// The records that are not superseded, indexed by the fingerprint of their holder and identity.
    current: Fingerprints,
    counts: OrdMap<KeyId, IssuerCounts>,
    /// The sequence numbers of the current leaves that each agent holds.
    by_agent: OrdSet<(Name, u64)>,
    /// The sequence numbers of the records whose leaves are revoked.
    revoked: OrdSet<u64>,
    /// The sequence numbers of the records of Linkerd and Istio proxies.
    proxies: OrdSet<(MeshKind, u64)>,
    /// The DNS names of the leaves that have any, by sequence number.
    names: OrdMap<u64, Arc<BTreeSet<LeafName>>>,
    /// The pods of the current leaves that node agents have served, by sequence number.
    pods: OrdMap<u64, Arc<ServedPod>>,
    by_pod: OrdSet<(Arc<ServedPod>, u64)>,
}

impl Default for IssuanceLog {
    fn default() -> Self {
        Self::with_head(EMPTY_HEAD, 0)
    }
}

impl IssuanceLog {
    /// Creates a log with the given head and length but no records, ready to restore records from a snapshot.
    pub(crate) fn with_head(head: Digest, length: u64) -> Self {
        Self {
            head,
            length,
            records: Pages::default(),
            by_serial: Fingerprints::default(),
            by_identity: PageIndex::default(),
            by_grant: PageIndex::default(),
            counts_of_grants: OrdMap::new(),
            counts_of_namespaces: NamespaceCounts::default(),
            by_issuer: PageIndex::default(),
            by_expiry: OrdSet::new(),
            current: Fingerprints::default(),
            counts: OrdMap::new(),
            by_agent: OrdSet::new(),
            revoked: OrdSet::new(),
            proxies: OrdSet::new(),
            names: OrdMap::new(),
            pods: OrdMap::new(),
            by_pod: OrdSet::new(),
        }
    }

    /// Appends an already validated leaf with its DNS names, and supersedes the holder's previous leaf for the same
    /// identity.
    pub(crate) fn append(
        &mut self,
        index: u64,
        now: Timestamp,
        issuance: &Issuance,
        names: &BTreeSet<LeafName>,
    ) -> u64 {
        let sequence = self.length + 1;
        let name = issuance.identity.to_string();
        let hash = ChainLink { sequence, index, recorded_at: now, issuance, name: &name, names }.next_head(&self.head);

        let fingerprint = fingerprint(&issuance.holder, &name);
        let former = self.current_sequence(fingerprint, &issuance.holder, &issuance.identity);
        if let Some(former) = former {
            self.supersede(former, sequence);
        }

        self.head = hash;
        self.length = sequence;

        let mut issuance = issuance.clone();
        if let Some(holder) = self.shared_holder(former, &issuance.holder) {
            issuance.holder = holder;
        }
        if !names.is_empty() {
            // DNS names rarely change, so share the previous leaf's set if it is equal.
            let previous =
                former.and_then(|former| self.names.get(&former)).filter(|previous| ***previous == *names).cloned();
            self.names.insert(sequence, previous.unwrap_or_else(|| Arc::new(names.clone())));
        }

        let record = IssuanceRecord { issuance, sequence, recorded_at: now, index, hash, superseded_by: None };
        self.insert(record, fingerprint, former);
        sequence
    }

    /// Restores one record from a snapshot. Records must arrive in ascending order. `holders` interns the holders of
    /// earlier records, so that equal holders share memory.
    pub(crate) fn restore(
        &mut self,
        mut record: IssuanceRecord,
        holders: &mut BTreeSet<Arc<Holder>>,
    ) -> Result<(), BadIssuance> {
        match holders.get(&record.issuance.holder) {
            Some(holder) => record.issuance.holder = holder.clone(),
            None => drop(holders.insert(record.issuance.holder.clone())),
        }

        let name = record.issuance.identity.to_string();
        let fingerprint = fingerprint(&record.issuance.holder, &name);
        self.check_position(&record)?;
        self.check_hash(&record, &name)?;
        self.check_succession(&record, fingerprint)?;

        self.insert(record, fingerprint, None);
        Ok(())
    }

    /// Restores a leaf's DNS names from a snapshot, before the leaf's record. Returns whether the leaf already had
    /// names.
    pub(crate) fn restore_names(&mut self, sequence: u64, names: BTreeSet<LeafName>) -> bool {
        self.names.insert(sequence, Arc::new(names)).is_some()
    }

    /// Returns the sequence number of a leaf that has DNS names but no record, if there is one.
    pub(crate) fn names_without_record(&self) -> Option<u64> {
        self.names.keys().copied().find(|sequence| self.records.find(*sequence).is_none())
    }

    fn check_position(&self, record: &IssuanceRecord) -> Result<(), BadIssuance> {
        let sequence = record.sequence;
        let length = self.length;
        if sequence > length {
            return Err(BadIssuance::PastEnd { sequence, length });
        }

        let former = self.records.last().map_or(0, |last| last.sequence);
        if sequence <= former {
            return Err(BadIssuance::OutOfOrder { sequence, former });
        }

        match self.find(&record.issuance.serial) {
            Some(found) => {
                let serial = record.issuance.serial;
                let former = found.sequence;
                Err(BadIssuance::DuplicateSerial { serial, sequence, former })
            }
            None => Ok(()),
        }
    }

    /// Verifies a record's hash if the previous hash is known, which is true of the first record and of any record that
    /// directly follows its predecessor.
    fn check_hash(&self, record: &IssuanceRecord, name: &str) -> Result<(), BadIssuance> {
        let IssuanceRecord { issuance, sequence, recorded_at, index, hash: found, .. } = record;
        let sequence = *sequence;
        let found = *found;

        let previous_hash = match self.records.last() {
            _ if sequence == 1 => Some(EMPTY_HEAD),
            Some(last) if last.sequence + 1 == sequence => Some(last.hash),
            _ => None,
        };
        let no_names = BTreeSet::new();
        let names = self.names_of(sequence).unwrap_or(&no_names);
        let link = ChainLink { sequence, index: *index, recorded_at: *recorded_at, issuance, name, names };
        let linked = previous_hash.map(|hash| link.next_head(&hash));

        let head = (sequence == self.length).then_some(self.head);
        match linked.into_iter().chain(head).find(|computed| *computed != found) {
            Some(computed) => Err(BadIssuance::BrokenChain { sequence, found, computed }),
            None => Ok(()),
        }
    }

    fn check_succession(&self, record: &IssuanceRecord, fingerprint: u64) -> Result<(), BadIssuance> {
        let sequence = record.sequence;
        let conflicting = match record.superseded_by {
            Some(RELEASED) => None,
            Some(successor) => Some(successor).filter(|successor| *successor <= sequence || *successor > self.length),
            None => self.current_sequence(fingerprint, &record.issuance.holder, &record.issuance.identity),
        };
        conflicting.map_or(Ok(()), |other| Err(BadIssuance::BadSuccession { sequence, other }))
    }

    /// Appends a new or restored record and adds it to the indexes.
    fn insert(&mut self, mut record: IssuanceRecord, fingerprint: u64, former: Option<u64>) {
        let sequence = record.sequence;
        let page = page_of(record.sequence);
        let is_current = record.superseded_by.is_none();

        self.index_names(&mut record.issuance, page);
        let issuance = &record.issuance;
        self.by_serial.insert(prefix(&issuance.serial), sequence, None);
        self.by_issuer.insert(&issuance.issuer, page, |issuer, _| issuer);
        self.proxies.extend(issuance.mesh().map(|mesh| (mesh, sequence)));
        if is_current {
            self.current.insert(fingerprint, sequence, former);
            self.by_agent.extend(agent_key(issuance, sequence));
        }

        let counts = self.counts.entry(issuance.issuer).or_default();
        counts.unexpired += 1;
        counts.current += u64::from(is_current);
        counts.last_not_after = counts.last_not_after.max(issuance.not_after);

        let expiry = issuance.not_after;
        let page_expiry = self.records.earliest_expiry(page);
        self.records.push(record);
        if page_expiry.is_none_or(|page_expiry| expiry < page_expiry) {
            if let Some(page_expiry) = page_expiry {
                self.by_expiry.remove(&(page_expiry, page));
            }
            self.by_expiry.insert((expiry, page));
        }
    }

    /// Indexes the record's identity and grant. Most records repeat these values, so they are interned.
    fn index_names(&mut self, issuance: &mut Issuance, page: u64) {
        issuance.identity = self.by_identity.insert(&issuance.identity, page, with_shared_names);
        issuance.grant = self.by_grant.insert(&issuance.grant, page, |grant, _| grant);

        *self.counts_of_grants.entry(issuance.grant.clone()).or_default() += 1;
        if let Some(namespace) = issuance.namespace() {
            self.counts_of_namespaces.add(namespace, 1);
        }
    }

    /// Returns the number of unexpired leaves of the services in a namespace other than `default`.
    pub(crate) fn count_in_namespace(&self, namespace: &str) -> usize {
        self.counts_of_namespaces.get(namespace)
    }

    /// Removes the records that expired before `now`, without changing the chain head. Returns whether any were
    /// removed.
    pub(crate) fn expire(&mut self, now: Timestamp) -> bool {
        let mut expired = 0;
        while expired < EXPIRED_PER_ENTRY
            && let Some((expiry, page)) = self.by_expiry.get_min().copied()
            && expiry < now
        {
            let records = self.records.page(page).iter();
            let sequences = records.filter(|record| record.issuance.not_after < now).map(|record| record.sequence);
            let sequences: Vec<u64> = sequences.collect();
            for sequence in &sequences {
                self.forget(*sequence);
            }
            expired += sequences.len();

            self.by_expiry.remove(&(expiry, page));
            if let Some(expiry) = self.records.earliest_expiry(page) {
                self.by_expiry.insert((expiry, page));
            }
        }

        expired > 0
    }

    fn forget(&mut self, sequence: u64) {
        let Some(IssuanceRecord { issuance, superseded_by, .. }) = self.records.remove(sequence) else { return };

        self.names.remove(&sequence);
        if let Some(key) = agent_key(&issuance, sequence) {
            self.by_agent.remove(&key);
        }
        self.forget_pod(sequence);
        if let Some(mesh) = issuance.mesh() {
            self.proxies.remove(&(mesh, sequence));
        }
        if let Some(namespace) = issuance.namespace() {
            self.counts_of_namespaces.add(namespace, -1);
        }
        self.by_serial.remove(prefix(&issuance.serial), sequence);

        let page = page_of(sequence);
        let remaining = self.records.page(page);
        if remaining.iter().all(|other| other.issuance.identity != issuance.identity) {
            self.by_identity.remove(&issuance.identity, page);
        }
        if remaining.iter().all(|other| other.issuance.grant != issuance.grant) {
            self.by_grant.remove(&issuance.grant, page);
        }

        let grant_count = self.counts_of_grants.entry(issuance.grant.clone()).or_default();
        *grant_count = grant_count.saturating_sub(1);
        if *grant_count == 0 {
            self.counts_of_grants.remove(&issuance.grant);
        }

        if remaining.iter().all(|other| other.issuance.issuer != issuance.issuer) {
            self.by_issuer.remove(&issuance.issuer, page);
        }
        if superseded_by.is_none() {
            self.current.remove(fingerprint(&issuance.holder, &issuance.identity.to_string()), sequence);
        }

        let counts = self.counts.entry(issuance.issuer).or_default();
        counts.unexpired = counts.unexpired.saturating_sub(1);
        counts.current = counts.current.saturating_sub(u64::from(superseded_by.is_none()));
        if self.revoked.remove(&sequence).is_some() {
            counts.unexpired_revoked -= 1;
            counts.revoked -= u64::from(superseded_by.is_none());
        }
        if counts.unexpired == 0 {
            self.counts.remove(&issuance.issuer);
        }
    }

    fn supersede(&mut self, former: u64, sequence: u64) {
        let Some(record) = self.records.find_mut(former) else { return };
        record.superseded_by = Some(sequence);
        if let Some(key) = agent_key(&record.issuance, former) {
            self.by_agent.remove(&key);
        }

        let counts = self.counts.entry(record.issuance.issuer).or_default();
        counts.current = counts.current.saturating_sub(1);
        counts.revoked -= u64::from(self.revoked.contains(&former));
        self.forget_pod(former);
    }

    /// Marks a leaf as revoked, so that draining and pruning no longer wait for it. Returns the leaf's issuer if the
    /// mark is new.
    pub(crate) fn note_revoked(&mut self, serial: &Serial) -> Option<KeyId> {
        let (sequence, issuer, is_current) = self.locate(serial)?;
        if self.revoked.insert(sequence).is_some() {
            return None;
        }

        let counts = self.counts.entry(issuer).or_default();
        counts.unexpired_revoked += 1;
        counts.revoked += u64::from(is_current);
        Some(issuer)
    }

    /// Clears the revoked mark when a revocation expires, so an unexpired leaf counts as in use again. This keeps the
    /// counts equal to those of servers that restore a snapshot, which never see the expired revocation.
    pub(crate) fn note_revocation_ended(&mut self, serial: &Serial) {
        let Some((sequence, issuer, is_current)) = self.locate(serial) else { return };
        if self.revoked.remove(&sequence).is_some() {
            let counts = self.counts.entry(issuer).or_default();
            counts.unexpired_revoked -= 1;
            counts.revoked -= u64::from(is_current);
        }
    }

    /// Returns a leaf's sequence number and issuer, and whether the leaf is current.
    fn locate(&self, serial: &Serial) -> Option<(u64, KeyId, bool)> {
        self.find(serial).map(|record| (record.sequence, record.issuance.issuer, record.superseded_by.is_none()))
    }

    /// Returns the unexpired records of a mesh's proxies, in order.
    pub fn of_mesh(&self, mesh: MeshKind) -> impl DoubleEndedIterator<Item = &IssuanceRecord> {
        self.proxies.range((mesh, 0)..=(mesh, u64::MAX)).filter_map(|(_, sequence)| self.records.find(*sequence))
    }

    /// Returns the unexpired records of the revoked leaves, in order.
    pub fn revoked(&self) -> impl DoubleEndedIterator<Item = &IssuanceRecord> {
        self.revoked.iter().filter_map(|sequence| self.records.find(*sequence))
    }

    /// Returns whether a leaf is presumed to be in use: it is not superseded, released or revoked.
    pub fn is_in_use(&self, record: &IssuanceRecord) -> bool {
        record.superseded_by.is_none() && !self.revoked.contains(&record.sequence)
    }

    /// Finds an equal holder in a nearby record, so that the two can share memory. It checks the superseded record and
    /// the latest records, because a holder requests all its leaves at once on startup.
    fn shared_holder(&self, former: Option<u64>, holder: &Arc<Holder>) -> Option<Arc<Holder>> {
        let last = self.records.page(page_of(self.length)).iter().rev();
        let mut near = former.and_then(|former| self.records.find(former)).into_iter().chain(last);
        near.find(|record| record.issuance.holder == *holder).map(|record| record.issuance.holder.clone())
    }

    fn current_sequence(&self, fingerprint: u64, holder: &Holder, identity: &Identity) -> Option<u64> {
        self.current.find(fingerprint).find(|sequence| {
            let record = self.records.find(*sequence);
            record.is_some_and(|record| *record.issuance.holder == *holder && *record.issuance.identity == *identity)
        })
    }

    /// Returns the leaf that the holder's next leaf for this identity would supersede.
    pub fn current_of(&self, holder: &Holder, identity: &Identity) -> Option<&IssuanceRecord> {
        self.records.find(self.current_sequence(fingerprint(holder, &identity.to_string()), holder, identity)?)
    }

    /// Returns the head of the hash chain.
    pub const fn head(&self) -> Digest {
        self.head
    }

    /// Returns the total number of leaves ever recorded.
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// Returns the number of unexpired records.
    pub const fn unexpired(&self) -> usize {
        self.records.count()
    }

    /// Returns the number of current leaves, which are unexpired and not superseded.
    pub fn current(&self) -> usize {
        self.current.count()
    }

    /// Returns the record with this serial number.
    pub fn find(&self, serial: &Serial) -> Option<&IssuanceRecord> {
        let mut found = self.by_serial.find(prefix(serial)).filter_map(|sequence| self.records.find(sequence));
        found.find(|record| record.issuance.serial == *serial)
    }

    pub(crate) fn find_by_sequence(&self, sequence: u64) -> Option<&IssuanceRecord> {
        self.records.find(sequence)
    }

    /// Returns the DNS names of an unexpired leaf, if it has any.
    pub fn names_of(&self, sequence: u64) -> Option<&BTreeSet<LeafName>> {
        self.names.get(&sequence).map(|names| &**names)
    }

    /// Returns the unexpired leaves that have DNS names, ordered by sequence number.
    pub fn named(&self) -> impl Iterator<Item = (u64, &BTreeSet<LeafName>)> {
        self.names.iter().map(|(sequence, names)| (*sequence, &**names))
    }

    /// Returns the unexpired records after `sequence`, in order.
    pub fn after(&self, sequence: u64) -> impl Iterator<Item = &IssuanceRecord> {
        self.records.after(sequence)
    }

    /// Returns the unexpired records before `sequence`, newest first.
    pub fn before(&self, sequence: u64) -> impl Iterator<Item = &IssuanceRecord> {
        self.records.before(sequence)
    }

    /// Returns the unexpired records for an identity, in order.
    pub fn for_identity<'a>(
        &'a self,
        identity: &Arc<Identity>,
    ) -> impl DoubleEndedIterator<Item = &'a IssuanceRecord> + use<'a> {
        let identity = identity.clone();
        let records = self.by_identity.pages_of(&identity).flat_map(|page| self.records.page(page));
        records.filter(move |record| record.issuance.identity == identity)
    }

    /// Returns the unexpired records of the leaves that one credential (grant) authorized, in order.
    pub fn for_grant<'a>(&'a self, grant: &Grant) -> impl Iterator<Item = &'a IssuanceRecord> + use<'a> {
        let grant = Arc::new(grant.clone());
        let records = self.by_grant.pages_of(&grant).flat_map(|page| self.records.page(page));
        records.filter(move |record| record.issuance.grant == grant)
    }

    /// Returns the credentials (grants) that have authorized an unexpired leaf.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.counts_of_grants.keys().map(|grant| &**grant)
    }

    pub fn has_pod_certificates(&self) -> bool {
        self.grants().any(|grant| matches!(grant, Grant::ServiceAccount(_)))
    }

    /// Returns the number of unexpired leaves that one credential (grant) authorized.
    pub fn count_for_grant(&self, grant: &Arc<Grant>) -> u64 {
        self.counts_of_grants.get(grant).copied().unwrap_or_default()
    }

    /// Returns the unexpired records signed by an issuer, in order.
    pub fn for_issuer(&self, issuer: KeyId) -> impl Iterator<Item = &IssuanceRecord> {
        let records = self.by_issuer.pages_of(&issuer).flat_map(|page| self.records.page(page));
        records.filter(move |record| record.issuance.issuer == issuer)
    }

    /// Returns the leaves that an agent holds and that are neither superseded nor released, in order.
    pub fn current_of_agent<'a>(&'a self, agent: &Name) -> impl Iterator<Item = &'a IssuanceRecord> + use<'a> {
        let entries = self.by_agent.range((agent.clone(), 0)..=(agent.clone(), u64::MAX));
        entries.filter_map(|(_, sequence)| self.records.find(*sequence))
    }

    /// Returns the expiry of an agent's last current leaf, or zero if it has none.
    pub fn last_expiry_of_agent(&self, agent: &Name) -> Timestamp {
        self.current_of_agent(agent).map(|record| record.issuance.not_after).max().unwrap_or_default()
    }

    /// Returns the counts of an issuer's remaining leaves.
    pub fn counts(&self, issuer: &KeyId) -> IssuerCounts {
        self.counts.get(issuer).copied().unwrap_or_default()
    }
}

fn agent_key(issuance: &Issuance, sequence: u64) -> Option<(Name, u64)> {
    match &issuance.holder.id {
        HolderId::Agent(agent) => Some((agent.clone(), sequence)),
        _ => None,
    }
}

/// Makes `identity` share the allocations of its trust domain and datacenter with `other`, if they are equal.
fn with_shared_names(mut identity: Arc<Identity>, other: Option<&Arc<Identity>>) -> Arc<Identity> {
    if let Some(Identity::Spiffe(other)) = other.map(|other| &**other)
        && let Identity::Spiffe(id) = Arc::make_mut(&mut identity)
    {
        id.share_names(other);
    }
    identity
}

/// Returns the first 64 bits of a serial number. Serial numbers are random, so this prefix is almost always unique.
fn prefix(serial: &Serial) -> u64 {
    serial.0[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

//! Stores the head of the hash chain and the records of unexpired leaves, indexed by sequence number, serial number,
//! identity, grant, issuer and holder.

mod gone;
mod release;
mod restore;
mod restore_job;
mod sharing;

use std::{collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, OrdSet};
pub use restore::BadIssuance;
pub(crate) use restore::InternedKeys;
pub use restore_job::{RestoreJob, RestoreJobResult};

use super::{
    chain::{EMPTY_HEAD, link},
    index::RecordIndex,
    keys::{AgentKey, RenewalKey},
    pages::{Pages, page_of},
    record::{Grant, Holder, Issuance, IssuanceRecord, RELEASED, ServedPod},
};
use crate::{
    access::acl::namespace::NamespaceCounts,
    id::{Digest, KeyId, Serial},
    roots::{mesh::MeshKind, party::PartyId},
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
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
    /// The number of current leaves that are not revoked, but whose host is destroyed.
    pub gone: u64,
    /// The number of unexpired leaves that are revoked, including superseded ones.
    pub unexpired_revoked: u64,
    /// The latest expiry time among the issuer's recorded leaves.
    pub last_not_after: Timestamp,
}

/// The issuance log. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug)]
pub struct IssuanceLog {
    head: Digest,
    length: u64,
    records: Pages,
    by_serial: RecordIndex<Serial>,
    by_identity: RecordIndex<Arc<Identity>>,
    by_grant: RecordIndex<Arc<Grant>>,
    /// At most one record per holder, whose allocation later records share. It only saves memory, so a restore leaves
    /// it empty.
    first_of_holder: RecordIndex<Arc<Holder>>,
    /// An identity whose trust domain and datacenter later identities share.
    shared_names: Option<SpiffeId>,
    /// The number of unexpired records per grant (the credential that authorized the leaf).
    counts_of_grants: OrdMap<Arc<Grant>, u64>,
    counts_of_namespaces: NamespaceCounts,
    /// The pages that contain each issuer's records. Issuers are few, so one entry covers many records.
    by_issuer: OrdMap<KeyId, OrdSet<u64>>,
    /// The pages of records in order of expiry, as pairs of a page's earliest expiry time and its page number.
    by_expiry: OrdSet<(Timestamp, u64)>,
    /// The records that are neither superseded nor released.
    current: RecordIndex<RenewalKey>,
    counts: OrdMap<KeyId, IssuerCounts>,
    /// The current leaves that each agent holds.
    by_agent: RecordIndex<AgentKey>,
    /// The sequence numbers of the records whose leaves are revoked.
    revoked: OrdSet<u64>,
    /// The sequence numbers of the records of Linkerd and Istio proxies.
    proxies: OrdSet<(MeshKind, u64)>,
    /// The DNS names of the leaves that have any, by sequence number.
    names: OrdMap<u64, Arc<BTreeSet<LeafName>>>,
    /// The pods of the current leaves that node agents have served, by sequence number.
    pods: OrdMap<u64, Arc<ServedPod>>,
    by_pod: OrdSet<(Arc<ServedPod>, u64)>,
    /// The holders of the current leaves whose host is destroyed, by sequence number.
    gone: OrdMap<u64, PartyId>,
    by_gone_holder: OrdSet<(PartyId, u64)>,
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
            by_serial: RecordIndex::default(),
            by_identity: RecordIndex::default(),
            by_grant: RecordIndex::default(),
            first_of_holder: RecordIndex::default(),
            shared_names: None,
            counts_of_grants: OrdMap::new(),
            counts_of_namespaces: NamespaceCounts::default(),
            by_issuer: OrdMap::new(),
            by_expiry: OrdSet::new(),
            current: RecordIndex::default(),
            counts: OrdMap::new(),
            by_agent: RecordIndex::default(),
            revoked: OrdSet::new(),
            proxies: OrdSet::new(),
            names: OrdMap::new(),
            pods: OrdMap::new(),
            by_pod: OrdSet::new(),
            gone: OrdMap::new(),
            by_gone_holder: OrdSet::new(),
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
        let hash = link(&self.head, sequence, index, now, issuance, names);

        let renewal = RenewalKey(issuance.holder.clone(), issuance.identity.clone());
        let former = self.current.newest(&self.records, &renewal).map(|record| record.sequence);
        if let Some(former) = former {
            self.supersede(former, sequence);
        }

        self.head = hash;
        self.length = sequence;

        if !names.is_empty() {
            // DNS names rarely change, so share the previous leaf's set if it is equal.
            let previous =
                former.and_then(|former| self.names.get(&former)).filter(|previous| ***previous == *names).cloned();
            self.names.insert(sequence, previous.unwrap_or_else(|| Arc::new(names.clone())));
        }

        let issuance = issuance.clone();
        let mut record = IssuanceRecord { issuance, sequence, recorded_at: now, index, hash, superseded_by: None };
        self.share_keys(&mut record, former);
        self.index_keys(&record);
        self.store(record);
        sequence
    }

    fn index_keys(&mut self, record: &IssuanceRecord) {
        self.by_serial.insert(&self.records, record);
        self.by_identity.insert(&self.records, record);
        self.by_grant.insert(&self.records, record);
        self.current.insert(&self.records, record);
        self.by_agent.insert(&self.records, record);
    }

    fn unindex_keys(&mut self, record: &IssuanceRecord) {
        self.by_serial.remove(record);
        self.by_identity.remove(record);
        self.by_grant.remove(record);
        self.first_of_holder.remove(record);

        if record.superseded_by.is_none() {
            self.current.remove(record);
            self.by_agent.remove(record);
        }
    }

    /// Stores a new or restored record, counts it, and indexes it by issuer, mesh and expiry.
    fn store(&mut self, mut record: IssuanceRecord) {
        let sequence = record.sequence;
        let page = page_of(record.sequence);
        let is_current = record.superseded_by.is_none();

        self.count_toward_quotas(&mut record.issuance);
        let issuance = &record.issuance;
        self.proxies.extend(issuance.mesh().map(|mesh| (mesh, sequence)));
        if self.by_issuer.get(&issuance.issuer).and_then(OrdSet::get_max) != Some(&page) {
            self.by_issuer.entry(issuance.issuer).or_default().insert(page);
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

    /// Counts a leaf for its grant and its namespace. Most records repeat a grant, so the grant is also interned.
    fn count_toward_quotas(&mut self, issuance: &mut Issuance) {
        if let Some((grant, count)) = self.counts_of_grants.get_key_value_mut(&issuance.grant) {
            issuance.grant = grant.clone();
            *count += 1;
        } else {
            self.counts_of_grants.insert(issuance.grant.clone(), 1);
        }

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
        self.unmark_gone(sequence);

        let Some(record) = self.records.remove(sequence) else { return };
        self.unindex_keys(&record);

        let IssuanceRecord { issuance, superseded_by, .. } = record;
        self.names.remove(&sequence);
        self.forget_pod(sequence);
        if let Some(mesh) = issuance.mesh() {
            self.proxies.remove(&(mesh, sequence));
        }
        if let Some(namespace) = issuance.namespace() {
            self.counts_of_namespaces.add(namespace, -1);
        }

        let grant_count = self.counts_of_grants.entry(issuance.grant.clone()).or_default();
        *grant_count = grant_count.saturating_sub(1);
        if *grant_count == 0 {
            self.counts_of_grants.remove(&issuance.grant);
        }

        let page = page_of(sequence);
        if self.records.page(page).iter().all(|other| other.issuance.issuer != issuance.issuer) {
            self.by_issuer.entry(issuance.issuer).or_default().remove(&page);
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
            self.by_issuer.remove(&issuance.issuer);
        }
    }

    fn supersede(&mut self, former: u64, sequence: u64) {
        self.unmark_gone(former);

        let Some(record) = self.records.find_mut(former) else { return };
        record.superseded_by = Some(sequence);
        self.current.remove(record);
        self.by_agent.remove(record);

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
        counts.gone -= u64::from(self.gone.contains_key(&sequence));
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
            counts.gone += u64::from(self.gone.contains_key(&sequence));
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

    /// Returns whether a leaf is presumed to be in use: it is not superseded, released or revoked, and its host is not
    /// destroyed.
    pub fn is_in_use(&self, record: &IssuanceRecord) -> bool {
        record.superseded_by.is_none()
            && !self.revoked.contains(&record.sequence)
            && !self.gone.contains_key(&record.sequence)
    }

    /// Returns the leaf that the holder's next leaf for this identity would supersede.
    pub fn current_of(&self, holder: &Holder, identity: &Identity) -> Option<&IssuanceRecord> {
        self.current.newest(&self.records, &RenewalKey(Arc::new(holder.clone()), Arc::new(identity.clone())))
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
        let current: u64 = self.counts.values().map(|counts| counts.current).sum();
        usize::try_from(current).expect("the records fit in memory")
    }

    /// Returns the record with this serial number.
    pub fn find(&self, serial: &Serial) -> Option<&IssuanceRecord> {
        self.by_serial.newest(&self.records, serial)
    }

    pub fn find_by_sequence(&self, sequence: u64) -> Option<&IssuanceRecord> {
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
        self.by_identity.find(&self.records, identity)
    }

    /// Returns the unexpired records of the leaves that one credential (grant) authorized, in order.
    pub fn for_grant<'a>(&'a self, grant: &Grant) -> impl Iterator<Item = &'a IssuanceRecord> + use<'a> {
        self.by_grant.find(&self.records, &Arc::new(grant.clone()))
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
        let pages = self.by_issuer.get(&issuer).into_iter().flatten();
        let records = pages.flat_map(|page| self.records.page(*page));
        records.filter(move |record| record.issuance.issuer == issuer)
    }

    /// Returns the leaves that an agent holds and that are neither superseded nor released, in order.
    pub fn current_of_agent<'a>(&'a self, agent: &Name) -> impl Iterator<Item = &'a IssuanceRecord> + use<'a> {
        self.by_agent.find(&self.records, &AgentKey(agent.clone()))
    }

    /// Returns the services of an agent's current leaves.
    pub fn services_of_agent(&self, agent: &Name) -> BTreeSet<&Name> {
        let services = self.current_of_agent(agent).filter_map(|record| match &*record.issuance.identity {
            Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => Some(service),
            _ => None,
        });
        services.collect()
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

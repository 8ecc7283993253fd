//! Indexed storage for the ACME records, with the usage of each credential.

mod lifecycle;

use std::{collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, OrdSet};
use uuid::Uuid;

use super::{
    ACCOUNTS_MAX, ACCOUNTS_PER_CREDENTIAL_MAX, ACME_REVOCATIONS_MAX, AccountKey, AcmeAccount, AcmeCredential,
    AcmeExtension, AcmeKey, AcmeOrder, AcmeRecord, AcmeRevocation, CREDENTIALS_MAX, ORDER_BYTES_MAX,
    ORDER_BYTES_PER_CREDENTIAL_MAX, OrderExtension, REVOCATIONS_PER_CREDENTIAL_MAX,
};
use crate::{
    access::acl::{AccessorId, namespace::share},
    id::{Digest, Serial},
    outcome::Rejection,
    spiffe::{DEFAULT_NAMESPACE, Name},
    time::Timestamp,
    x509::leaf_name::{LeafName, leaf_names},
};

/// Maximum number of expired records of one kind that a log entry removes, so that a mass expiry cannot stall the log.
const EXPIRED_PER_ENTRY_MAX: usize = 8192;
const LAST_TIME: Timestamp = Timestamp(u64::MAX);

/// A quantity that is limited per credential, per namespace and per datacenter.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    Credentials,
    Accounts,
    OrderBytes,
    Revocations,
}

impl Resource {
    /// Returns the resource's name, its limit per credential and its limit per datacenter.
    const fn limits(self) -> (&'static str, usize, usize) {
        match self {
            Self::Credentials => ("ACME credentials", 1, CREDENTIALS_MAX),
            Self::Accounts => ("ACME accounts in use", ACCOUNTS_PER_CREDENTIAL_MAX, ACCOUNTS_MAX),
            Self::OrderBytes => ("bytes of unexpired ACME orders", ORDER_BYTES_PER_CREDENTIAL_MAX, ORDER_BYTES_MAX),
            Self::Revocations => ("ACME revocations", REVOCATIONS_PER_CREDENTIAL_MAX, ACME_REVOCATIONS_MAX),
        }
    }
}

/// The amount of each [`Resource`].
type Usage = [usize; 4];

/// The credential that a record is charged to. The order keeps the credentials of a namespace together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner {
    namespace: String,
    credential: AccessorId,
}

impl Owner {
    pub(crate) fn new(credential: AccessorId, service: &Name) -> Self {
        Self { namespace: service.namespace().into(), credential }
    }
}

/// A limit that an addition would exceed.
pub(crate) struct ExceededLimit {
    pub(crate) rejection: Rejection,
    /// The credentials that share the limit.
    credentials: Vec<AccessorId>,
}

/// The ACME records of a datacenter. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct Acme {
    pub(crate) key: Option<Arc<AcmeKey>>,
    pub(crate) credentials: OrdMap<AccessorId, Arc<AcmeCredential>>,
    /// The exposed credentials that were deleted, by the expiry of their last leaf.
    deleted_credentials: OrdMap<(Timestamp, AccessorId), Arc<AcmeCredential>>,
    pub(crate) accounts: OrdMap<Uuid, Arc<AcmeAccount>>,
    accounts_by_key: OrdMap<Digest, Uuid>,
    /// Each credential's accounts, by `busy_until`.
    accounts_by_credential: OrdSet<(AccessorId, Timestamp, Uuid)>,
    orders: OrdMap<Uuid, Arc<AcmeOrder>>,
    orders_by_account: OrdSet<(Uuid, Timestamp, Uuid)>,
    orders_by_expiry: OrdSet<(Timestamp, Uuid)>,
    pub(crate) extensions: OrdMap<Uuid, Arc<AcmeExtension>>,
    revocations: OrdMap<(Timestamp, Serial), Arc<AcmeRevocation>>,
    compromised_keys: OrdSet<(Digest, Serial)>,
    usage: OrdMap<Owner, Usage>,
    total: Usage,
}

impl Acme {
    pub const fn key(&self) -> Option<&Arc<AcmeKey>> {
        self.key.as_ref()
    }

    pub fn credential(&self, id: AccessorId) -> Option<&Arc<AcmeCredential>> {
        self.credentials.get(&id)
    }

    pub fn credentials(&self) -> impl Iterator<Item = &Arc<AcmeCredential>> {
        self.credentials.values()
    }

    /// Returns the exposed credentials that were deleted, but may still have unexpired leaves.
    pub fn deleted_credentials(&self) -> impl Iterator<Item = &Arc<AcmeCredential>> {
        self.deleted_credentials.values()
    }

    /// Returns the services that have a revocation for a compromised key.
    pub fn services_with_compromised_keys(&self) -> BTreeSet<&Name> {
        self.revocations
            .values()
            .filter(|revocation| revocation.compromised_key.is_some())
            .map(|revocation| &revocation.service)
            .collect()
    }

    pub fn account(&self, id: Uuid) -> Option<&Arc<AcmeAccount>> {
        self.accounts.get(&id)
    }

    pub fn account_by_key(&self, key: &AccountKey) -> Option<&Arc<AcmeAccount>> {
        self.account(*self.accounts_by_key.get(&key.thumbprint())?)
    }

    /// Returns a credential's accounts, the longest idle first.
    pub fn accounts_of(&self, credential: AccessorId) -> impl Iterator<Item = &Arc<AcmeAccount>> {
        let range = (credential, Timestamp::EPOCH, Uuid::nil())..=(credential, LAST_TIME, Uuid::max());
        self.accounts_by_credential.range(range).filter_map(|(.., id)| self.accounts.get(id))
    }

    /// Returns an order, which may have expired without having been removed yet.
    pub fn order(&self, id: Uuid) -> Option<&Arc<AcmeOrder>> {
        self.orders.get(&id)
    }

    /// Returns an account's orders, oldest first.
    pub fn orders_of(&self, account: Uuid) -> impl Iterator<Item = &Arc<AcmeOrder>> {
        let range = (account, Timestamp::EPOCH, Uuid::nil())..=(account, LAST_TIME, Uuid::max());
        self.orders_by_account.range(range).filter_map(|(.., id)| self.orders.get(id))
    }

    pub fn extension(&self, id: Uuid) -> Option<&AcmeExtension> {
        self.extensions.get(&id).map(Arc::as_ref)
    }

    pub fn includes_common_name(&self, credential: AccessorId) -> bool {
        self.extension(credential.0) == Some(&AcmeExtension::CommonName)
    }

    pub fn order_extension(&self, order: Uuid) -> OrderExtension {
        match self.extension(order) {
            Some(AcmeExtension::Order(extension)) => extension.clone(),
            _ => OrderExtension::default(),
        }
    }

    /// Returns all identifiers of an order.
    pub fn names_of(&self, order: &AcmeOrder) -> BTreeSet<LeafName> {
        let mut names = leaf_names(&order.names);
        names.extend(self.order_extension(order.id).names);
        names
    }

    /// Returns the owner of the record that an extension belongs to, or `None` if that record does not exist.
    pub(crate) fn owner_of_extension(&self, id: Uuid, extension: &AcmeExtension) -> Option<Owner> {
        match extension {
            AcmeExtension::CommonName => self.owner(AccessorId(id)),
            AcmeExtension::Binding(_) => self.owner(self.account(id)?.credential),
            AcmeExtension::Order(_) => self.owner_of_order(self.order(id)?),
        }
    }

    pub(crate) fn put_extension(&mut self, id: Uuid, extension: Arc<AcmeExtension>) {
        if let AcmeExtension::Order(order) = &*extension {
            let former_bytes = self.order_extension(id).bytes();
            self.charge(self.owner_of_extension(id, &extension), Resource::OrderBytes, order.bytes(), former_bytes);
        }
        self.extensions.insert(id, extension);
    }

    /// Returns whether a leaf with this SubjectPublicKeyInfo digest was revoked because its key was compromised.
    pub fn is_compromised(&self, key: Digest) -> bool {
        self.compromised_keys.range((key, Serial([0; 20]))..).next().is_some_and(|(found, _)| *found == key)
    }

    pub(crate) const fn total(&self, resource: Resource) -> usize {
        self.total[resource as usize]
    }

    pub(crate) fn owner(&self, credential: AccessorId) -> Option<Owner> {
        Some(Owner::new(credential, &self.credential(credential)?.service))
    }

    /// Checks the limits of the credential, of its namespace and of the datacenter, in that order.
    pub(crate) fn check_capacity(
        &self,
        owner: &Owner,
        resource: Resource,
        added: usize,
    ) -> Result<(), Box<ExceededLimit>> {
        let (noun, own_max, total_max) = resource.limits();
        let amount = |usage: &Usage| usage[resource as usize];
        let exceeded = |scope: &str, limit: usize, credentials| {
            let rejection = Rejection::LimitReached { what: format!("{noun} {scope}"), limit: limit as u64 };
            Err(Box::new(ExceededLimit { rejection, credentials }))
        };

        if self.usage.get(owner).map_or(0, amount) + added > own_max {
            return exceeded("of this credential", own_max, vec![owner.credential]);
        }

        let total = amount(&self.total) + added;
        if owner.namespace != DEFAULT_NAMESPACE && total > share(total_max) {
            let first = Owner { credential: AccessorId(Uuid::nil()), ..owner.clone() };
            let namespace_usage =
                || self.usage.range(first.clone()..).take_while(|(other, _)| other.namespace == owner.namespace);
            if namespace_usage().map(|(_, usage)| amount(usage)).sum::<usize>() + added > share(total_max) {
                let scope = format!("in the namespace `{}`", owner.namespace);
                return exceeded(
                    &scope,
                    share(total_max),
                    namespace_usage().map(|(other, _)| other.credential).collect(),
                );
            }
        }

        if total > total_max {
            return exceeded("in this datacenter", total_max, self.credentials.keys().copied().collect());
        }
        Ok(())
    }

    /// Returns the longest-idle account under `limit` that has neither an unexpired leaf nor an unexpired order.
    pub(crate) fn evictable_account(&self, limit: &ExceededLimit, now: Timestamp) -> Option<Uuid> {
        let candidates = limit.credentials.iter().filter_map(|credential| self.accounts_of(*credential).next());
        candidates
            .filter(|account| account.busy_until < now)
            .min_by_key(|account| account.busy_until)
            .map(|account| account.id)
    }

    fn charge(&mut self, owner: Option<Owner>, resource: Resource, added: usize, removed: usize) {
        let Some(owner) = owner else { return };

        let usage = self.usage.entry(owner.clone()).or_default();
        for usage in [&mut *usage, &mut self.total] {
            usage[resource as usize] = (usage[resource as usize] + added).saturating_sub(removed);
        }

        if *usage == Usage::default() {
            self.usage.remove(&owner);
        }
    }

    pub(crate) fn put_credential(&mut self, credential: Arc<AcmeCredential>) {
        let id = credential.id;
        if self.credentials.insert(id, credential).is_none() {
            self.charge(self.owner(id), Resource::Credentials, 1, 0);
        }
    }

    /// Deletes a credential with its accounts and orders. Its revocations stay.
    pub(crate) fn delete_credential(&mut self, id: AccessorId) {
        let Some(owner) = self.owner(id) else { return };

        let busy_until = self.accounts_of(id).map(|account| account.busy_until).max();
        let accounts: Vec<_> = self.accounts_of(id).map(|account| account.id).collect();
        for account in accounts {
            self.delete_account(account);
        }

        self.charge(Some(owner), Resource::Credentials, 0, 1);
        self.extensions.remove(&id.0);
        let removed = self.credentials.remove(&id);

        if let Some(credential) = removed
            && credential.is_exposed
            && let Some(until) = busy_until
        {
            self.deleted_credentials.insert((until, id), credential);
        }
        if self.deleted_credentials.len() > CREDENTIALS_MAX {
            self.deleted_credentials = self.deleted_credentials.without_min().1;
        }
    }

    pub(crate) fn put_account(&mut self, account: Arc<AcmeAccount>) {
        self.remove_account_record(account.id);
        self.charge(self.owner(account.credential), Resource::Accounts, 1, 0);
        self.accounts_by_key.insert(account.key.thumbprint(), account.id);
        self.accounts_by_credential.insert((account.credential, account.busy_until, account.id));
        self.accounts.insert(account.id, account);
    }

    pub(crate) fn delete_account(&mut self, id: Uuid) {
        let orders: Vec<_> = self.orders_of(id).map(|order| order.id).collect();
        for order in orders {
            self.delete_order(order);
        }

        self.remove_account_record(id);
        self.extensions.remove(&id);
    }

    fn remove_account_record(&mut self, id: Uuid) {
        let Some(account) = self.accounts.remove(&id) else { return };
        self.charge(self.owner(account.credential), Resource::Accounts, 0, 1);
        self.accounts_by_key.remove(&account.key.thumbprint());
        self.accounts_by_credential.remove(&(account.credential, account.busy_until, id));
    }

    fn owner_of_order(&self, order: &AcmeOrder) -> Option<Owner> {
        self.owner(self.account(order.account)?.credential)
    }

    pub(crate) fn put_order(&mut self, order: Arc<AcmeOrder>) {
        self.remove_order_record(order.id);
        self.charge(self.owner_of_order(&order), Resource::OrderBytes, order.bytes(), 0);
        self.orders_by_account.insert((order.account, order.expires_at, order.id));
        self.orders_by_expiry.insert((order.expires_at, order.id));
        self.orders.insert(order.id, order);
    }

    pub(crate) fn delete_order(&mut self, id: Uuid) {
        let owner = self.order(id).and_then(|order| self.owner_of_order(order));
        self.charge(owner, Resource::OrderBytes, 0, self.order_extension(id).bytes());
        self.extensions.remove(&id);

        self.remove_order_record(id);
    }

    fn remove_order_record(&mut self, id: Uuid) {
        let Some(order) = self.orders.remove(&id) else { return };
        self.charge(self.owner_of_order(&order), Resource::OrderBytes, 0, order.bytes());
        self.orders_by_account.remove(&(order.account, order.expires_at, id));
        self.orders_by_expiry.remove(&(order.expires_at, id));
    }

    /// Stores a revocation. An operator's revocations ignore the quotas, so the one that expires first makes room.
    pub(crate) fn put_revocation(&mut self, revocation: Arc<AcmeRevocation>) {
        let key = (revocation.until, revocation.serial);
        self.delete_revocation(key);
        if self.revocations.len() >= 2 * ACME_REVOCATIONS_MAX
            && let Some((first, _)) = self.revocations.get_min()
        {
            self.delete_revocation(*first);
        }

        self.charge(Some(Owner::new(revocation.credential, &revocation.service)), Resource::Revocations, 1, 0);
        self.compromised_keys.extend(revocation.compromised_key.map(|digest| (digest, revocation.serial)));
        self.revocations.insert(key, revocation);
    }

    fn delete_revocation(&mut self, key: (Timestamp, Serial)) {
        let Some(revocation) = self.revocations.remove(&key) else { return };
        self.charge(Some(Owner::new(revocation.credential, &revocation.service)), Resource::Revocations, 0, 1);
        if let Some(digest) = revocation.compromised_key {
            self.compromised_keys.remove(&(digest, revocation.serial));
        }
    }

    pub(crate) fn expire(&mut self, now: Timestamp) {
        let orders = self.orders_by_expiry.iter().take_while(|(at, _)| *at <= now).take(EXPIRED_PER_ENTRY_MAX);
        for id in Vec::from_iter(orders.map(|(_, id)| *id)) {
            self.delete_order(id);
        }

        let revocations = self.revocations.keys().take_while(|(at, _)| *at < now).take(EXPIRED_PER_ENTRY_MAX);
        for key in Vec::from_iter(revocations.copied()) {
            self.delete_revocation(key);
        }

        while self.deleted_credentials.get_min().is_some_and(|((until, _), _)| *until < now) {
            self.deleted_credentials = self.deleted_credentials.without_min().1;
        }
    }

    pub fn to_records(&self) -> impl Iterator<Item = AcmeRecord> + '_ {
        (self.key.iter().cloned().map(AcmeRecord::Key))
            .chain(self.credentials.values().cloned().map(AcmeRecord::Credential))
            .chain(self.accounts.values().cloned().map(AcmeRecord::Account))
            .chain(self.orders.values().cloned().map(AcmeRecord::Order))
            .chain(self.revocations.values().cloned().map(AcmeRecord::Revocation))
            .chain(
                self.deleted_credentials
                    .iter()
                    .map(|(key, credential)| AcmeRecord::DeletedCredential(key.0, credential.clone())),
            )
            .chain(self.extensions.iter().map(|(id, extension)| AcmeRecord::Extension(*id, extension.clone())))
    }

    /// Restores a snapshot record. Returns `false` if it is a duplicate, or if the record that it refers to is missing.
    pub(crate) fn restore(&mut self, record: AcmeRecord) -> bool {
        match record {
            AcmeRecord::Key(key) if self.key.is_none() => self.key = Some(key),
            AcmeRecord::Credential(credential) if self.key.is_some() && self.credential(credential.id).is_none() => {
                self.put_credential(credential)
            }
            AcmeRecord::Account(account)
                if self.credential(account.credential).is_some()
                    && self.account(account.id).or(self.account_by_key(&account.key)).is_none() =>
            {
                self.put_account(account)
            }
            AcmeRecord::Order(order) if self.account(order.account).is_some() && self.order(order.id).is_none() => {
                self.put_order(order)
            }
            AcmeRecord::Revocation(revocation)
                if !self.revocations.contains_key(&(revocation.until, revocation.serial)) =>
            {
                self.put_revocation(revocation)
            }
            AcmeRecord::DeletedCredential(until, credential) => {
                return self.deleted_credentials.insert((until, credential.id), credential).is_none();
            }
            AcmeRecord::Extension(id, extension)
                if self.extension(id).is_none() && self.owner_of_extension(id, &extension).is_some() =>
            {
                self.put_extension(id, extension)
            }
            _ => return false,
        }
        true
    }
}

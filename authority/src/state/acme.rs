//! Applies the commands of the ACME server. The proposing server has verified the request's signature and nonce.

use std::sync::Arc;

use uuid::Uuid;

use super::{ApplyContext, Cluster, State, check, roots::check_sealed_key};
use crate::{
    acme::{
        Acme, AcmeAccount, AcmeCommand, AcmeCredential, AcmeKey, AcmeOrder, AcmeRevocation, COMPROMISED_KEY_TTL,
        CONTACT_BYTES_MAX, CONTACTS_MAX, Finalization, JWK_BYTES_MAX, KEY_COMPROMISE, NewCredential, ORDER_TTL,
        ORDERS_PER_ACCOUNT_MAX, Owner, REPLACES_BYTES_MAX, Resource,
    },
    id::{Digest, NodeId, Revision, Serial},
    issuance::{Grant, Issuance, IssuanceRecord},
    levels::ACME,
    outcome::{Outcome, Rejection, WatchKey},
    revocation::{REVOCATIONS_PER_BATCH_MAX, Revocation},
    root::SealedKey,
    service_names::NAMES_MAX,
    spiffe::{Identity, Name, SpiffeId},
    time::Timestamp,
    x509::{facts::CERTIFICATE_BYTES_MAX, leaf_name::LeafName},
};

impl State {
    pub const fn acme(&self) -> &Acme {
        &self.acl.acme
    }

    /// Returns the leaves of an ACME credential that are neither superseded nor revoked.
    pub fn acme_leaves_in_use(&self, credential: &AcmeCredential) -> impl Iterator<Item = &IssuanceRecord> + use<'_> {
        self.issuances.for_grant(&Grant::Token(credential.id)).filter(|record| self.issuances.is_in_use(record))
    }

    /// Returns a service's ACME leaves that are neither expired nor revoked, including the superseded ones.
    pub fn valid_acme_leaves(&self, service: &Name) -> impl Iterator<Item = &Issuance> + use<'_> {
        let id = |own: &Cluster| SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service.clone());
        let identity = self.cluster().map(|own| Arc::new(Identity::Spiffe(id(own))));
        let records = identity.into_iter().flat_map(|identity| self.issuances().for_identity(&identity));
        let leaves = records.map(|record| &record.issuance);
        leaves.filter(|leaf| leaf.acme_owner().is_some() && self.revocations().find_by_serial(&leaf.serial).is_none())
    }

    pub(super) fn apply_acme_command(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        command: &AcmeCommand,
    ) -> Result<Outcome, Rejection> {
        match command {
            AcmeCommand::CreateCredential(new) => self.create_acme_credential(change, new),
            AcmeCommand::ResealKey { expected, sealed } => self.reseal_acme_key(change, *expected, sealed),
            AcmeCommand::CreateAccount(account) => self.create_acme_account(change, account),
            AcmeCommand::UpdateAccount { account, signed_by } => self.update_acme_account(account, *signed_by),
            AcmeCommand::CreateOrder(order) => self.create_acme_order(change, order),
            AcmeCommand::Finalize(finalization) => return self.finalize_acme_order(change, proposer, finalization),
            AcmeCommand::Revoke { serial, reason } => self.revoke_acme_leaf(change, serial, reason),
        }?;
        Ok(Outcome::Done)
    }

    fn check_acme_key(&self, sealed: &SealedKey) -> Result<(), Rejection> {
        check_sealed_key(sealed)?;
        self.check_recipients(sealed)
    }

    fn put_acme_key(&mut self, change: &mut ApplyContext, sealed: &SealedKey) {
        self.acl.acme.key = Some(Arc::new(AcmeKey { sealed: sealed.clone(), modified: change.revision() }));
        // A new server's promotion to voter waits for this key to be resealed.
        change.touch(WatchKey::Members);
    }

    fn check_acme_capacity(&self, owner: &Owner, resource: Resource, added: usize) -> Result<(), Rejection> {
        self.acme().check_capacity(owner, resource, added).map_err(|limit| limit.rejection)
    }

    fn create_acme_credential(&mut self, change: &mut ApplyContext, new: &NewCredential) -> Result<(), Rejection> {
        let NewCredential { token, credential, key } = new;
        if self.acme().credential(credential.id).is_some_and(|found| found.salt == credential.salt) {
            return Ok(());
        }
        let is_new = self.acl.token(token.accessor, Timestamp::EPOCH).is_none();
        if !is_new || !token.is_local || token.accessor != credential.id {
            return Err(check::invalid("the ACME credential", "it needs a new local token with the same ID"));
        }
        self.check_acme_capacity(&Owner::new(credential.id, &credential.service), Resource::Credentials, 1)?;
        let first_key = match (self.acme().key(), key) {
            (Some(_), _) => None,
            (None, Some(sealed)) => Some(self.check_acme_key(sealed).map(|()| sealed)?),
            (None, None) => return Err(check::not_found("the key for ACME credentials")),
        };
        self.put_token(change, Revision::default(), token)?;
        first_key.into_iter().for_each(|sealed| self.put_acme_key(change, sealed));
        self.acl.acme.put_credential(Arc::new(credential.clone()));
        Ok(())
    }

    /// Marks every credential as exposed while the response to a compromised server of this datacenter is in progress.
    pub(super) fn mark_exposed_acme_credentials(&mut self) {
        if self.has_own_compromised_server() {
            for credential in Vec::from_iter(self.acme().credentials().filter(|it| !it.is_exposed).cloned()) {
                self.acl.acme.put_credential(Arc::new(AcmeCredential { is_exposed: true, ..(*credential).clone() }));
            }
        }
    }

    fn check_acme_account(&self, account: &AcmeAccount) -> Result<(), Rejection> {
        check::text("the account key", &account.key.0, JWK_BYTES_MAX)?;
        check::at_most("contacts of an account", account.contacts.len(), CONTACTS_MAX)?;
        account.contacts.iter().try_for_each(|contact| check::text("a contact", contact, CONTACT_BYTES_MAX))?;
        match self.acme().account_by_key(&account.key).filter(|other| other.id != account.id) {
            Some(_) => Err(Rejection::AlreadyExists { what: "an ACME account with this key".into() }),
            None => Ok(()),
        }
    }

    fn create_acme_account(&mut self, change: &ApplyContext, account: &AcmeAccount) -> Result<(), Rejection> {
        if self.acme().account(account.id).is_some() {
            return Ok(());
        }
        let owner = self.acme().owner(account.credential).ok_or_else(|| refused("the ACME credential is deleted"))?;
        self.check_acme_account(account)?;
        if let Err(limit) = self.acme().check_capacity(&owner, Resource::Accounts, 1) {
            let evicted = self.acme().evictable_account(&limit, change.ended_by).ok_or(limit.rejection)?;
            self.acl.acme.delete_account(evicted);
        }
        self.acl.acme.put_account(Arc::new(AcmeAccount { busy_until: change.now, ..account.clone() }));
        Ok(())
    }

    fn update_acme_account(&mut self, wanted: &AcmeAccount, signed_by: Digest) -> Result<(), Rejection> {
        let former = self.acme().account(wanted.id).ok_or_else(|| refused("the ACME account is deleted"))?;
        let account = AcmeAccount { credential: former.credential, busy_until: former.busy_until, ..wanted.clone() };
        if account == **former {
            return Ok(());
        }
        if former.is_deactivated || former.key.thumbprint() != signed_by {
            return Err(refused("the ACME account was deactivated, or its key was replaced"));
        }
        self.check_acme_account(&account)?;
        self.acl.acme.put_account(Arc::new(account));
        Ok(())
    }

    fn active_acme_account(&self, id: Uuid) -> Result<(Arc<AcmeAccount>, Owner), Rejection> {
        let account = self.acme().account(id).filter(|account| !account.is_deactivated);
        let found = account.and_then(|account| Some((account.clone(), self.acme().owner(account.credential)?)));
        found.ok_or_else(|| refused("the ACME account is deactivated or deleted"))
    }

    /// Stores an order, and protects its account from eviction until `busy_until`.
    fn put_acme_order(&mut self, account: &AcmeAccount, order: AcmeOrder, busy_until: Timestamp) {
        if busy_until > account.busy_until {
            self.acl.acme.put_account(Arc::new(AcmeAccount { busy_until, ..account.clone() }));
        }
        self.acl.acme.put_order(Arc::new(order));
    }

    fn create_acme_order(&mut self, change: &ApplyContext, order: &AcmeOrder) -> Result<(), Rejection> {
        if self.acme().order(order.id).is_some() {
            return Ok(());
        }
        let (account, owner) = self.active_acme_account(order.account)?;
        check::at_most("DNS names in an order", order.names.len(), NAMES_MAX)?;
        check::text("replaces", order.replaces.as_deref().unwrap_or_default(), REPLACES_BYTES_MAX)?;
        let expires_at = change.now.plus(ORDER_TTL);
        let order = AcmeOrder { expires_at, leaf: None, ..order.clone() };
        self.check_acme_capacity(&owner, Resource::OrderBytes, order.bytes())?;
        let earlier = Vec::from_iter(self.acme().orders_of(account.id).map(|it| it.id));
        if earlier.len() >= ORDERS_PER_ACCOUNT_MAX {
            self.acl.acme.delete_order(earlier[0]);
        }
        self.put_acme_order(&account, order, expires_at);
        Ok(())
    }

    fn finalize_acme_order(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        finalization: &Finalization,
    ) -> Result<Outcome, Rejection> {
        let Finalization { issuance, names, .. } = finalization;
        if self.issuances().find(&issuance.serial).is_some() {
            return self.record_issuance(change, proposer, issuance, names);
        }

        let (account, order) = self.check_finalization(change, finalization)?;
        let outcome = self.record_issuance(change, proposer, issuance, names)?;

        self.put_acme_order(&account, order, issuance.not_after);
        Ok(outcome)
    }

    fn revoke_acme_leaf(&mut self, change: &mut ApplyContext, serial: &Serial, reason: &str) -> Result<(), Rejection> {
        let record = self.acme_revocation(serial, reason).ok_or_else(|| check::not_found("the ACME certificate"))?;
        let bans_key = record.compromised_key.is_some_and(|key| !self.acme().is_compromised(key));
        let requested = self.issuances().find(serial).map(|leaf| &leaf.issuance);
        let requested = requested.filter(|_| bans_key || self.revocations().find_by_serial(serial).is_none());
        let with_same_key = record.compromised_key.iter().flat_map(|key| {
            self.valid_acme_leaves(&record.service)
                .filter(move |leaf| leaf.public_key == *key && leaf.serial != *serial)
        });
        // The status reports any leaves that do not fit into the batch.
        let leaves = requested.into_iter().chain(with_same_key).take(REVOCATIONS_PER_BATCH_MAX);
        let batch = Vec::from_iter(leaves.map(|leaf| Revocation::new(leaf.serial, leaf.not_after, reason)));
        self.check_acme_capacity(&Owner::new(record.credential, &record.service), Resource::Revocations, batch.len())?;
        self.revoke_leaves(change, &batch)?;
        for record in Vec::from_iter(batch.iter().filter_map(|it| self.acme_revocation(&it.serial, reason))) {
            self.put_acme_revocation(record);
        }
        Ok(())
    }

    /// Bans the key of an ACME leaf if it is revoked as compromised, because several clients renew with the same key.
    pub(super) fn ban_compromised_acme_key(&mut self, serial: &Serial, reason: &str) {
        let record = self.acme_revocation(serial, reason).filter(|it| it.compromised_key.is_some());
        if let Some(record) = record.filter(|_| self.supports(ACME)) {
            self.put_acme_revocation(record);
        }
    }

    fn acme_revocation(&self, serial: &Serial, reason: &str) -> Option<AcmeRevocation> {
        let issuance = &self.issuances.find(serial)?.issuance;
        let (credential, service) = issuance.acme_owner()?;
        // An operator's reason is free text, such as "key compromise".
        let letters = |text: &str| text.to_ascii_lowercase().replace([' ', '-', '_'], "");
        let compromised_key = letters(reason).contains(&letters(KEY_COMPROMISE)).then_some(issuance.public_key);
        let until = compromised_key.map_or(issuance.not_after, |_| issuance.not_after.plus(COMPROMISED_KEY_TTL));
        Some(AcmeRevocation { serial: *serial, credential, service: service.clone(), compromised_key, until })
    }

    fn reseal_acme_key(
        &mut self,
        change: &mut ApplyContext,
        expected: Revision,
        sealed: &SealedKey,
    ) -> Result<(), Rejection> {
        let key = self.acme().key().ok_or_else(|| check::not_found("the key for ACME credentials"))?;
        check::unchanged("the key for ACME credentials", expected, key.modified)?;
        self.check_acme_key(sealed)?;

        self.put_acme_key(change, sealed);
        Ok(())
    }

    /// Checks that a certificate may complete its order. Returns the order's account and the completed order.
    fn check_finalization(
        &self,
        change: &ApplyContext,
        finalization: &Finalization,
    ) -> Result<(Arc<AcmeAccount>, AcmeOrder), Rejection> {
        let Finalization { order, issuance, names, certificate } = finalization;

        let order = self.acme().order(*order).filter(|order| order.expires_at > change.now);
        let order = order.ok_or_else(|| check::not_found("the ACME order"))?;
        if order.leaf.is_some() {
            return Err(Rejection::AlreadyExists { what: "the order's certificate".into() });
        }

        let (account, owner) = self.active_acme_account(order.account)?;
        let has_names = names.iter().filter_map(LeafName::to_dns).eq(order.names.iter().cloned());
        if !has_names || *issuance.grant != Grant::Token(account.credential) {
            return Err(refused("the certificate does not match its ACME order"));
        }
        if self.acme().is_compromised(issuance.public_key) {
            return Err(refused("the certificate's key is compromised"));
        }

        check::der("the certificate", certificate, CERTIFICATE_BYTES_MAX)?;
        self.check_acme_capacity(&owner, Resource::OrderBytes, certificate.as_bytes().len())?;

        let leaf = Some((issuance.serial, certificate.clone()));
        Ok((account, AcmeOrder { leaf, ..AcmeOrder::clone(order) }))
    }

    fn put_acme_revocation(&mut self, record: AcmeRevocation) {
        self.acl.acme.put_revocation(Arc::new(record));
    }

    pub(super) fn expire_acme(&mut self, change: &ApplyContext) {
        self.acl.acme.expire(change.ended_by);
    }
}

fn refused(reason: &str) -> Rejection {
    Rejection::GrantRefused { reason: reason.into() }
}

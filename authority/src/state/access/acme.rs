//! Applies the commands of the ACME server. The proposing server has verified the request's signature and nonce.

use std::sync::Arc;

use uuid::Uuid;

use super::AccessState;
use crate::{
    access::acme::{
        Acme, AcmeAccount, AcmeCredential, AcmeExtension, AcmeKey, AcmeOrder, AcmeRevocation, BINDING_BYTES_MAX,
        CONTACT_BYTES_MAX, CONTACTS_MAX, Finalization, JWK_BYTES_MAX, NewCredential, ORDER_TTL, ORDERS_PER_ACCOUNT_MAX,
        Owner, REPLACES_BYTES_MAX, Resource,
    },
    id::{Digest, Revision, Serial},
    issuance::{Grant, service_names::NAMES_MAX},
    outcome::{Rejection, WatchKey},
    roots::root::SealedKey,
    state::{
        ApplyContext, ClusterState, IssuanceState, RevocationState, check, cluster::recipients::check_sealed_key,
        replay::ACME,
    },
    time::Timestamp,
    x509::facts::CERTIFICATE_BYTES_MAX,
};

impl AccessState {
    pub const fn acme(&self) -> &Acme {
        &self.acl.acme
    }

    fn check_acme_key(&self, cluster: &ClusterState, sealed: &SealedKey) -> Result<(), Rejection> {
        check_sealed_key(sealed)?;
        cluster.check_recipients(sealed)
    }

    fn put_acme_key(&mut self, change: &mut ApplyContext, sealed: &SealedKey) {
        self.acl.acme.key = Some(Arc::new(AcmeKey { sealed: sealed.clone(), modified: change.revision() }));
        // A new server's promotion to voter waits for this key to be resealed.
        change.touch(WatchKey::Members);
    }

    pub(in crate::state) fn check_acme_capacity(
        &self,
        owner: &Owner,
        resource: Resource,
        added: usize,
    ) -> Result<(), Rejection> {
        self.acme().check_capacity(owner, resource, added).map_err(|limit| limit.rejection)
    }

    pub(in crate::state) fn create_acme_credential(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        new: &NewCredential,
    ) -> Result<(), Rejection> {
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
            (None, Some(sealed)) => {
                self.check_acme_key(cluster, sealed)?;
                Some(sealed)
            }
            (None, None) => return Err(check::not_found("the key for ACME credentials")),
        };

        self.put_token(change, cluster, Revision::default(), token)?;
        if let Some(sealed) = first_key {
            self.put_acme_key(change, sealed);
        }
        self.acl.acme.put_credential(Arc::new(credential.clone()));
        Ok(())
    }

    /// Marks every credential as exposed while the response to a compromised server of this datacenter is in progress.
    pub(in crate::state) fn mark_exposed_acme_credentials(
        &mut self,
        cluster: &ClusterState,
        revocation: &RevocationState,
    ) {
        if revocation.has_own_compromised_server(cluster) {
            for credential in
                Vec::from_iter(self.acme().credentials().filter(|credential| !credential.is_exposed).cloned())
            {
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

    pub(in crate::state) fn create_acme_account(
        &mut self,
        change: &ApplyContext,
        account: &AcmeAccount,
    ) -> Result<(), Rejection> {
        if self.acme().account(account.id).is_some() {
            return Ok(());
        }

        let owner = self.acme().owner(account.credential).ok_or_else(|| refused("the ACME credential is deleted"))?;
        self.check_acme_account(account)?;

        if let Err(limit) = self.acme().check_capacity(&owner, Resource::Accounts, 1) {
            let evicted = self.acme().evictable_account(&limit, change.expiry_cutoff).ok_or(limit.rejection)?;
            self.acl.acme.delete_account(evicted);
        }

        self.acl.acme.put_account(Arc::new(AcmeAccount { busy_until: change.now, ..account.clone() }));
        Ok(())
    }

    pub(in crate::state) fn update_acme_account(
        &mut self,
        requested: &AcmeAccount,
        signed_by: Digest,
    ) -> Result<(), Rejection> {
        let former = self.acme().account(requested.id).ok_or_else(|| refused("the ACME account is deleted"))?;
        let account = AcmeAccount { credential: former.credential, busy_until: former.busy_until, ..requested.clone() };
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
    pub(in crate::state) fn put_acme_order(&mut self, account: &AcmeAccount, order: AcmeOrder, busy_until: Timestamp) {
        if busy_until > account.busy_until {
            self.acl.acme.put_account(Arc::new(AcmeAccount { busy_until, ..account.clone() }));
        }
        self.acl.acme.put_order(Arc::new(order));
    }

    pub(in crate::state) fn create_acme_order(
        &mut self,
        change: &ApplyContext,
        order: &AcmeOrder,
    ) -> Result<(), Rejection> {
        if self.acme().order(order.id).is_some() {
            return Ok(());
        }

        let (account, owner) = self.active_acme_account(order.account)?;
        check::at_most("DNS names in an order", order.names.len(), NAMES_MAX)?;
        check::text("replaces", order.replaces.as_deref().unwrap_or_default(), REPLACES_BYTES_MAX)?;

        let expires_at = change.now.plus(ORDER_TTL);
        let order = AcmeOrder { expires_at, leaf: None, ..order.clone() };
        self.check_acme_capacity(&owner, Resource::OrderBytes, order.bytes())?;

        let earlier = Vec::from_iter(self.acme().orders_of(account.id).map(|order| order.id));
        if earlier.len() >= ORDERS_PER_ACCOUNT_MAX {
            self.acl.acme.delete_order(earlier[0]);
        }

        self.put_acme_order(&account, order, expires_at);
        Ok(())
    }

    pub(in crate::state) fn extend_acme_record(
        &mut self,
        id: Uuid,
        extension: &AcmeExtension,
    ) -> Result<(), Rejection> {
        let owner = self.acme().owner_of_extension(id, extension).ok_or_else(|| check::not_found("the ACME record"))?;

        let mut extension = extension.clone();
        match &mut extension {
            AcmeExtension::CommonName => {}
            AcmeExtension::Binding(binding) => check::text("the external account binding", binding, BINDING_BYTES_MAX)?,
            AcmeExtension::Order(order) => {
                self.check_acme_capacity(&owner, Resource::OrderBytes, order.bytes())?;

                let former = self.acme().order_extension(id);
                order.names.extend(former.names);
                order.deactivated.extend(former.deactivated);
                check::at_most("names in an order", order.names.len().max(order.deactivated.len()), NAMES_MAX)?;
            }
        }

        self.acl.acme.put_extension(id, Arc::new(extension));
        Ok(())
    }

    /// Bans the key of an ACME leaf if it is revoked as compromised, because several clients renew with the same key.
    pub(in crate::state) fn ban_compromised_acme_key(
        &mut self,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        serial: &Serial,
        reason: &str,
    ) {
        let record =
            issuance.acme_revocation(cluster, serial, reason).filter(|record| record.compromised_key.is_some());
        if let Some(record) = record.filter(|_| cluster.supports(ACME)) {
            self.put_acme_revocation(record);
        }
    }

    pub(in crate::state) fn reseal_acme_key(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        sealed: &SealedKey,
    ) -> Result<(), Rejection> {
        let key = self.acme().key().ok_or_else(|| check::not_found("the key for ACME credentials"))?;
        check::unchanged("the key for ACME credentials", expected, key.modified)?;
        self.check_acme_key(cluster, sealed)?;

        self.put_acme_key(change, sealed);
        Ok(())
    }

    /// Checks that a certificate may complete its order. Returns the order's account and the completed order.
    pub(in crate::state) fn check_finalization(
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
        let has_names = names.symmetric_difference(&self.acme().names_of(order)).all(|name| name.as_common().is_some());
        if !has_names || *issuance.grant != Grant::Token(account.credential) {
            return Err(refused("the certificate does not match its ACME order"));
        }
        if !self.acme().order_extension(order.id).deactivated.is_empty() {
            return Err(refused("an authorization of the order is deactivated"));
        }
        if self.acme().is_compromised(issuance.public_key) {
            return Err(refused("the certificate's key is compromised"));
        }

        check::der("the certificate", certificate, CERTIFICATE_BYTES_MAX)?;
        self.check_acme_capacity(&owner, Resource::OrderBytes, certificate.as_bytes().len())?;

        let leaf = Some((issuance.serial, certificate.clone()));
        Ok((account, AcmeOrder { leaf, ..AcmeOrder::clone(order) }))
    }

    pub(in crate::state) fn put_acme_revocation(&mut self, record: AcmeRevocation) {
        self.acl.acme.put_revocation(Arc::new(record));
    }

    pub(in crate::state) fn expire_acme(&mut self, change: &ApplyContext) {
        self.acl.acme.expire(change.expiry_cutoff);
    }
}

fn refused(reason: &str) -> Rejection {
    Rejection::GrantRefused { reason: reason.into() }
}

//! Generates the commands for ACME credentials, accounts, orders and revocations.

use std::sync::Arc;

use carrack_authority::{
    State,
    access::{
        acl::{AccessorId, ServiceIdentity, Token},
        acme::{
            AccountKey, AcmeAccount, AcmeCommand, AcmeCredential, AcmeExtension, AcmeOrder, Finalization,
            NewCredential, OrderExtension,
        },
    },
    id::FeatureLevel,
    issuance::{Grant, Holder, HolderId, Issuance},
    time::Timestamp,
    x509::leaf_name::{LeafName, leaf_names},
};
use uuid::Uuid;

use super::Chooser;
use crate::world::*;

impl Chooser<'_> {
    /// Follows the path from a credential to a certificate, and creates the first object that is missing.
    pub(super) fn acme_command(&mut self, state: &State) -> AcmeCommand {
        let acme = state.access().acme();
        if self.once_in(16) {
            let expected = self.expected(acme.key().map(|key| key.modified));
            return AcmeCommand::ResealKey { expected, sealed: self.sealed(state) };
        }

        let Some(credential) = self.pick(acme.credentials()).filter(|_| !self.once_in(16)) else {
            return self.acme_credential(state);
        };

        let Some(account) = self.pick(acme.accounts_of(credential.id)).filter(|_| !self.once_in(12)) else {
            return AcmeCommand::CreateAccount(Box::new(self.acme_account(credential.id)));
        };
        if self.once_in(8) {
            let updated =
                AcmeAccount { id: account.id, is_deactivated: self.once_in(4), ..self.acme_account(credential.id) };
            let mut signed_by = account.key.thumbprint();
            self.spoil(&mut signed_by, &[digest("x")]);
            return AcmeCommand::UpdateAccount { account: Box::new(updated), signed_by };
        }

        let Some(order) = self.pick(acme.orders_of(account.id)).filter(|_| !self.once_in(6)) else {
            return self.acme_order(state, account);
        };
        if state.cluster().supports(FeatureLevel(5)) && self.once_in(4) {
            return self.acme_extension(account, order);
        }

        match &order.leaf {
            Some((serial, _)) if !self.once_in(6) => AcmeCommand::Revoke { serial: *serial, reason: self.reason() },
            _ => self.acme_finalization(state, credential, order),
        }
    }

    fn acme_extension(&mut self, account: &AcmeAccount, order: &AcmeOrder) -> AcmeCommand {
        let deactivation = OrderExtension { deactivated: leaf_names(&order.names), ..OrderExtension::default() };
        let (mut id, extension) = self.of(&[
            (account.credential.0, AcmeExtension::CommonName),
            (account.id, AcmeExtension::Binding("{}".into())),
            (order.id, AcmeExtension::Order(deactivation)),
        ]);

        self.spoil(&mut id, &[Uuid::max()]);
        AcmeCommand::Extend(id, extension)
    }

    fn acme_credential(&mut self, state: &State) -> AcmeCommand {
        let service_identities = vec![ServiceIdentity { service: name("web"), datacenters: Vec::new() }];
        let mut token = Token { is_local: true, service_identities, ..token(self.of(&[8, 9])) };
        let mut key = Some(self.sealed(state));
        self.spoil(&mut token.is_local, &[false]);
        self.spoil(&mut key, &[None]);

        let credential = AcmeCredential { id: token.accessor, service: name("web"), salt: [1; 32], is_exposed: false };
        AcmeCommand::CreateCredential(Box::new(NewCredential { token, credential, key }))
    }

    fn acme_account(&mut self, credential: AccessorId) -> AcmeAccount {
        let mut account = AcmeAccount {
            id: self.uuid(16),
            credential,
            key: AccountKey(self.below(16).to_string()),
            contacts: Vec::new(),
            is_deactivated: false,
            busy_until: Timestamp::EPOCH,
        };

        self.spoil(&mut account.credential, &[accessor(1)]);
        self.spoil(&mut account.contacts, &[vec![String::new(); 100]]);
        account
    }

    fn acme_order(&mut self, state: &State, account: &AcmeAccount) -> AcmeCommand {
        let assigned = state.issuance().named_services().for_service(&name("web"));
        let names = assigned.iter().flat_map(|assigned| &assigned.names).filter_map(LeafName::to_dns).collect();

        AcmeCommand::CreateOrder(Box::new(AcmeOrder {
            // Servers generate random IDs, so an order never has the ID of an account.
            id: Uuid::from_u64_pair(3, self.below(64) as u64),
            account: account.id,
            names,
            not_after: None,
            replaces: None,
            expires_at: Timestamp::EPOCH,
            leaf: None,
        }))
    }

    fn acme_finalization(&mut self, state: &State, credential: &AcmeCredential, order: &AcmeOrder) -> AcmeCommand {
        let issuance = Issuance {
            grant: Arc::new(Grant::Token(credential.id)),
            holder: Arc::new(Holder { id: HolderId::Login(credential.id), slot: order.slot().into() }),
            ..self.issuance(state, "web")
        };

        let mut names = leaf_names(&order.names);
        self.spoil(&mut names, &[["other.internal".parse().unwrap()].into()]);

        AcmeCommand::Finalize(Box::new(Finalization { order: order.id, issuance, names, certificate: der("leaf") }))
    }
}

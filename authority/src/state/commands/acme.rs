//! Dispatches the commands of the ACME server, and issues and revokes its certificates.

use crate::{
    access::acme::{AcmeCommand, Finalization, Owner, Resource},
    id::{NodeId, Serial},
    outcome::{Outcome, Rejection},
    revocation::{REVOCATIONS_PER_BATCH_MAX, Revocation},
    state::{ApplyContext, State, check, replay::TENANT_SHARES},
};

impl State {
    pub(super) fn apply_acme_command(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        command: &AcmeCommand,
    ) -> Result<Outcome, Rejection> {
        match command {
            AcmeCommand::CreateCredential(new) => self.access.create_acme_credential(change, &self.cluster, new),
            AcmeCommand::ResealKey { expected, sealed } => {
                self.access.reseal_acme_key(change, &self.cluster, *expected, sealed)
            }
            AcmeCommand::CreateAccount(account) => self.access.create_acme_account(change, account),
            AcmeCommand::UpdateAccount { account, signed_by } => self.access.update_acme_account(account, *signed_by),
            AcmeCommand::CreateOrder(order) => self.access.create_acme_order(change, order),
            AcmeCommand::Finalize(finalization) => return self.finalize_acme_order(change, proposer, finalization),
            AcmeCommand::Extend(id, extension) => self.access.extend_acme_record(*id, extension),
            AcmeCommand::Revoke { serial, reason } => self.revoke_acme_leaf(change, serial, reason),
        }?;
        Ok(Outcome::Done)
    }

    fn finalize_acme_order(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        finalization: &Finalization,
    ) -> Result<Outcome, Rejection> {
        let Finalization { issuance, names, .. } = finalization;
        if self.issuance.log().find(&issuance.serial).is_some() {
            return self.record_issuance(change, proposer, issuance, names);
        }

        let (account, order) = self.access.check_finalization(change, finalization)?;
        let outcome = self.record_issuance(change, proposer, issuance, names)?;

        self.access.put_acme_order(&account, order, issuance.not_after);
        Ok(outcome)
    }

    fn revoke_acme_leaf(&mut self, change: &mut ApplyContext, serial: &Serial, reason: &str) -> Result<(), Rejection> {
        let record = self
            .issuance
            .acme_revocation(&self.cluster, serial, reason)
            .ok_or_else(|| check::not_found("the ACME certificate"))?;

        let bans_key = record.compromised_key.is_some_and(|key| !self.access.acme().is_compromised(key));
        let requested = self.issuance.log().find(serial).map(|leaf| &leaf.issuance);
        let requested =
            requested.filter(|_| bans_key || self.revocation.revoked_leaves().find_by_serial(serial).is_none());
        let with_same_key = record.compromised_key.iter().flat_map(|key| {
            self.valid_acme_leaves(&record.service)
                .filter(move |leaf| leaf.public_key == *key && leaf.serial != *serial)
        });

        // The status reports any leaves that do not fit into the batch.
        let leaves = requested.into_iter().chain(with_same_key).take(REVOCATIONS_PER_BATCH_MAX);
        let batch = Vec::from_iter(leaves.map(|leaf| Revocation::new(leaf.serial, leaf.not_after, reason)));
        self.access.check_acme_capacity(
            &Owner::new(record.credential, &record.service),
            Resource::Revocations,
            batch.len(),
        )?;

        let identity = self.cluster.identity().filter(|_| self.cluster.supports(TENANT_SHARES));
        match identity.map(|identity| identity.datacenter.clone()) {
            Some(datacenter) => self.revoke_within_share(change, &datacenter, &batch)?,
            None => self.revoke_leaves(change, &batch)?,
        };

        let records =
            batch.iter().filter_map(|leaf| self.issuance.acme_revocation(&self.cluster, &leaf.serial, reason));
        for record in records {
            self.access.put_acme_revocation(record);
        }
        Ok(())
    }
}

//! Drains and withdraws an issuer whose key is not compromised. Both steps are tombstones, so they reach every
//! datacenter and survive a takeover.

use crate::{
    id::KeyId,
    issuance::issuer::IssuerReference,
    outcome::{Outcome, Rejection, WatchKey},
    plan::crl::may_sign,
    revocation::{
        WITHDRAWN_ISSUERS_MAX,
        tombstone::{Tombstone, Withdrawn},
    },
    state::{ApplyContext, State, check},
};

impl State {
    pub(super) fn drain_issuer(
        &mut self,
        change: &mut ApplyContext,
        issuer: &IssuerReference,
    ) -> Result<Outcome, Rejection> {
        self.check_issuer_withdrawal(&issuer.id)?;

        self.put_tombstone(change, Tombstone { subject: Withdrawn::DrainedIssuer(issuer.id), until: issuer.not_after });
        Ok(Outcome::Done)
    }

    pub(super) fn withdraw_issuer(
        &mut self,
        change: &mut ApplyContext,
        issuer: &IssuerReference,
    ) -> Result<Outcome, Rejection> {
        self.check_issuer_withdrawal(&issuer.id)?;

        let subject = Withdrawn::Issuer { issuer: *issuer, withdrawn_at: change.now };
        self.put_tombstone(change, Tombstone { subject, until: issuer.not_after });
        Ok(Outcome::Done)
    }

    fn check_issuer_withdrawal(&self, issuer: &KeyId) -> Result<(), Rejection> {
        self.require_issuer_withdrawals()?;

        let others = self.revocation.withdrawn_issuers().filter(|(other, _)| other.id != *issuer);
        check::has_capacity("withdrawn issuers", others.count(), WITHDRAWN_ISSUERS_MAX)
    }

    /// Retires a drained issuer of this datacenter, unless no other one can sign. Its replacement would then sign
    /// before the CRL subscribers have loaded the new CRL. The last issuer is therefore replaced as in an ordinary
    /// renewal.
    pub(super) fn retire_drained_issuer(&mut self, change: &mut ApplyContext, id: &KeyId) {
        let Some(root) = self.issuance.issuer(id).map(|issuer| issuer.root) else { return };

        let has_substitute =
            self.issuance.issuers().any(|other| other.root == root && other.id != *id && may_sign(self, other));
        if has_substitute || !self.roots.is_active(&root) {
            self.issuance.retire_issuer(change, id);
        }

        change.touch(WatchKey::Issuers);
    }
}

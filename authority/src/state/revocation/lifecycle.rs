//! Updates the tables after a recovery, a promotion, a reattachment, the removal of a datacenter or the deletion of a
//! namespace. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use std::sync::Arc;

use super::RevocationState;
use crate::{revocation::crl::Crls, state::commands::reattachment::Reattachment};

impl RevocationState {
    pub(in crate::state) fn on_recover(&mut self) {
        let Self {
            // A recovery undoes no withdrawal. Handbacks or the primary supply the later ones.
            revocations: _,
            charged_revocations: _,
            unforwarded_revocations: _,
            revoked_issuers: _,
            replicated_issuers: _,
            revoked_servers: _,
            removed_datacenters: _,
            compromised: _,
            tombstones: _,
            // The subscribers still enforce the CRLs.
            crls: Crls { by_signer: _, reports: _, subscribers: _, delivery: _ },
        } = self;
    }

    pub(in crate::state) fn on_promote(&mut self) {
        let Self {
            unforwarded_revocations,
            replicated_issuers,
            // The exchange of CRLs continues with this datacenter as its relay.
            crls: Crls { by_signer: _, reports: _, subscribers: _, delivery: _ },
            // A promotion undoes no withdrawal.
            revocations: _,
            charged_revocations: _,
            revoked_issuers: _,
            revoked_servers: _,
            removed_datacenters: _,
            compromised: _,
            tombstones: _,
        } = self;

        // The other secondaries receive this datacenter's revocations in the full sync that follows.
        *unforwarded_revocations = Arc::default();

        // A primary shares only the issuers that it has recorded.
        *replicated_issuers = Arc::default();
    }

    pub(in crate::state) fn on_reattach(&mut self, reattachment: &Reattachment) {
        let Self {
            compromised,
            // The new primary's table replaces these.
            replicated_issuers: _,
            // The exchange of CRLs continues with the new primary.
            crls: Crls { by_signer: _, reports: _, subscribers: _, delivery: _ },
            // The datacenter sends these to the new primary.
            revocations: _,
            charged_revocations: _,
            unforwarded_revocations: _,
            revoked_issuers: _,
            revoked_servers: _,
            removed_datacenters: _,
            tombstones: _,
        } = self;

        // From feature level 5, the new primary resumes the unfinished responses after each handback.
        if reattachment.was_primary {
            compromised.clear();
        }
    }

    pub(in crate::state) fn on_remove_datacenter(&mut self) {
        let Self {
            // Only an operator's removal adds a record, in `remove_and_record_datacenter`.
            removed_datacenters: _,
            // The datacenter's CRLs are needed while its issuers are trusted. `maintain_crls` deletes its report.
            crls: Crls { by_signer: _, reports: _, subscribers: _, delivery: _ },
            // A removal undoes no withdrawal, and does not stop the response to a compromise.
            revocations: _,
            charged_revocations: _,
            unforwarded_revocations: _,
            revoked_issuers: _,
            replicated_issuers: _,
            revoked_servers: _,
            compromised: _,
            tombstones: _,
        } = self;
    }

    pub(in crate::state) fn on_delete_namespace(&mut self) {
        let Self {
            // A subscriber in the namespace expires with its certificate.
            crls: Crls { by_signer: _, reports: _, subscribers: _, delivery: _ },
            // A deletion undoes no withdrawal.
            revocations: _,
            charged_revocations: _,
            unforwarded_revocations: _,
            revoked_issuers: _,
            replicated_issuers: _,
            revoked_servers: _,
            removed_datacenters: _,
            compromised: _,
            tombstones: _,
        } = self;
    }
}

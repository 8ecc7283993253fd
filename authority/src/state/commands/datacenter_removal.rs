//! Removes a datacenter from the federation, and revokes its keys at an operator's request.

use uuid::Uuid;

use crate::{
    outcome::{Outcome, Rejection},
    revocation::{
        REASON_BYTES_MAX, REVOKED_ISSUERS_MAX,
        exposure::{RemovalDecision, RemovedDatacenter},
    },
    spiffe::Name,
    state::{ApplyContext, State, check, replay::EXPOSURE, revocation::removed_datacenters::check_shared_removal},
    text::redacted::Redacted,
    time::Timestamp,
};

impl State {
    pub(super) fn remove_datacenter(&mut self, change: &mut ApplyContext, name: &Name) -> Result<Outcome, Rejection> {
        let Self {
            cluster,
            federation,
            roots,
            issuance,
            access,
            revocation,
            recovery,
            catalog,
            revisions: _,
            index: _,
        } = self;

        cluster.require_primary("the list of datacenters")?;
        let Some(removed) = federation.datacenter(name).cloned() else {
            return Err(check::not_found(format!("the datacenter `{}`", Redacted::new(name.as_str()))));
        };

        cluster.on_remove_datacenter(change, &removed);
        federation.on_remove_datacenter(change, &removed);
        roots.on_remove_datacenter(change, &removed);
        issuance.on_remove_datacenter(change, &removed);
        access.on_remove_datacenter();
        revocation.on_remove_datacenter();
        recovery.on_remove_datacenter(&removed);
        catalog.on_federation_change();
        Ok(Outcome::Done)
    }

    /// Removes a datacenter at an operator's request, and records its issuers.
    pub(super) fn remove_and_record_datacenter(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
    ) -> Result<Outcome, Rejection> {
        let member = self.federation.datacenter(name).filter(|_| self.cluster.supports(EXPOSURE));
        let removal = member.map(|member| self.describe_removal(name, Some(member.cluster)));
        let lifts_fence = self.cluster.superseded_by() == Some(name);

        self.remove_datacenter(change, name)?;
        if let Some(removal) = removal {
            self.revocation.push_removal(change, &self.cluster, &self.roots, removal);
        }
        if lifts_fence {
            self.await_possible_followers(|_, _| true);
        }
        Ok(Outcome::Done)
    }

    /// Adds a removal that the secondary `sender` hands back. If a recovery has made that datacenter a member again,
    /// only a revocation removes it.
    pub(super) fn merge_removal(
        &mut self,
        change: &mut ApplyContext,
        sender: &Uuid,
        removed: &RemovedDatacenter,
    ) -> Result<(), Rejection> {
        check_shared_removal(removed)?;

        let is_member =
            self.federation.datacenter(&removed.name).is_some_and(|member| Some(member.cluster) == removed.cluster);
        let is_own = self.cluster.identity().is_some_and(|own| Some(own.id) == removed.cluster);
        if is_own || removed.cluster == Some(*sender) || removed.until < change.expiry_cutoff {
            return Ok(());
        }

        let known = self.revocation.find_removal(removed);
        let is_new = known.is_none();
        let reason = match (&removed.decision, known.map(|own| &own.decision)) {
            (_, Some(RemovalDecision::Revoked(_))) => return Ok(()),
            (RemovalDecision::Revoked(reason), _) => Some(reason),
            _ if is_member => return Ok(()),
            _ => None,
        };

        if is_new {
            self.revocation.push_removal(
                change,
                &self.cluster,
                &self.roots,
                RemovedDatacenter { created: change.revision(), ..removed.clone() },
            );
        }

        if let Some(reason) = reason
            && (is_member || !is_new || self.roots.is_still_trusted(&self.cluster, removed))
        {
            self.revoke_datacenter(change, &removed.name, is_member, reason)?;
        }
        Ok(())
    }

    pub(super) fn revoke_datacenter(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
        includes_member: bool,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("the list of datacenters")?;
        check::text("the revocation reason", reason, REASON_BYTES_MAX)?;

        if includes_member && self.federation.datacenter(name).is_some() {
            self.remove_and_record_datacenter(change, name)?;
        }

        let decision = RemovalDecision::Revoked(reason.to_owned());
        for removed in self.revocation.decide_removal(change, &self.cluster, name, &decision)? {
            self.issuance.remove_jwt_keys(change, |key| key.datacenter == *name && key.created <= removed.created);

            // If the table is full, the other issuers are rejected once the leader has replaced their roots.
            let capacity = REVOKED_ISSUERS_MAX.saturating_sub(self.revocation.revoked_issuers().count());
            for issuer in self.accepted_issuers_of(&removed).into_iter().take(capacity) {
                self.put_revoked_issuer(change, issuer, reason);
            }

            for root in removed.roots.iter().filter(|root| self.roots.mesh().find(root).is_none()).collect::<Vec<_>>() {
                self.roots.mark_root_revoked(change, root);
            }
        }

        self.roots.report_incomplete_histories(change, &self.cluster, Timestamp(u64::MAX));
        Ok(Outcome::Done)
    }
}

//! Decides whether a signed leaf certificate is recorded in the issuance log. A server releases a certificate only
//! after it has been recorded.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::IssuanceState;
use crate::{
    access::acme::{AcmeRevocation, COMPROMISED_KEY_TTL, KEY_COMPROMISE},
    id::{KeyId, NodeId, Revision, Serial},
    issuance::{
        BACKDATING, DEADLINE_MAX, Grant, Holder, HolderId, ISSUANCES_MAX, ISSUANCES_PER_TOKEN_MAX, Issuance,
        IssuanceLog, SLOT_BYTES_MAX, ServedPod, issuer::IssuerPhase,
    },
    outcome::{Rejection, WatchKey},
    roots::{party::PartyId, root::RootPhase},
    spiffe::Identity,
    state::{ApplyContext, ClusterState, RevocationState, RootsState, check, replay::QUOTAS},
    x509::leaf_name::LeafName,
};

/// Maximum length of `NAMESPACE/NAME` in Kubernetes.
pub(in crate::state) const OBJECT_NAME_BYTES_MAX: usize = 63 + 1 + 253;

impl IssuanceState {
    pub const fn log(&self) -> &IssuanceLog {
        &self.issuances
    }

    /// Returns the default and maximum lifetime of an identity's leaves.
    pub fn leaf_ttl_of(&self, roots: &RootsState, identity: &Identity) -> Duration {
        let own = self.named_services.for_identity(identity).and_then(|record| record.ttl());
        own.map_or_else(|| roots.default_leaf_ttl(), |ttl| ttl.min(roots.leaf_ttl()))
    }

    /// Checks that neither the datacenter nor `grant` has reached its limit on unexpired certificates. A server calls
    /// this before it signs, so that a request over a limit costs no signature and no log entry.
    pub fn check_issuance_limits(&self, cluster: &ClusterState, grant: &Arc<Grant>) -> Result<(), Rejection> {
        self.check_issuance_capacity()?;
        self.check_quota(cluster, grant)
    }

    pub(in crate::state) fn acme_revocation(
        &self,
        cluster: &ClusterState,
        serial: &Serial,
        reason: &str,
    ) -> Option<AcmeRevocation> {
        let issuance = &self.issuances.find(serial)?.issuance;
        let (credential, service) = cluster.acme_owner(issuance)?;

        // An operator's reason is free text, such as "key compromise".
        let normalize = |text: &str| text.to_ascii_lowercase().replace([' ', '-', '_'], "");
        let compromised_key = normalize(reason).contains(&normalize(KEY_COMPROMISE)).then_some(issuance.public_key);
        let until = compromised_key.map_or(issuance.not_after, |_| issuance.not_after.plus(COMPROMISED_KEY_TTL));
        Some(AcmeRevocation { serial: *serial, credential, service: service.clone(), compromised_key, until })
    }

    fn check_issuance_capacity(&self) -> Result<(), Rejection> {
        check::has_capacity("unexpired certificates", self.issuances.unexpired(), ISSUANCES_MAX)
    }

    pub(in crate::state) fn check_quota(&self, cluster: &ClusterState, grant: &Arc<Grant>) -> Result<(), Rejection> {
        if cluster.supports(QUOTAS) { check_token_quota(grant, self.issuances.count_for_grant(grant)) } else { Ok(()) }
    }

    fn check_deadline(&self, change: &ApplyContext, issuance: &Issuance) -> Result<(), Rejection> {
        let deadline = issuance.deadline;
        let now = change.now;
        if deadline < now {
            return Err(Rejection::DeadlinePassed { deadline, now });
        }
        if deadline > now.plus(DEADLINE_MAX) {
            let reason =
                format!("the deadline is more than {} s after the current cluster time {now}", DEADLINE_MAX.as_secs());
            return Err(check::invalid(format!("the deadline {deadline}"), reason));
        }
        Ok(())
    }

    fn check_issuer(
        &self,
        roots: &RootsState,
        revocation: &RevocationState,
        proposer: NodeId,
        issuance: &Issuance,
    ) -> Result<(), Rejection> {
        let refused = |reason: &str| Rejection::IssuerRefused { issuer: issuance.issuer, reason: reason.into() };

        let issuer = self
            .issuers
            .get(&issuance.issuer)
            .ok_or_else(|| refused("the issuer is not registered in this datacenter"))?;
        check::proposed_by_self(issuer.node, proposer)?;
        if issuer.phase != IssuerPhase::Live {
            return Err(refused("the issuer is retired"));
        }
        if revocation.crls().is_pending(&issuer.id) {
            return Err(refused("the verifiers that enforce CRLs do not have the issuer's CRL yet"));
        }

        let root =
            roots.mesh().find(&issuer.root).ok_or_else(|| refused("the issuer's root is not in the trust bundle"))?;
        if root.phase != RootPhase::Active {
            return Err(refused("the issuer's root is not the active root"));
        }

        if issuance.not_before < issuer.not_before || issuance.not_after > issuer.not_after.min(root.material.not_after)
        {
            return Err(dates_refused(
                issuance,
                "the period is not within the validity periods of the issuer and the root",
            ));
        }
        Ok(())
    }

    /// Checks a leaf's validity period. The leaf must have been signed at most `DEADLINE_MAX` ago, must already be
    /// valid according to the servers' clocks, and must expire within `LeafCertTTL` of cluster time.
    fn check_dates(
        &self,
        change: &ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        issuance: &Issuance,
    ) -> Result<(), Rejection> {
        if issuance.not_after <= change.now {
            return Err(dates_refused(issuance, "the certificate has expired"));
        }

        let wall_time = cluster.clock().to_wall_time(change.now);
        if issuance.not_before > wall_time {
            return Err(dates_refused(issuance, "the certificate is not valid yet"));
        }
        if issuance.not_before.plus(BACKDATING + DEADLINE_MAX) < wall_time
            && self.issuers.get(&issuance.issuer).is_none_or(|issuer| issuer.not_before != issuance.not_before)
        {
            return Err(dates_refused(issuance, "the certificate was signed too long ago"));
        }

        // The signer's cluster time may be ahead of the entry's timestamp, by as much as `not_before` is behind that
        // timestamp.
        let signed_at = if cluster.clock().ahead.is_zero() { issuance.not_before } else { change.now };
        if issuance.not_after > signed_at.plus(self.leaf_ttl_of(roots, &issuance.identity).saturating_add(BACKDATING)) {
            return Err(dates_refused(
                issuance,
                "the certificate's lifetime would exceed LeafCertTTL, or its service's limit",
            ));
        }
        Ok(())
    }

    /// Checks everything about a new leaf except its grant and its names.
    pub(in crate::state) fn check_leaf(
        &self,
        change: &ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        revocation: &RevocationState,
        proposer: NodeId,
        issuance: &Issuance,
    ) -> Result<(), Rejection> {
        self.check_deadline(change, issuance)?;

        if cluster.is_halted() {
            return Err(Rejection::Halted);
        }
        if cluster.clock().is_too_far_ahead() {
            return Err(dates_refused(issuance, "cluster time is more than a day ahead of the servers' clocks"));
        }
        self.check_issuance_capacity()?;

        check_serial(&issuance.serial)?;
        check_holder(proposer, &issuance.holder)?;
        self.check_issuer(roots, revocation, proposer, issuance)?;
        self.check_dates(change, cluster, roots, issuance)
    }

    /// Adds a leaf to the issuance log, and returns its sequence number.
    pub(in crate::state) fn append_leaf(
        &mut self,
        change: &mut ApplyContext,
        revocation: &RevocationState,
        issuance: &Issuance,
        names: &BTreeSet<LeafName>,
    ) -> u64 {
        let sequence = self.issuances.append(change.index, change.now, issuance, names);
        change.touch(WatchKey::Issuances);

        // The serial was revoked before it was recorded. Count it as revoked, as a server that restores a snapshot
        // would.
        if revocation.revoked_leaves().find_by_serial(&issuance.serial).is_some() {
            self.issuances.note_revoked(&issuance.serial);
        }
        sequence
    }

    pub(in crate::state) fn assign_pod(&mut self, change: &mut ApplyContext, sequence: u64, pod: &Arc<ServedPod>) {
        if self.issuances.assign_pod(sequence, pod) {
            change.touch(WatchKey::Issuances);
        }
    }

    pub(in crate::state) fn release_leaf(&mut self, change: &mut ApplyContext, serial: &Serial) {
        if self.issuances.release(serial) {
            change.touch(WatchKey::Issuances);
        }
    }

    /// Stops counting the leaves with these sequence numbers as in use, because the host of `holder` is destroyed.
    pub(in crate::state) fn mark_gone(&mut self, change: &mut ApplyContext, holder: &PartyId, sequences: &[u64]) {
        for sequence in sequences {
            if self.issuances.mark_gone(*sequence, holder) {
                change.touch(WatchKey::Issuances);
            }
        }
    }

    /// Counts the leaves that `holder` has received since a revision as in use again.
    pub(in crate::state) fn unmark_gone(&mut self, change: &mut ApplyContext, holder: &PartyId, since: Revision) {
        let leaves = self.issuances.gone_leaves_of(holder).filter(|record| record.index >= since.0);
        let sequences: Vec<u64> = leaves.map(|record| record.sequence).collect();

        for sequence in sequences {
            self.issuances.unmark_gone(sequence);
            change.touch(WatchKey::Issuances);
        }
    }

    /// Counts a leaf as revoked. Returns its root if that changes the counts of a known issuer.
    pub(in crate::state) fn note_revoked(&mut self, serial: &Serial) -> Option<KeyId> {
        let issuer = self.issuances.note_revoked(serial)?;
        self.issuers.get(&issuer).map(|issuer| issuer.root)
    }

    pub(in crate::state) fn note_revocation_expired(&mut self, serial: &Serial) {
        self.issuances.note_revocation_ended(serial);
    }

    /// Returns whether any leaf has expired.
    pub(in crate::state) fn expire_leaves(&mut self, change: &mut ApplyContext) -> bool {
        let has_expired = self.issuances.expire(change.expiry_cutoff);
        if has_expired {
            change.touch(WatchKey::Issuances);
        }
        has_expired
    }
}

/// Enforces the quota of a token or service account, so that it cannot fill the table. Agents have their own limits.
fn check_token_quota(grant: &Grant, unexpired: u64) -> Result<(), Rejection> {
    match grant {
        Grant::Token(accessor) if unexpired >= ISSUANCES_PER_TOKEN_MAX => {
            let what =
                format!("unexpired certificates of token {accessor} (a per-token quota; use one token per service)");
            Err(Rejection::LimitReached { what, limit: ISSUANCES_PER_TOKEN_MAX })
        }
        Grant::ServiceAccount(account) if unexpired >= ISSUANCES_PER_TOKEN_MAX => {
            let what = format!("unexpired certificates of the service account {}", account.name);
            Err(Rejection::LimitReached { what, limit: ISSUANCES_PER_TOKEN_MAX })
        }
        _ => Ok(()),
    }
}

/// Checks that a serial is positive and at most 20 octets long (RFC 5280 section 4.1.2.2).
fn check_serial(serial: &Serial) -> Result<(), Rejection> {
    let is_positive = serial.0[0] < 0x80 && serial.0 != [0; 20];
    if is_positive {
        Ok(())
    } else {
        Err(check::invalid(format!("the serial {serial}"), "the serial number is not positive"))
    }
}

fn check_holder(proposer: NodeId, holder: &Holder) -> Result<(), Rejection> {
    check::text("holder slot", &holder.slot, SLOT_BYTES_MAX)?;
    match &holder.id {
        HolderId::Server(node) => check::proposed_by_self(*node, proposer),
        HolderId::Pod(pod) => check::text("pod", pod, OBJECT_NAME_BYTES_MAX),
        HolderId::Agent(_) | HolderId::Login(_) => Ok(()),
    }
}

pub(in crate::state) fn refused(reason: String) -> Rejection {
    Rejection::GrantRefused { reason }
}

fn dates_refused(issuance: &Issuance, reason: &str) -> Rejection {
    Rejection::DatesRefused { not_before: issuance.not_before, not_after: issuance.not_after, reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::{access::acl::AccessorId, spiffe::Name};

    #[test]
    fn quota_applies_to_tokens_but_not_to_agents() {
        let token = Grant::Token(AccessorId(Uuid::from_u128(1)));
        assert_eq!(check_token_quota(&token, ISSUANCES_PER_TOKEN_MAX - 1), Ok(()));

        let refusal = check_token_quota(&token, ISSUANCES_PER_TOKEN_MAX)
            .expect_err("the token should have reached its quota")
            .to_string();
        assert!(refusal.contains("unexpired certificates of token") && refusal.contains("250000"), "{refusal}");

        let agent = Grant::Agent(Name::parse("agent", "web-1").expect("valid name"));
        assert_eq!(check_token_quota(&agent, ISSUANCES_PER_TOKEN_MAX), Ok(()));
    }

    #[test]
    fn a_service_account_has_a_quota() {
        let method = Name::parse("auth method", "k8s").expect("valid name");
        let grant = Grant::ServiceAccount(crate::issuance::ServiceAccount { method, name: "shop/web".into() }.into());

        assert_eq!(check_token_quota(&grant, ISSUANCES_PER_TOKEN_MAX - 1), Ok(()));
        assert!(matches!(check_token_quota(&grant, ISSUANCES_PER_TOKEN_MAX), Err(Rejection::LimitReached { .. })));
    }
}

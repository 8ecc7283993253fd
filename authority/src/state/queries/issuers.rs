//! Lists the issuers of all datacenters. While a revoked issuer or root is still trusted, verifiers receive their
//! certificates, to identify the issuer of a leaf that arrives without a chain.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::{
    id::{KeyId, NodeId},
    issuance::issuer::{Issuer, IssuerReference},
    key::Der,
    outcome::Rejection,
    recovery::takeover::LostServers,
    revocation::exposure::{ISSUER_CERTIFICATES_BYTES_MAX, IssuerSummary},
    state::{State, replay::WITHDRAWN_ISSUERS},
    time::Timestamp,
    x509::CertificateFacts,
};

impl State {
    /// Returns whether an issuer of this datacenter's server `node` is revoked.
    pub fn has_revoked_issuer(&self, node: NodeId) -> bool {
        self.issuance
            .issuers()
            .any(|issuer| issuer.node == node && self.revocation.revoked_issuers().find(&issuer.id).is_some())
    }

    /// Returns the issuers of all datacenters whose certificates verify against the trust bundle, including those
    /// under roots that have left it.
    pub fn trusted_issuers(&self) -> Vec<IssuerSummary> {
        let roots = self.roots.trusted_roots(&self.cluster);
        let cutoff = self.cluster.expiry_cutoff();
        let former =
            self.roots.former_issuers().filter(|issuer| roots.contains(&issuer.root) && issuer.not_after >= cutoff);
        self.issuance.current_issuers(&self.cluster).chain(former.cloned()).collect()
    }

    /// Returns the ID and certificate of each known issuer of any datacenter. An issuer may appear twice.
    pub fn issuer_certificates(&self) -> impl Iterator<Item = (KeyId, &Der)> {
        let own = self.issuance.issuers().map(|issuer| (issuer.id, &issuer.certificate));
        let remote = self.issuance.remote_issuers().map(|issuer| (issuer.id, &issuer.certificate));
        own.chain(remote).chain(self.revocation.replicated_issuers().iter().map(|(id, certificate)| (*id, certificate)))
    }

    /// Reads the certificate of an issuer of any datacenter. Only its CRL may remain of an issuer that a takeover has
    /// lost.
    pub fn describe_issuer(&self, id: &KeyId) -> Option<IssuerReference> {
        let recorded = self.issuer_certificates().find(|(known, _)| known == id).map(|(_, certificate)| certificate);
        let certificate = recorded.or_else(|| self.revocation.crls().find(id)?.issuer.as_ref())?;
        let facts = CertificateFacts::read(certificate.as_bytes()).ok()?;

        let own_root = self.issuance.issuer(id).map(|issuer| issuer.root);
        let remote_root = self.issuance.remote_issuer(id).map(|issuer| issuer.root);
        let root = own_root.or(remote_root).or(facts.authority_key_id)?;

        let key_identifier = facts.key_id.unwrap_or(*id);
        Some(IssuerReference { id: *id, key_identifier, root, serial: facts.serial, not_after: facts.not_after })
    }

    /// Checks that this is the primary, and that every datacenter can read withdrawn issuers and root CRLs with
    /// entries.
    pub(in crate::state) fn require_issuer_withdrawals(&self) -> Result<(), Rejection> {
        self.cluster.require_primary("the withdrawal of an issuer")?;
        self.cluster.require(WITHDRAWN_ISSUERS)?;
        self.cluster.require_datacenters(&self.federation, WITHDRAWN_ISSUERS)
    }

    /// Returns whether this datacenter was recovered from a backup, after which a local issuer may have signed leaves.
    pub fn predates_recovery(&self, issuer: &Issuer) -> bool {
        self.recovery
            .takeovers()
            .any(|takeover| matches!(takeover.lost, LostServers::Own(_)) && issuer.created < takeover.revision)
    }

    /// Returns [`Self::revoked_keys`], the withdrawn issuers, and the cross-signed roots that have no tombstone because
    /// they were pruned before their revocation.
    pub fn rejected_keys(&self) -> BTreeMap<KeyId, Timestamp> {
        let cutoff = self.cluster.expiry_cutoff();
        let unexpired = self.roots.revoked_cross_signatures().filter(|signature| signature.not_after >= cutoff);
        let roots = unexpired.map(|signature| (signature.root, signature.not_after));

        let withdrawn = self.revocation.withdrawn_issuers();
        let issuers =
            withdrawn.flat_map(|(issuer, _)| [issuer.id, issuer.key_identifier].map(|id| (id, issuer.not_after)));

        roots.chain(issuers).chain(self.revoked_keys()).collect()
    }

    /// Returns whether verifiers must identify the issuer of a leaf that arrives without a chain.
    pub fn shares_issuer_certificates(&self) -> bool {
        self.revocation.shares_issuer_certificates(&self.cluster, &self.roots)
    }

    /// Returns the issuer certificates for agents and secondaries, if they need them. If the certificates
    /// exceed the size limit, the oldest are omitted.
    pub fn shared_issuer_certificates(&self) -> Vec<(KeyId, Der)> {
        if !self.shares_issuer_certificates() {
            return Vec::new();
        }

        let own = self.issuance.issuers().map(|issuer| (issuer.created, issuer.id, &issuer.certificate));
        let mut recorded = Vec::from_iter(
            own.chain(self.issuance.remote_issuers().map(|issuer| (issuer.created, issuer.id, &issuer.certificate))),
        );
        recorded.sort_by_key(|(created, id, _)| (Reverse(*created), *id));

        let replicated =
            self.revocation.replicated_issuers().iter().filter(|(id, _)| self.issuance.issuer(id).is_none()).cloned();
        let all = recorded.into_iter().map(|(_, id, certificate)| (id, certificate.clone())).chain(replicated);

        let mut bytes = 0;
        let fits = |(_, certificate): &(KeyId, Der)| {
            bytes += certificate.as_bytes().len();
            bytes <= ISSUER_CERTIFICATES_BYTES_MAX
        };
        all.take_while(fits).collect()
    }
}

//! Builds and applies the replicated table of revoked issuers, roots and servers. While an issuer is revoked, the table
//! also has the issuer certificates, with which a verifier identifies the issuer of a leaf that arrives without a
//! chain.

use std::{cmp::Reverse, sync::Arc};

use super::{ApplyContext, State, check, removed_datacenters::check_shared_removal};
use crate::{
    exposure::{
        CROSS_SIGNATURES_MAX, ISSUER_CERTIFICATES_BYTES_MAX, REMOVED_DATACENTERS_MAX, REVOKED_SERVERS_MAX, Withdrawals,
    },
    id::KeyId,
    key::Der,
    levels::EXPOSURE,
    outcome::{Rejection, WatchKey},
    plan::compromise::had_server_root,
    revocation::RevokedIssuer,
};

impl State {
    pub(crate) fn withdrawals(&self) -> Withdrawals {
        Withdrawals {
            issuers: self.revoked_issuers().all().map(|it| RevokedIssuer::clone(it)).collect(),
            cross_signatures: self.shared_cross_signatures(),
            servers: self.revoked_servers().to_vec(),
            datacenters: self.shared_removals(),
            issuer_certificates: self.shared_issuer_certificates(),
        }
    }

    /// Returns the ID and certificate of each known issuer of any datacenter. An issuer may appear twice.
    pub fn issuer_certificates(&self) -> impl Iterator<Item = (KeyId, &Der)> {
        let own = self.issuers().map(|issuer| (issuer.id, &issuer.certificate));
        let remote = self.remote_issuers().map(|issuer| (issuer.id, &issuer.certificate));
        own.chain(remote).chain(self.replicated_issuers().iter().map(|(id, certificate)| (*id, certificate)))
    }

    /// Returns the issuer certificates for agents and secondaries, which need them only while an issuer is revoked. If
    /// they exceed the size limit, the oldest are omitted.
    pub fn shared_issuer_certificates(&self) -> Vec<(KeyId, Der)> {
        if !self.shares_issuer_certificates() {
            return Vec::new();
        }
        let own = self.issuers().map(|it| (it.created, it.id, &it.certificate));
        let mut recorded =
            Vec::from_iter(own.chain(self.remote_issuers().map(|it| (it.created, it.id, &it.certificate))));
        recorded.sort_by_key(|(created, id, _)| (Reverse(*created), *id));
        let replicated = self.replicated_issuers().iter().filter(|(id, _)| self.issuer(id).is_none()).cloned();
        let all = recorded.into_iter().map(|(_, id, certificate)| (id, certificate.clone())).chain(replicated);
        let mut bytes = 0;
        let fits = |(_, certificate): &(KeyId, Der)| {
            bytes += certificate.as_bytes().len();
            bytes <= ISSUER_CERTIFICATES_BYTES_MAX
        };
        all.take_while(fits).collect()
    }

    fn shares_issuer_certificates(&self) -> bool {
        self.supports(EXPOSURE) && self.revoked_issuers.count() > 0
    }

    /// Makes agents and secondaries receive the issuers that this log entry has added.
    pub(super) fn publish_issuer_changes(&self, change: &mut ApplyContext) {
        let has_changed = change.has_touched(&WatchKey::Issuers) || change.has_touched(&WatchKey::RemoteIssuers);
        if has_changed && self.shares_issuer_certificates() {
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    pub(super) fn check_withdrawals(&self, all: &Withdrawals) -> Result<(), Rejection> {
        check::at_most("cross-signatures", all.cross_signatures.len(), CROSS_SIGNATURES_MAX)?;
        check::at_most("revoked servers", all.servers.len(), REVOKED_SERVERS_MAX)?;
        check::at_most("removed datacenters", all.datacenters.len(), REMOVED_DATACENTERS_MAX)?;
        all.datacenters.iter().try_for_each(check_shared_removal)?;
        let bytes = all.issuer_certificates.iter().map(|(_, certificate)| certificate.as_bytes().len()).sum();
        check::at_most("bytes in issuer certificates", bytes, ISSUER_CERTIFICATES_BYTES_MAX)?;
        self.check_replicated_revoked_issuers(&all.issuers)
    }

    pub(super) fn replicate_withdrawals(&mut self, change: &mut ApplyContext, all: &Withdrawals) {
        all.cross_signatures.iter().for_each(|signature| self.merge_cross_signature(signature));
        self.replicate_revoked_issuers(change, &all.issuers);
        self.replicate_removals(change, &all.datacenters);
        self.replicate_issuer_certificates(change, &all.issuer_certificates);
        self.replicate_revoked_servers(change, &all.servers);

        let Some(own) = self.cluster().cloned() else { return };
        for server in all.servers.iter().filter(|server| server.cluster == own.id) {
            if self.member(server.node).is_some() || had_server_root(self, server.node) {
                self.put_compromised(change, &own.datacenter, server.node, "revoked in the primary datacenter");
            }
        }
    }

    /// Returns the issuer certificates that this secondary has received from the primary.
    fn replicated_issuers(&self) -> &[(KeyId, Der)] {
        &self.replicated_issuers
    }

    fn replicate_issuer_certificates(&mut self, change: &mut ApplyContext, certificates: &[(KeyId, Der)]) {
        // The primary sends none after deleting its last revocation, which this datacenter may still need.
        let is_outdated = certificates.is_empty() && self.revoked_issuers.count() > 0;

        if *self.replicated_issuers != certificates && !is_outdated {
            self.replicated_issuers = Arc::new(certificates.to_vec());
            change.touch(WatchKey::RevokedIssuers);
        }
    }
}

//! Builds the records that a secondary hands back after a takeover.

use crate::{
    federation::{EmergencyControls, Page, RemoteIssuer, Table},
    id::Revision,
    recovery::takeover::{HANDBACK_HOLD_MAX, HandbackPart},
    revocation::{
        REVOCATIONS_PER_BATCH_MAX, Revocation,
        exposure::REVOKED_SERVERS_MAX,
        tombstone::{TOMBSTONES_PER_BATCH_MAX, Tombstone, Withdrawn},
    },
    spiffe::Name,
    state::State,
};

// These counts keep each part below 200 KiB, within the size limit of a request between datacenters.
const ISSUERS_PER_PART: usize = 8;

const TOKENS_PER_PART: usize = 2048;

impl State {
    /// Returns the parts that this secondary hands back, in the order in which the primary must merge them.
    pub fn handback(&self) -> Vec<HandbackPart> {
        let Some(own) = self.own_datacenter() else { return Vec::new() };
        let Some(cluster) = self.cluster.identity() else { return Vec::new() };

        let position = self.recovery.replica_position(&self.federation);
        let controls = EmergencyControls {
            is_halted: self.cluster.is_primary_halted(),
            tainted: self.roots.tainted_roots().cloned().collect(),
        };
        let table = Box::new(self.roots.received_ca_table(cluster.trust_domain.clone()));

        let signatures = Some(self.roots.shared_cross_signatures()).filter(|signatures| !signatures.is_empty());
        let mut parts = Vec::from_iter(signatures.map(HandbackPart::CrossSignatures));

        // The primary needs the recoveries to interpret the roots, and the roots to replace a revoked one.
        let tombstones = self.revocation.tombstones().by_key.values().map(|tombstone| Tombstone::clone(tombstone));
        let (recoveries, withdrawals): (Vec<_>, Vec<_>) =
            tombstones.partition(|tombstone| matches!(tombstone.subject, Withdrawn::Revisions { .. }));
        let batch = |batch: &[Tombstone]| HandbackPart::Tombstones(batch.into());
        parts.extend(recoveries.chunks(TOMBSTONES_PER_BATCH_MAX).map(batch));
        parts.push(HandbackPart::Ca { position: position.ca, table, controls });
        parts.extend(withdrawals.chunks(TOMBSTONES_PER_BATCH_MAX).map(batch));

        let issuers = self.issuance.issuers().map(|issuer| RemoteIssuer {
            id: issuer.id,
            datacenter: own.name.clone(),
            node: issuer.node,
            root: issuer.root,
            certificate: issuer.certificate.clone(),
            not_before: issuer.not_before,
            not_after: issuer.not_after,
            created: Revision::default(),
        });
        parts.extend(Vec::from_iter(issuers).chunks(ISSUERS_PER_PART).map(|chunk| HandbackPart::Issuers(chunk.into())));

        parts.push(HandbackPart::RevokedIssuers(
            self.revocation.revoked_issuers().all().map(|revoked| (**revoked).clone()).collect(),
        ));
        for removed in self.revocation.shared_removals() {
            parts.push(HandbackPart::RemovedDatacenter(removed.into()));
        }
        for chunk in self.revocation.revoked_servers().chunks(REVOKED_SERVERS_MAX) {
            parts.push(HandbackPart::RevokedServers(chunk.into()));
        }
        let revocations =
            Vec::from_iter(self.revocation.revoked_leaves().all().map(|revocation| Revocation::clone(revocation)));
        parts
            .extend(revocations.chunks(REVOCATIONS_PER_BATCH_MAX).map(|chunk| HandbackPart::Revocations(chunk.into())));

        let global = self.access.replicated_tokens();
        let mut tokens = Vec::from_iter(global.map(|token| (token.accessor, token.secret)));
        tokens.sort();

        let mut after = None;
        let mut rest = tokens.as_slice();
        loop {
            let (page, later) = rest.split_at(rest.len().min(TOKENS_PER_PART));
            let upto = page.last().filter(|_| !later.is_empty()).map(|(accessor, _)| accessor.0);
            parts.push(HandbackPart::Tokens {
                position: position.tokens,
                page: Page { after, upto },
                tokens: page.into(),
            });

            after = upto;
            rest = later;
            if later.is_empty() {
                break;
            }
        }

        let forbidden = self.federation.forbidden_promotions();
        if !forbidden.is_empty() && self.recovery.lossy_resync_of(Table::Datacenters).is_some() {
            parts.push(HandbackPart::ForbiddenPromotions(forbidden.clone()));
        }
        if !self.recovery.history().is_empty() {
            parts.push(HandbackPart::History(self.recovery.history().clone()));
        }

        parts.push(HandbackPart::Done(Box::new(own.into()), self.cluster.own_servers()));
        parts
    }

    /// Returns why this recovered datacenter serves no trust bundle and issues nothing yet, or `None` if it does.
    pub fn handback_hold(&self) -> Option<String> {
        self.recovery.has_handback_hold().then(|| {
            let names = Vec::from_iter(
                self.cluster.primary().into_iter().chain(self.recovery.awaited_handbacks()).map(Name::as_str),
            );
            format!(
                "this datacenter was recovered from an older state, and waits for the revocations that {} may have. It \
                 serves no trust bundle and issues no certificates until then, for at most {} s",
                names.join(", "),
                HANDBACK_HOLD_MAX.as_secs()
            )
        })
    }
}

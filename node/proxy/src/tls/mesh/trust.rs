//! The trust bundles and revocations against which a proxy verifies its peers.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    id::{KeyId, Serial},
    key::Der,
    revocation::{REVOCATIONS_MAX, REVOKED_ISSUERS_MAX},
    spiffe::{SpiffeUri, TrustDomain},
    time::Timestamp,
    x509::{
        CertificateError, CertificateFacts,
        chain::{ChainError, INTERMEDIATES_MAX, Usage, certified_root_id, verify_path_with_cache},
        signature_cache::SignatureCache,
        svid::{SvidError, verify_svid_with_cache},
    },
};

/// Maximum number of revoked serial numbers that a proxy remembers. A secondary datacenter has the same limit.
const REMEMBERED_SERIALS_MAX: usize = 2 * REVOCATIONS_MAX;
/// Maximum number of revoked issuers that a proxy remembers.
const REMEMBERED_ISSUERS_MAX: usize = 2 * REVOKED_ISSUERS_MAX;
/// Maximum number of revoked keys that a proxy remembers. An agent has the same limit.
const REMEMBERED_KEYS_MAX: usize = 4096;

/// The reason why a proxy does not trust a peer.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum MeshPeerError {
    #[error("the certificate of {id} is rejected: {reason}")]
    Untrusted { id: SpiffeUri, reason: Box<PathError> },
    #[error("the certificate {serial} of {id} is revoked")]
    Revoked { serial: Serial, id: SpiffeUri },
}

/// A peer's certificate chain is malformed, or has no valid path to a trusted root.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PathError {
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error(transparent)]
    Svid(#[from] SvidError),
    #[error("the issuing CA with key ID {key} is revoked")]
    RevokedCa { key: KeyId },
}

/// The peer of a proxy's mTLS connection.
#[derive(Clone, Debug)]
pub struct MeshPeer {
    /// The SPIFFE ID in the peer's leaf certificate.
    pub id: SpiffeUri,
    /// The expiry time of the peer's leaf certificate (inclusive).
    pub not_after: Timestamp,
    /// The certificate chain that the peer presented, leaf first.
    pub chain: Vec<Der>,
    serial: Serial,
    usage: Usage,
    generation: u64,
}

impl MeshPeer {
    /// Parses a chain without verifying it.
    pub(super) fn read(chain: Vec<Der>, usage: Usage, generation: u64) -> Result<Self, PathError> {
        let leaf = chain.first().ok_or(SvidError::NoCertificate)?;
        let facts = CertificateFacts::read(leaf.as_bytes())?;

        let [uri] = facts.uris.as_slice() else {
            return Err(ChainError::UriCount { count: facts.uris.len() }.into());
        };
        let id = uri.parse().map_err(ChainError::Name)?;

        Ok(Self { id, not_after: facts.not_after, chain, serial: facts.serial, usage, generation })
    }

    /// Returns the value that the trust change counter, [`MeshTrust::generation`], had when this peer's handshake
    /// started.
    pub(super) const fn generation(&self) -> u64 {
        self.generation
    }
}

/// The trust bundles and revocations that the agent currently reports to a proxy.
#[derive(Clone, Debug, Default)]
pub struct TrustUpdate {
    /// The roots of the local trust domain and of each federated trust domain.
    pub bundles: BTreeMap<TrustDomain, Vec<Der>>,
    /// The serial numbers of revoked leaves in the local trust domain.
    pub revoked_serials: BTreeSet<Serial>,
    /// The key IDs of revoked issuers in the local trust domain.
    pub revoked_issuers: BTreeSet<KeyId>,
    /// The IDs of revoked roots and withdrawn issuers in the local trust domain.
    pub revoked_keys: BTreeSet<KeyId>,
}

#[derive(Debug, Default)]
pub(super) struct MeshTrust {
    own: Option<TrustDomain>,
    current: TrustUpdate,
    signatures: SignatureCache,
    generation: u64,
}

impl MeshTrust {
    /// Returns a counter that increases whenever a certificate path may have become invalid. Revoking a leaf does not
    /// increase it, so a batch of revocations costs no signature verification.
    pub(super) const fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn is_own(&self, id: &SpiffeUri) -> bool {
        self.own.as_ref() == Some(id.trust_domain())
    }

    /// Sets the local trust domain, and returns whether it changed.
    pub(super) fn set_own(&mut self, trust_domain: TrustDomain) -> bool {
        let has_changed = self.own.as_ref() != Some(&trust_domain);
        self.own = Some(trust_domain);
        self.generation += u64::from(has_changed);
        has_changed
    }

    pub(super) fn update(&mut self, update: TrustUpdate) {
        let current = &mut self.current;
        let revokes_ca = !update.revoked_issuers.is_subset(&current.revoked_issuers)
            || !update.revoked_keys.is_subset(&current.revoked_keys);
        if current.bundles != update.bundles || revokes_ca {
            self.generation += 1;
        }

        current.bundles = update.bundles;
        merge_revocations(&mut current.revoked_serials, update.revoked_serials, REMEMBERED_SERIALS_MAX);
        merge_revocations(&mut current.revoked_issuers, update.revoked_issuers, REMEMBERED_ISSUERS_MAX);
        merge_revocations(&mut current.revoked_keys, update.revoked_keys, REMEMBERED_KEYS_MAX);
    }

    /// Verifies a peer against the bundle of the peer's trust domain.
    pub(super) fn verify(&self, peer: &MeshPeer, now: Timestamp) -> Result<(), MeshPeerError> {
        self.check_serial(peer)?;

        let roots = self.current.bundles.get(peer.id.trust_domain()).map_or(&[][..], Vec::as_slice);
        let verified = if self.is_own(&peer.id) {
            self.verify_own(peer, roots, now)
        } else {
            verify_svid_with_cache(&peer.chain, |_| roots.to_vec(), now, peer.usage, &self.signatures)
                .map(drop)
                .map_err(PathError::Svid)
        };
        verified.map_err(|reason| MeshPeerError::Untrusted { id: peer.id.clone(), reason: Box::new(reason) })
    }

    /// Re-verifies a peer whose certificate path was valid when the trust change counter was `verified_at`. If the
    /// counter is unchanged, only the leaf's revocation status is checked.
    pub(super) fn verify_again(
        &self,
        peer: &MeshPeer,
        verified_at: &mut u64,
        now: Timestamp,
    ) -> Result<(), MeshPeerError> {
        if std::mem::replace(verified_at, self.generation) == self.generation {
            self.check_serial(peer)
        } else {
            self.verify(peer, now)
        }
    }

    /// Returns whether the proxy itself checks this peer for revocation, which it does only for servers in the local
    /// trust domain. The agent checks clients when it authorizes them, so that the denial is counted under the client's
    /// identity.
    fn checks_revocations_of(&self, peer: &MeshPeer) -> bool {
        peer.usage == Usage::Server && self.is_own(&peer.id)
    }

    fn check_serial(&self, peer: &MeshPeer) -> Result<(), MeshPeerError> {
        if self.checks_revocations_of(peer) && self.current.revoked_serials.contains(&peer.serial) {
            return Err(MeshPeerError::Revoked { serial: peer.serial, id: peer.id.clone() });
        }
        Ok(())
    }

    /// Verifies a peer in the local trust domain, and requires a path that avoids every revoked CA. The leaf's
    /// authority key identifier proves nothing, because the holder of a stolen issuer key can write any value there.
    fn verify_own(&self, peer: &MeshPeer, roots: &[Der], now: Timestamp) -> Result<(), PathError> {
        let (leaf, intermediates) = peer.chain.split_first().ok_or(SvidError::NoCertificate)?;
        let mut intermediates: Vec<&[u8]> = intermediates.iter().map(Der::as_bytes).collect();
        let has_revoked_ca = !self.current.revoked_issuers.is_empty() || !self.current.revoked_keys.is_empty();
        let mut revoked = None;

        // Overlong chains and unparsable certificates need no filtering here, because `verify_path` rejects them.
        if self.checks_revocations_of(peer) && has_revoked_ca && intermediates.len() <= INTERMEDIATES_MAX {
            intermediates.retain(|der| {
                let key = self.revoked_ca_id(der);
                revoked = revoked.or(key);
                key.is_none()
            });
        }

        let roots: Vec<&[u8]> = roots.iter().map(Der::as_bytes).collect();
        let verified =
            verify_path_with_cache(leaf.as_bytes(), &intermediates, &roots, now, peer.usage, &self.signatures);
        verified.map(drop).map_err(|error| revoked.map_or(PathError::Chain(error), |key| PathError::RevokedCa { key }))
    }

    /// Returns the ID of the revoked issuer or root that a CA certificate certifies.
    fn revoked_ca_id(&self, certificate: &[u8]) -> Option<KeyId> {
        let facts = CertificateFacts::read(certificate).ok()?;
        let issuer = self.current.revoked_issuers.get(&facts.public_key.id);

        issuer.or_else(|| self.current.revoked_keys.get(&certified_root_id(&facts))).copied()
    }
}

/// Merges the reported revocations into the known ones. A revocation is never undone, but an agent can report fewer
/// after it restarts: it may be connected to a lagging server. Entries are therefore dropped
/// only when `count_max` is exceeded, and then only those that the agent no longer reports.
fn merge_revocations<T: Ord>(known: &mut BTreeSet<T>, mut reported: BTreeSet<T>, count_max: usize) {
    if known.union(&reported).count() > count_max {
        known.clear();
    }
    known.append(&mut reported);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocations_are_remembered_up_to_a_bound() {
        let mut known = BTreeSet::from([1, 2]);
        merge_revocations(&mut known, BTreeSet::from([3]), 3);
        merge_revocations(&mut known, BTreeSet::new(), 3);
        assert_eq!(known, BTreeSet::from([1, 2, 3]));

        merge_revocations(&mut known, BTreeSet::from([3, 4]), 3);
        assert_eq!(known, BTreeSet::from([3, 4]));
    }
}

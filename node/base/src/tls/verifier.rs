//! Verifies server certificates, both between members of this cluster and on behalf of clients. Also contains the path
//! validation and server ID parsing that the WAN verifier shares.

use std::sync::Arc;

use carrack_authority::{
    id::NodeId,
    text::error_text::path_error,
    time::Timestamp,
    x509::{CertificateFacts, ServerId, server::cluster_trust_domain},
};
use rustls::pki_types::{CertificateDer, TrustAnchor};
use tokio::sync::watch;
use uuid::Uuid;
use webpki::EndEntityCert;

use super::{
    clock::{timestamp, unix},
    config::signature_algorithms,
    peer::{Acceptance, PeerRefusal, VerifiedServer},
    peer_policy::{LiveRule, PeerRule, PeerSide},
    trust::{ClusterTrust, ServerTrust},
};

/// Maximum number of certificates that a peer may present. It covers a leaf, a root, and the cross-signed certificates
/// of a rotation. Longer chains would only add verification cost.
const CHAIN_LENGTH_MAX: usize = 8;
/// Maximum number of characters of a certificate's unexpected URI SANs to quote in an error.
const NAMES_SHOWN_CHARS: usize = 200;

/// The result of validating a chain that leads to a trust anchor.
pub(super) enum ChainVerdict {
    Valid,
    /// The chain expired at this time, and is otherwise valid.
    ExpiredAt(Timestamp),
}

/// Verifies that a peer is a member of this cluster.
#[derive(Debug)]
pub(super) struct MemberVerifier {
    trust: Arc<ServerTrust>,
    expected: Option<NodeId>,
}

impl MemberVerifier {
    /// Creates a verifier that accepts only the member `expected`, or any member if `expected` is `None`.
    pub(super) fn new(trust: Arc<ServerTrust>, expected: Option<NodeId>) -> Self {
        Self { trust, expected }
    }

    /// Verifies a member by its recorded key, regardless of the root that its certificate chains to. This covers a
    /// server CA root that has since been replaced, and a new root that this server has not learned of yet. Returns
    /// `None` if the key is not recorded.
    fn verify_key(
        &self,
        trust: &ClusterTrust,
        presented: &[CertificateDer<'_>],
        side: PeerSide,
    ) -> Option<Result<VerifiedServer, PeerRefusal>> {
        let (facts, id) = read_server(presented, side).ok()?;
        let is_recorded = trust.servers.has_recorded_key(id.node, &facts.public_key_digest());
        let acceptance = Acceptance::RecordedKey { not_after: facts.not_after };
        is_recorded.then(|| self.check_id(trust, &id).map(|()| VerifiedServer { id, acceptance }))
    }

    fn check_id(&self, trust: &ClusterTrust, id: &ServerId) -> Result<(), PeerRefusal> {
        let servers = &trust.servers;
        if id.cluster != servers.cluster {
            return Err(PeerRefusal::OtherCluster { found: id.cluster, expected: servers.cluster });
        }
        if id.datacenter != servers.datacenter {
            let found = id.datacenter.clone();
            let expected = servers.datacenter.clone();
            return Err(PeerRefusal::OtherDatacenter { found, expected });
        }

        if servers.removed.contains(&id.node) {
            return Err(PeerRefusal::Removed { node: id.node });
        }
        match self.expected {
            Some(expected) if expected != id.node => Err(PeerRefusal::OtherServer { found: id.node, expected }),
            _ => Ok(()),
        }
    }
}

impl PeerRule for MemberVerifier {
    fn verify(
        &self,
        presented: &[CertificateDer<'_>],
        now: Timestamp,
        side: PeerSide,
    ) -> Result<VerifiedServer, PeerRefusal> {
        let trust = self.trust.current().ok_or(PeerRefusal::NoTrust)?;
        let verdict = match verify_chain(presented, &trust.anchors, now, side) {
            Ok(verdict) => verdict,
            Err(refusal) => return self.verify_key(&trust, presented, side).unwrap_or(Err(refusal)),
        };

        let (facts, id) = read_server(presented, side)?;
        self.check_id(&trust, &id)?;

        let not_after = facts.not_after;
        let acceptance = match verdict {
            ChainVerdict::Valid => Acceptance::Certificate { not_after },
            ChainVerdict::ExpiredAt(not_after) => {
                if !trust.servers.allows_expired(id.node, &facts.public_key_digest(), facts.not_before) {
                    return Err(PeerRefusal::Expired { node: id.node, not_after });
                }
                Acceptance::RecordedKey { not_after }
            }
        };
        Ok(VerifiedServer { id, acceptance })
    }
}

impl LiveRule for MemberVerifier {
    fn changes(&self) -> watch::Receiver<u64> {
        self.trust.subscribe()
    }
}

/// Verifies the path to a trust anchor, the validity dates and the key usage. An expired chain is verified a second
/// time as of its expiry, to determine whether expiry is its only defect.
pub(super) fn verify_chain(
    presented: &[CertificateDer<'_>],
    anchors: &[TrustAnchor<'_>],
    now: Timestamp,
    side: PeerSide,
) -> Result<ChainVerdict, PeerRefusal> {
    if presented.len() > CHAIN_LENGTH_MAX {
        return Err(PeerRefusal::ChainTooLong { count: presented.len(), count_max: CHAIN_LENGTH_MAX });
    }

    let (leaf, intermediates) = presented.split_first().ok_or_else(|| bad_chain("no certificate was presented"))?;
    let certificate = EndEntityCert::try_from(leaf).map_err(|error| bad_chain(&path_error(&error)))?;
    let verify_at = |time| {
        let algorithms = signature_algorithms().all;
        certificate.verify_for_usage(algorithms, anchors, intermediates, time, side.usage(), None, None).map(drop)
    };

    let mut time = unix(now);
    let mut verified = verify_at(time);
    // Accept a certificate that is not valid yet by verifying it as of its `not_before`. The CA has already signed it,
    // so a future date only means that a clock was wrong. Repeat this, because each certificate in the chain may start
    // later still.
    for _ in presented {
        let Err(webpki::Error::CertNotValidYet { not_before, .. }) = verified else { break };
        time = not_before;
        verified = verify_at(time);
    }

    match verified {
        Ok(()) => Ok(ChainVerdict::Valid),
        Err(webpki::Error::CertExpired { not_after, .. }) => {
            verify_at(not_after).map_err(|error| bad_chain(&path_error(&error)))?;
            Ok(ChainVerdict::ExpiredAt(timestamp(not_after)))
        }
        Err(error) => Err(bad_chain(&path_error(&error))),
    }
}

fn bad_chain(reason: &str) -> PeerRefusal {
    PeerRefusal::Chain { reason: reason.into() }
}

/// Parses the server ID from the leaf certificate, which must have exactly one URI SAN.
pub(super) fn read_server(
    presented: &[CertificateDer<'_>],
    side: PeerSide,
) -> Result<(CertificateFacts, ServerId), PeerRefusal> {
    let leaf = presented.first().ok_or_else(|| bad_chain("no certificate was presented"))?;
    let facts = CertificateFacts::read(leaf).map_err(PeerRefusal::Unreadable)?;
    if !facts.purposes.contains(&side.purpose()) {
        return Err(bad_chain(&format!("the certificate lacks the extended key usage {}", side.purpose())));
    }

    let id = match facts.uris.as_slice() {
        [uri] => uri.parse().ok(),
        _ => None,
    };
    match id {
        Some(id) => Ok((facts, id)),
        None => {
            let names: String = facts.uris.join(" ").escape_default().take(NAMES_SHOWN_CHARS).collect();
            Err(PeerRefusal::NotAServer { names })
        }
    }
}

/// Verifies a server on behalf of a client. The certificate must chain to one of `anchors` and identify a server of
/// that anchor's cluster.
pub(super) fn verify_for_client(
    presented: &[CertificateDer<'_>],
    anchors: &[(TrustAnchor<'static>, CertificateFacts)],
    now: Timestamp,
) -> Result<VerifiedServer, PeerRefusal> {
    let (facts, id) = read_server(presented, PeerSide::Server)?;

    // A client may trust several clusters, so use only the roots of the server's own cluster.
    let anchors: Vec<TrustAnchor<'_>> =
        anchors.iter().filter(|(_, root)| is_root_of(root, &id.cluster)).map(|(anchor, _)| anchor.clone()).collect();
    if anchors.is_empty() {
        return Err(bad_chain(&format!(
            "the server belongs to a different cluster ({}); check the address",
            id.cluster
        )));
    }

    match verify_chain(presented, &anchors, now, PeerSide::Server)? {
        ChainVerdict::Valid => {
            Ok(VerifiedServer { id, acceptance: Acceptance::Certificate { not_after: facts.not_after } })
        }
        ChainVerdict::ExpiredAt(not_after) => Err(PeerRefusal::Expired { node: id.node, not_after }),
    }
}

/// Returns whether `root` belongs to the server CA of `cluster`, which means that its only URI SAN is the cluster's
/// trust domain.
pub(super) fn is_root_of(root: &CertificateFacts, cluster: &Uuid) -> bool {
    root.uris == [format!("spiffe://{}", cluster_trust_domain(cluster))]
}

#[cfg(test)]
mod tests;

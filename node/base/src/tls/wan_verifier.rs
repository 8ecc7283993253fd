//! The certificate verifier for the WAN port. It verifies a server of another datacenter against that datacenter's
//! roots only. Unlike a cluster member, such a server is never accepted by a recorded public key, because its own
//! datacenter can renew its certificate without contacting this one.

use std::sync::Arc;

use carrack_authority::{spiffe::Name, time::Timestamp};
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::{
    peer::{Acceptance, PeerRefusal, VerifiedServer},
    peer_policy::{LiveRule, PeerRule, PeerSide},
    verifier::{ChainVerdict, read_server, verify_chain},
    wan_trust::WanTrust,
};

/// Verifies servers of other datacenters, on both incoming and outgoing connections.
#[derive(Debug)]
pub(super) struct WanVerifier {
    trust: Arc<WanTrust>,
    expected: Option<Name>,
    /// Whether a revoked server is rejected before its removal.
    pub(super) refuses_revoked: bool,
}

impl WanVerifier {
    /// Creates a verifier that accepts only servers of the datacenter `expected`, or of any trusted datacenter if
    /// `expected` is `None`.
    pub(super) fn new(trust: Arc<WanTrust>, expected: Option<Name>) -> Self {
        Self { trust, expected, refuses_revoked: false }
    }
}

impl PeerRule for WanVerifier {
    fn verify(
        &self,
        presented: &[CertificateDer<'_>],
        now: Timestamp,
        side: PeerSide,
    ) -> Result<VerifiedServer, PeerRefusal> {
        // The claimed identity is not trusted yet. It only selects the datacenter whose roots must verify the chain.
        let (facts, id) = read_server(presented, side)?;
        if let Some(expected) = self.expected.as_ref().filter(|expected| **expected != id.datacenter) {
            return Err(PeerRefusal::OtherDatacenter { found: id.datacenter, expected: expected.clone() });
        }

        let anchors = self.trust.anchors_for(&id)?;
        let verdict = verify_chain(presented, &anchors, now, side);
        let verdict = verdict.map_err(|refusal| refusal.for_remote_datacenter(&id.datacenter))?;

        self.trust.check_not_removed(&id)?;
        if self.refuses_revoked {
            self.trust.check_not_revoked(&id)?;
        }

        match verdict {
            ChainVerdict::Valid => {
                Ok(VerifiedServer { id, acceptance: Acceptance::Certificate { not_after: facts.not_after } })
            }
            ChainVerdict::ExpiredAt(not_after) => Err(PeerRefusal::RemoteExpired { server: id, not_after }),
        }
    }
}

impl LiveRule for WanVerifier {
    fn changes(&self) -> watch::Receiver<u64> {
        self.trust.subscribe()
    }
}

#[cfg(test)]
mod tests;

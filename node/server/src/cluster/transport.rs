//! The certificate that this server presents to its peers, and the peers that it trusts. Both are updated from the
//! applied state without a restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{State, cluster::member::Member, id::Digest, key::Der, x509::pem};
use carrack_base::{
    data_directory::{DataDirectory, NodeIdentity},
    log,
    network::Network,
    telemetry::metrics::Metrics,
    tls::{
        any_server::AnyServerDialer,
        clock::TlsClock,
        dialer::ServerDialer,
        identity::{ServerCredential, ServerIdentity},
        tap::TapFactory,
        trust::{ServerTrust, TrustedServers},
        wan_dialer::WanDialer,
        wan_trust::{TrustedDatacenter, WanTrust},
    },
};
use carrack_ports::error_chain::format_chain;
use parking_lot::Mutex;

use super::{peer_dialer::PeerDialer, peers::Peers};
use crate::{enroll::bootstrap::peer_trust_roots, reconciler::StepError};

/// This server's TLS identity, and its trust stores for the servers of this and other datacenters.
pub struct Transport {
    own: NodeIdentity,
    pub identity: Arc<ServerIdentity>,
    pub trust: Arc<ServerTrust>,
    pub wan_trust: Arc<WanTrust>,
    pub peers: Arc<Peers>,
    pub taps: Option<TapFactory>,
    data: Arc<DataDirectory>,
    presented_chain: Mutex<String>,
}

impl Transport {
    /// Creates a transport that presents the stored certificate and trusts the roots in its chain, until the replicated
    /// state provides newer ones. The first server of a datacenter has no certificate and no roots before bootstrap.
    pub fn new(
        own: NodeIdentity,
        credential: Option<&ServerCredential>,
        data: Arc<DataDirectory>,
        taps: Option<TapFactory>,
    ) -> Result<Self, StepError> {
        let peers = Arc::new(Peers::new(own.node, own.cluster));
        let wan_trust = Arc::new(WanTrust::new(own.datacenter.clone(), own.cluster));
        let identity = Arc::default();
        let trust = Arc::default();
        let presented_chain = Mutex::default();
        let transport = Self { own, identity, trust, wan_trust, peers, taps, data, presented_chain };

        if let Some(credential) = credential {
            transport.present(credential)?;
            let roots = pem::decode_certificates(&credential.chain_pem)?.into_iter().skip(1).collect();
            transport.trust.replace(transport.trusted_servers(roots, &State::default()))?;
        }
        Ok(transport)
    }

    /// Updates the peer list, the trust stores and the server CA file from `state`.
    pub fn update_trust(&self, state: &State) -> Result<(), StepError> {
        self.peers.update(state);
        self.update_wan_trust(state);

        let roots = state.roots().server();
        let trusted = peer_trust_roots(roots);
        if !trusted.is_empty() {
            // Update the trust store before writing the file, so that a disk failure cannot keep a removed peer
            // trusted.
            self.trust.replace(self.trusted_servers(trusted, state))?;
            self.data.write_server_ca(&pem::encode_certificates(&state.roots().server_trust_anchors()))?;
        }
        Ok(())
    }

    /// Updates the WAN trust store with the other datacenters in `state`.
    fn update_wan_trust(&self, state: &State) {
        let others = state.federation().datacenters().map(|other| TrustedDatacenter {
            name: other.name.clone(),
            cluster: other.cluster,
            roots: other.server_roots.clone(),
            servers: state.federation().servers_of(&other.name).cloned(),
            revoked: state.revoked_servers_of(&other.name),
        });

        for problem in self.wan_trust.replace(others.collect()) {
            log::error!(
                problem = format_chain(&problem),
                "ignoring unusable trust data (such as a server CA root) in the record of another datacenter"
            );
        }
    }

    /// Presents this certificate in all later TLS handshakes.
    pub fn present(&self, credential: &ServerCredential) -> Result<(), StepError> {
        self.identity.set_credential(credential)?;
        credential.chain_pem.clone_into(&mut self.presented_chain.lock());
        Ok(())
    }

    /// Returns a dialer for the other servers of this datacenter. It verifies that the peer is the intended server.
    pub fn dialer(&self, network: Arc<dyn Network>, clock: &TlsClock, metrics: &Arc<Metrics>) -> PeerDialer {
        let identity = self.identity.clone();
        let trust = self.trust.clone();
        let taps = self.taps.clone();
        let dialer = ServerDialer::new(network, identity, trust, clock.clone(), metrics.clone(), taps);
        PeerDialer { dialer, peers: self.peers.clone() }
    }

    /// Returns a dialer that accepts any trusted server at an address and reports that server's identity.
    pub fn any_dialer(&self, network: Arc<dyn Network>, clock: &TlsClock) -> AnyServerDialer {
        AnyServerDialer::new(network, self.identity.clone(), &self.trust, &self.wan_trust, clock.clone())
    }

    /// Returns a dialer for servers of other datacenters. It verifies that the peer belongs to the intended datacenter.
    pub fn wan_dialer(&self, network: Arc<dyn Network>, clock: &TlsClock, metrics: &Arc<Metrics>) -> WanDialer {
        let identity = self.identity.clone();
        let trust = self.wan_trust.clone();
        let taps = self.taps.clone();
        WanDialer::new(network, identity, trust, clock.clone(), metrics.clone(), taps)
    }

    /// Returns whether this server currently presents `chain_pem`.
    pub(crate) fn is_presenting(&self, chain_pem: &str) -> bool {
        *self.presented_chain.lock() == chain_pem
    }

    fn trusted_servers(&self, roots: Vec<Der>, state: &State) -> TrustedServers {
        TrustedServers {
            cluster: self.own.cluster,
            datacenter: self.own.datacenter.clone(),
            roots,
            keys: state
                .cluster()
                .members()
                .map(|member| (member.node, recorded_keys(member)))
                .collect::<BTreeMap<_, _>>(),
            certified_from: state
                .cluster()
                .members()
                .filter_map(|member| Some((member.node, member.certificate.as_ref()?.not_before)))
                .collect(),
            removed: state.cluster().removed_members().map(|removed| removed.node).collect(),
        }
    }
}

/// Returns the digests of the public keys that identify a member: those of its current certificate, its previous
/// certificate and its pending request.
pub(crate) fn recorded_keys(member: &Arc<Member>) -> BTreeSet<Digest> {
    let certified = member.certificate.iter().map(|certificate| certificate.public_key);
    let requested = member.request.iter().map(|request| request.public_key);
    certified.chain(requested).chain(member.former_key).collect()
}

/// Encodes a server certificate followed by the server CA's roots as PEM. A joining server looks for its pinned root in
/// this chain.
pub(crate) fn chain_pem(certificate: &Der, roots: &[Der]) -> String {
    pem::encode_certificates(std::iter::once(certificate).chain(roots))
}

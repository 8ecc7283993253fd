//! Invariant: every Linkerd or Istio proxy verifies the certificate of every proxy in its mesh, in any datacenter.
//!
//! There are two exemptions. An operator may force a rotation or revoke a root, until it has restarted the meshes. An
//! Istio proxy may have an old trust bundle while it repeats a renewal, because the server may have recorded a
//! certificate whose response was lost.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{key::Der, roots::mesh::MeshKind, time::Timestamp};
use tokio::time::sleep;

use crate::{invariants::rotation::every_live_leaf_verifies::verify_twice, world::shared::RunContext};

pub(crate) const NAME: &str = "proxies_verify_each_other";
const INTERVAL: Duration = Duration::from_millis(500);

/// The trust anchors and the certificate that one proxy has now.
pub(crate) struct ProxyState {
    pub(crate) mesh: MeshKind,
    pub(crate) anchors: Vec<Der>,
    /// The proxy's certificate chain. It is empty until the proxy has its first certificate.
    pub(crate) chain: Vec<Der>,
    /// Whether the proxy is waiting for the response to a certificate request.
    pub(crate) is_renewing: bool,
}

/// The proxies of a simulation run, by the name of their pod.
#[derive(Default)]
pub(crate) struct ProxyRecord {
    pub(crate) pods: BTreeMap<String, ProxyState>,
    /// Whether the operator has forced a rotation or revoked a root, so that verification failures are expected.
    pub(crate) is_emergency: bool,
}

impl ProxyRecord {
    /// Returns the proxies that must accept their peers' certificates. An Istio proxy is excluded during a renewal,
    /// because carrack cannot know which trust bundle it has.
    pub(crate) fn verifiers(&self) -> impl Iterator<Item = (&String, &ProxyState)> {
        self.pods.iter().filter(|(_, proxy)| proxy.mesh == MeshKind::Linkerd || !proxy.is_renewing)
    }

    /// Returns a violation message if any proxy rejects the certificate of a proxy in the same mesh.
    pub(crate) fn find_rejection(&self, now: Timestamp) -> Option<String> {
        self.verifiers().find_map(|(verifier, state)| {
            let anchors = Vec::from_iter(state.anchors.iter().map(Der::as_bytes));
            self.pods.iter().filter(|(_, peer)| peer.mesh == state.mesh).find_map(|(holder, peer)| {
                let chain = Vec::from_iter(peer.chain.iter().map(Der::as_bytes));
                let (leaf, intermediates) = chain.split_first()?;
                let error = verify_twice(leaf, intermediates, &anchors, now).err()?;
                Some(format!("the proxy {verifier} rejects the certificate of {holder}: {error}"))
            })
        })
    }
}

/// Checks the invariant until the simulation run ends.
pub(crate) async fn check_continuously(shared: Arc<RunContext>) {
    loop {
        sleep(INTERVAL).await;

        let rejection = {
            let proxies = &shared.workload_record().proxies;
            if proxies.is_emergency { None } else { proxies.find_rejection(shared.clock.now()) }
        };
        if let Some(text) = rejection {
            shared.violate(NAME, text);
        }
    }
}

//! Servers of other trust domains, which are known by their names there and by the bundle that is here already (`https_spiffe`).

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    key::Der,
    time::Timestamp,
    x509::chain::{Usage, verify_path},
};
use carrack_raft::error_chain::chain_of;
use reqwest::redirect::Policy;
use rustls::pki_types::CertificateDer;

use super::{
    clock::TlsClock,
    config::{Alpn, client},
    peer::PeerRefusal,
    rule::{Admits, PeerSide, Verifier},
};

#[derive(Debug)]
struct Foreign {
    roots: Vec<Der>,
    id: String,
}

impl Admits for Foreign {
    fn admit(&self, presented: &[CertificateDer<'_>], now: Timestamp, _: PeerSide) -> Result<(), PeerRefusal> {
        let refused = |reason: String| PeerRefusal::Leaf { reason };
        let (leaf, above) = presented.split_first().ok_or_else(|| refused("it has shown no certificate".into()))?;
        let above: Vec<&[u8]> = above.iter().map(|der| &**der).collect();
        let anchors: Vec<&[u8]> = self.roots.iter().map(Der::as_bytes).collect();
        let facts =
            verify_path(leaf, &above, &anchors, now, Usage::Server).map_err(|error| refused(chain_of(&error)))?;
        match &*facts.uris {
            [id] if *id == self.id => Ok(()),
            found => Err(refused(format!("the server `{}` was expected, and this is `{}`", self.id, found.join(", ")))),
        }
    }
}

/// A client of one server of another trust domain. It follows no redirect.
pub fn foreign_client(
    roots: Vec<Der>,
    id: String,
    clock: &TlsClock,
    within: Duration,
) -> Result<reqwest::Client, String> {
    let config = client(Verifier::new(Arc::new(Foreign { roots, id })), clock, Alpn::Http2OrHttp1, None);
    let builder = reqwest::Client::builder().redirect(Policy::none()).timeout(within);
    builder.tls_backend_preconfigured(config).build().map_err(|error| chain_of(&error))
}

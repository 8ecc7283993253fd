//! Invariant: a token secret that clients present only to the primary never leaves the server that received it, even if
//! the request names a secondary. Source: docs/SECURITY.md.

use crate::{
    crypto::registry::{KeyRegistry, Secret, SecretOwner},
    invariants::{
        Invariant, InvariantContext,
        observations::{ClientEvent, PeerTraffic},
    },
    world::PRIMARY,
};

const NAME: &str = "secrets_stay_in_primary";

/// The invariant's state: the registry of secrets to search for in the traffic between servers.
pub(crate) struct SecretsStayInPrimary(pub(crate) KeyRegistry);

impl Invariant for SecretsStayInPrimary {
    fn on_client_event(&mut self, _context: &InvariantContext<'_>, event: &ClientEvent) {
        if let ClientEvent::PrimarySecretChosen(secret) = event {
            let secret = Secret::new("secret", secret.as_bytes()).with_text(&secret.to_string());
            self.0.note(&SecretOwner::Client, "a token", [secret]);
        }
    }

    fn on_peer_traffic(&mut self, context: &InvariantContext<'_>, traffic: &PeerTraffic) {
        let PeerTraffic { host, port, bytes } = traffic;

        if context.shared.datacenter_of(host) != Some(PRIMARY) {
            return;
        }

        for finding in self.0.search(bytes).into_iter().filter(|finding| finding.owner == SecretOwner::Client) {
            context
                .shared
                .violate(NAME, format!("expected no token secret on the {port} port, but {host} sent {finding}"));
        }
    }
}
